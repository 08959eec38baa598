"""Names the rows that a watch or a backup reads when it is behind: old log entries, and the rows of their keys.

`needed_rows.py` passes the ranges to the prefetcher (`storage/prefetch.py`). A range may come with a function that
decodes each entry and names further rows. That runs on the prefetcher's threads, so it gets no state of a replica.
"""

from collections.abc import Iterable, Iterator
from functools import partial
from typing import NamedTuple

import msgspec

from kvstore.clocks.causality import Context
from kvstore.clocks.session_token import LOG
from kvstore.core.errors import Corruption
from kvstore.core.ids import Index, NodeId, PartitionId, RaftGroupId, ReplicaSetId
from kvstore.data_model.change_feed import COMMANDS_OF_NEXT
from kvstore.data_model.log_entries import Subentry, subentries_of
from kvstore.node.cold_data.old_versions import OldVersions
from kvstore.node.feeds.change_search import EXAMINED_MAX, EXPIRY_COST
from kvstore.node.feeds.expiry_watermark import ExpiryWatermark
from kvstore.node.feeds.leaderless_feed import ReplicaFeed
from kvstore.node.feeds.log_reader import MANY_PARTITIONS, STRETCH_BYTES
from kvstore.node.feeds.multileader_feed import VectorFeed
from kvstore.node.feeds.watchers import EXPIRY_WAIT_MS_MAX
from kvstore.node.leader.group.partition_group import PartitionGroup
from kvstore.node.leader.rows.expiry import expiry_span
from kvstore.node.leader.rows.mvcc_store import NEWER_VERSIONS_MAX
from kvstore.node.leader.serving.read_results import PAGE_BYTES_MAX
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.storage.client_table import WINDOW_TIMESTAMPS
from kvstore.partitioning.keyspace_table import Place
from kvstore.replication.multileader.log import decode_step
from kvstore.storage import entry_log, feed_archive
from kvstore.storage.keys import archive_key, expiry_key, log_key, value_prefix
from kvstore.storage.prefetch import RefersTo, Span
from kvstore.transactions.messages import PLAIN_BATCHES, decode_logged, keys_written


class _ChangedKey(msgspec.Struct, array_like=True, gc=False):
    key: bytes


class _ChangeSetKeys(msgspec.Struct, array_like=True, gc=False):
    """A multileader `ChangeSet`, of which only the keys are decoded."""

    origin: int
    first: int
    last: int
    needs: msgspec.Raw
    changes: list[_ChangedKey]


_CHANGE_SET_KEYS = msgspec.msgpack.Decoder(_ChangeSetKeys)


def keys_of_change_sets(change_sets: Iterable[bytes]) -> list[bytes]:
    """Return the keys that encoded multileader change sets write. Raises Corruption."""
    try:
        return [change.key for change_set in map(_CHANGE_SET_KEYS.decode, change_sets) for change in change_set.changes]
    except msgspec.DecodeError as error:
        raise Corruption(f"invalid change set: {error}") from error


def rows_of_causal_log(
    partition: LeaderlessPartition | MultileaderPartition, me: NodeId, place: Place, position: Context
) -> Iterator[Span]:
    """Yield what one answer after a position reads. A multileader feed adds the present record to each change."""
    refers_to: RefersTo | None = None
    if isinstance(partition, MultileaderPartition):
        feed: VectorFeed | ReplicaFeed = VectorFeed(partition, me, place)
        refers_to = partial(_records_of_step, value_prefix(partition.state.data))
    else:
        feed = ReplicaFeed(partition, me, place)
    start = feed.offset_in_log(position)
    if start is not None and start.entry < feed.end:
        entries = _entries(partition.id, start.entry, feed.end)
        yield Span(*entries, EXAMINED_MAX + start.writes_of_next, STRETCH_BYTES, refers_to)


def rows_of_raft_log(group: PartitionGroup, place: Place, position: Context) -> Iterator[Span]:
    """Yield what one answer after a position reads from a partition's archive, and from entries that left memory."""
    partition = place.partition.id
    storage_id = group.data_of(partition)
    after = position.get(LOG, 0)
    # A partition's position is the index in its group's log plus this offset.
    offset = group.offset_of(partition)
    evicted = group.raft.log.evicted
    if after - offset >= evicted or storage_id is None or group.state is None:
        return
    look_ups = _LookUps(group.id, partition, storage_id, group.state.timestamp - WINDOW_TIMESTAMPS)
    rows_max = EXAMINED_MAX + position.get(COMMANDS_OF_NEXT, 0)
    start = group.log_start_of(partition)
    if after < start + offset:
        archived = archive_key(partition, after + 1), archive_key(partition, start + offset + 1)
        yield Span(*archived, rows_max, STRETCH_BYTES, look_ups.of_archived)
    decodes = len(place.keyspace.partitions) <= MANY_PARTITIONS  # each partition's watch would decode every entry
    entries = _entries(group.id, max(start, after - offset), evicted)
    yield Span(*entries, rows_max, STRETCH_BYTES, look_ups.of_entry if decodes else None)


def expired_rows(group: PartitionGroup, partition: PartitionId, position: Context) -> Iterator[Span]:
    """Yield the rows of the next values that have expired, or do so while a poll waits (`feeds/expiry_feed.py`)."""
    if (storage_id := group.data_of(partition)) is None or group.state is None:
        return
    now = group.state.log_time
    expired = (
        expiry_key(storage_id, *ExpiryWatermark.of(position, now)),
        expiry_key(storage_id, now + EXPIRY_WAIT_MS_MAX),
    )
    yield expiry_span(storage_id, *expired, EXAMINED_MAX // EXPIRY_COST, PAGE_BYTES_MAX)


def _entries(replica_set_id: ReplicaSetId, after: int, upto: int) -> tuple[bytes, bytes]:
    return log_key(replica_set_id, Index(after + 1)), log_key(replica_set_id, Index(upto + 1))


def _records_of_step(prefix: bytes, key: bytes, row: bytes) -> Iterable[bytes]:
    step = decode_step(entry_log.decode_row(key, row).payload)
    return map(prefix.__add__, keys_of_change_sets(change_set.data for change_set in step.change_sets))


class _LookUps(NamedTuple):
    """The versions by which a leader's feed finds out what the writes of a partition did (`feeds/leader_feed.py`)."""

    replica_set_id: ReplicaSetId
    partition: PartitionId
    storage_id: int
    remembered_from: int
    """From this timestamp on, the client table has the results of puts, so they need no rows."""

    def of_archived(self, key: bytes, row: bytes) -> Iterator[Span]:
        return self._of_subentries(feed_archive.decode_row(key, row).subentries)

    def of_entry(self, key: bytes, row: bytes) -> Iterator[Span]:
        if payload := entry_log.decode_row(key, row).payload:
            _, subentries = subentries_of(
                payload, RaftGroupId(self.replica_set_id), lambda each: each == self.partition
            )
            yield from self._of_subentries(subentries)

    def _of_subentries(self, subentries: list[Subentry]) -> Iterator[Span]:
        versions = OldVersions(self.storage_id, 0, NEWER_VERSIONS_MAX)
        for subentry in subentries:
            for batch in map(decode_logged, subentry.batches):
                is_put = isinstance(batch, PLAIN_BATCHES) and batch.is_unconditional_write
                if not is_put or subentry.first_timestamp < self.remembered_from:
                    yield from map(versions.of_key, keys_written(batch))
