"""Finds the watched partitions that the new entries of a log have changed.

A group may carry thousands of watched partitions, and an entry has writes of a few. So the entries are examined once,
and only these partitions are visited. The positions of the others advance when they are next used.

To *visit* a feed is to answer its waiting requests. After each step in which the log's replica had an event, `Feeds`
visits those of `to_visit`, and then calls `on_visited`. In doubt these are all: after a change of the leader or of the
state, and always for a log with a single partition.
"""

from collections.abc import Iterable
from itertools import product
from typing import Final, NamedTuple

from kvstore.core.ids import Index, PartitionId, RaftGroupId, ReplicaSetId
from kvstore.data_model.log_entries import Entry, decode_entry, has_commands
from kvstore.node.feeds.log_reader import LogReader
from kvstore.node.leader.group.shared_group import SharedGroup
from kvstore.node.leader.rows.expiry import ExpiryQueue

ENTRIES_MAX: Final = 256
"""After more new entries, as after a time without waiting requests, all partitions are visited."""


class FeedId(NamedTuple):
    """A partition can have two feeds: one with events for expired values, and one without."""

    partition: PartitionId
    has_expirations: bool


class WatchedLog:
    """The feeds whose changes are in one log."""

    def __init__(self, replica_set_id: ReplicaSetId) -> None:
        self.feeds: set[FeedId] = set()
        self.reader = LogReader(RaftGroupId(replica_set_id))  # only feeds in leader mode use it
        self.expiries = ExpiryQueue()
        """When the feeds with expirations may change without a write, because any entry advances the time."""
        self._state: object = None
        """The state of the group at the last visit. A snapshot replaces it."""
        self._leadership = (False, 0)
        """Whether this node led the group at the last visit, and the term."""
        self._examined = Index(0)
        """Up to this entry of that state, the waiting requests of all feeds have got their changes."""

    def to_visit(self, replica: object) -> list[FeedId]:
        """Return the feeds that may have changes or errors since `on_visited`. `replica` has the log."""
        if not isinstance(replica, SharedGroup) or replica.state is None or replica.state is not self._state:
            return list(self.feeds)

        raft = replica.raft
        applied = replica.state.applied.index
        is_in_memory = max(raft.log.evicted, applied - ENTRIES_MAX) <= self._examined
        if (raft.is_leader, raft.term) != self._leadership or not is_in_memory:
            return list(self.feeds)
        if applied == self._examined:
            return []

        written = _written_partitions(raft.log.between(self._examined, applied))
        if written is None:
            return list(self.feeds)
        # A written partition changes both its feeds: those without and with expirations. An expiry changes the second.
        changed = {*product(written, (False, True)), *product(self.expiries.pop_due(replica.state.log_time), [True])}
        return sorted(map(FeedId._make, changed & self.feeds))

    def on_visited(self, replica: object) -> None:
        """Record that the feeds of `to_visit` have answered their requests."""
        self._state = None
        if isinstance(replica, SharedGroup) and replica.state is not None:
            self._state = replica.state
            self._examined = replica.state.applied.index
            self._leadership = replica.raft.is_leader, replica.raft.term

    def examined_position(self, replica: object, partition: PartitionId) -> int:
        """Return a position of a partition up to which it has nothing for its waiting requests; 0: none is known."""
        if isinstance(replica, SharedGroup) and replica.state is self._state:
            return self._examined + replica.offset_of(partition)
        return 0


def _written_partitions(entries: Iterable[Entry]) -> set[PartitionId] | None:
    """Return the partitions that have batches in these entries; None if one opens, alters, seals or drops any."""
    written: set[PartitionId] = set()
    for entry in entries:
        if not has_commands(entry.payload):
            continue
        content = decode_entry(entry.payload)
        if content.control_commands:
            return None
        for subentry in content.subentries:
            written.update(subentry.partitions)
    return written
