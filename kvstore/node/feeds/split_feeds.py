"""Divides the end of a parent's change feed among its children, so that watches continue after a split.

A split (`partitioning/split.py`) divides each partition, the parent, into children. A child begins with the final rows
of its parent on the same node. So the parent's feed, reduced to the child's keys and followed by the child's own log,
has every change of these keys. The first part becomes the child's inherited feed (`inherited_feed.py`), with the
parent's positions.

Safety does not depend on this module. A child's log has an id of its own, and a multileader one begins at the parent's
last vector. Without an inherited feed, as after a restart, a position that lacks a change therefore gets FeedCompacted.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from kvstore.clocks.encoding import decode_context
from kvstore.core.errors import Corruption
from kvstore.core.ids import NodeId, PartitionId
from kvstore.data_model.change_feed import ACTOR_KEY, ChangeBatch, encode_feed
from kvstore.node.feeds.inherited_feed import INHERITED_BYTES_MAX, InheritedFeed
from kvstore.node.feeds.leaderless_feed import ReplicaFeed
from kvstore.node.feeds.multileader_feed import VectorFeed
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.replicas.kinds import CausalReplica
from kvstore.node.replicas.registry import Replicas
from kvstore.partitioning.keyspace_table import Place
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.partitioning.ring import Ring

CHANGES_MAX: Final = 5_000
"""Changes that the children of all parents inherit together. Clients are paused while they are read."""


class SplitFeeds:
    """Keeps the inherited feeds from the switch until the children are open."""

    def __init__(self, me: NodeId, replicas: Replicas) -> None:
        self._me = me
        self._replicas = replicas
        self._pages: dict[PartitionId, bytes] = {}

    def on_switch(self, children: Iterable[PartitionId], older: Ring) -> None:
        """Read the feeds of these children's parents, which are about to close. `older` still names the parents."""
        for child in children:
            if child not in self._pages:
                self._read_parent_of(self._replicas.place_of(child), older)

    def _read_parent_of(self, child: Place, older: Ring) -> None:
        keyspace = child.keyspace
        ancestor = keyspace.ancestors[-1]
        partition_id = ancestor.partition_id_of(child.number, len(keyspace.partitions))
        parent = self._replicas.causal_partition(partition_id)
        place = older.place_of(partition_id)
        if parent is None or place is None:
            return
        if isinstance(parent, LeaderlessPartition) and not parent.log.is_retained:
            return

        batches = _last_batches(self._feed_of(parent, place), ancestor.partitions)
        if not batches:
            return

        # The children of one parent have adjacent numbers.
        count = len(keyspace.partitions) // ancestor.partitions
        siblings = range(place.number * count, (place.number + 1) * count)
        for number, own in _divide(batches, keyspace, siblings).items():
            page = encode_feed([(batch.position, [row for _, row in batch.rows]) for batch in own])
            self._pages[keyspace.partitions[number].id] = page

    def on_opened(self, replica: CausalReplica, place: Place) -> None:
        """Give a child its inherited feed before it logs anything. A recovering one may lack its parent's rows."""
        page = self._pages.pop(replica.id, None)
        if page is not None and not replica.replica.state.is_recovering:
            replica.inherited_feed = InheritedFeed.of(page, self._feed_of(replica, place).end_position)
            if isinstance(replica, LeaderlessPartition):
                replica.log.retain()

    def _feed_of(self, replica: CausalReplica, place: Place) -> ReplicaFeed | VectorFeed:
        if isinstance(replica, LeaderlessPartition):
            return ReplicaFeed(replica, self._me, place, is_copy=True)
        return VectorFeed(replica, self._me, place, is_copy=True)


def _last_batches(feed: ReplicaFeed | VectorFeed, parents: int) -> list[ChangeBatch]:
    """Return the end of a feed, up to one parent's share of the limits. It begins after a damaged entry or row."""
    batches = []
    changes_left = CHANGES_MAX // parents
    bytes_left = INHERITED_BYTES_MAX // parents
    with suppress(Corruption):
        for batch in feed.newest_first():
            batches.append(batch)
            changes_left -= len(batch.rows)
            bytes_left -= len(batch.position) + sum(len(row) for _, row in batch.rows)
            if changes_left < 0 or bytes_left < 0:
                break
    return batches[::-1]


def _divide(batches: list[ChangeBatch], keyspace: Keyspace, children: range) -> dict[int, list[ChangeBatch]]:
    """Return the batches of each child, by its number.

    A batch has one row, or is empty and only reports progress. Each child gets an empty batch for the first position of
    each log, because positions of different logs may be incomparable. It also gets the next empty batch after a row of
    its own: the vectors of other leaders can be compared only with the end of an entry.
    """
    divided: dict[int, list[ChangeBatch]] = {number: [] for number in children}
    awaiting_progress: set[int] = set()
    last_log = None
    for batch in [batches[0]._replace(rows=[]), *batches[1:]]:
        if batch.rows:
            ((key, _),) = batch.rows
            child = keyspace.partition_of(key)
            divided[child].append(batch)
            awaiting_progress.add(child)
            continue
        log = decode_context(batch.position)[ACTOR_KEY]
        for number in awaiting_progress if log == last_log else children:
            divided[number].append(batch)
        awaiting_progress.clear()
        last_log = log
    return divided
