"""Copies the past writes of partitions from a group's log to their feed archives, and reads them back for watches.

That is done before the log is cut, and before a partition moves to another group. One step copies only a slice, so
that it stays short.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial

from kvstore.core.errors import Corruption, NotReady
from kvstore.core.ids import Index, PartitionId
from kvstore.data_model.log_entries import Entry, subentries_of
from kvstore.node.leader.group.partition_group import PartitionGroup
from kvstore.replication.raft.log import Log
from kvstore.storage.engine import DiskBatch
from kvstore.storage.feed_archive import LoggedWrites

ENTRIES_AT_ONCE = 256
SUBENTRIES_AT_ONCE = 1_000
BYTES_AT_ONCE = 1 << 20
"""Limits for the entries that one step archives, which takes some 10 ms. Each run of a batch becomes a subentry."""


def _next_entries(log: Log, after: Index, upto: Index) -> tuple[Entry, ...]:
    """Return the entries for one step; none if they are damaged, until `LogCompaction.evict` has cut them off."""
    try:
        return log.batch_after(after, BYTES_AT_ONCE, min(upto - after, ENTRIES_AT_ONCE))[0] if after < upto else ()
    except Corruption:
        return ()


def next_slice(
    group: PartitionGroup, after: Index, upto: Index, position_of: Callable[[PartitionId, Index], int | None]
) -> tuple[dict[PartitionId, list[LoggedWrites]], Index]:
    """Return the writes in as many entries between two indexes as one step may archive, and the last of these indexes.

    `position_of` returns None for partitions that are to be left out.
    """

    def has_position(index: Index, partition: PartitionId) -> bool:
        return position_of(partition, index) is not None

    found: dict[PartitionId, list[LoggedWrites]] = {}
    last = after
    subentry_count = 0
    for entry in _next_entries(group.raft.log, after, upto):
        if subentry_count >= SUBENTRIES_AT_ONCE:
            break
        last = entry.index
        if not entry.payload:
            continue
        first_timestamp, subentries = subentries_of(entry.payload, group.id, partial(has_position, entry.index))
        subentry_count += len(subentries)
        for subentry in subentries:
            position = position_of(subentry.partition, entry.index)
            assert position is not None, "the others were left out"
            writes = found.setdefault(subentry.partition, [])
            if writes and writes[-1].position == position:
                writes[-1].subentries.append(subentry)
            else:
                writes.append(LoggedWrites(position, first_timestamp, [subentry]))
    return found, last


def archive_next_slice(batch: DiskBatch, group: PartitionGroup, partition: PartitionId, upto: int) -> bool:
    """Add the next writes of a partition to its archive. Return whether it has all up to an applied position."""
    offset = group.offset_of(partition)
    start = group.log_start_of(partition)
    group.discard_outdated_archive(batch)
    after = Index(max(start, group.archive.upto(partition) - offset))
    state = group.state_of(partition)
    changed = upto if state is None else min(upto, state.last_change)  # later entries have nothing of this partition
    found, last = next_slice(
        group, after, Index(max(after, changed - offset)), lambda each, at: at + offset if each == partition else None
    )
    end = max(last + offset, upto) if last + offset >= changed else last + offset
    group.archive.add(batch, partition, start + offset, end, found.get(partition, ()))
    return end >= upto


def writes_before(group: PartitionGroup, partition: PartitionId, upto: int) -> tuple[int, list[LoggedWrites]]:
    """Return a position, and the writes of a partition from there up to `upto`: as many as one step may read.

    The position is `upto` if this replica has nothing older. Raises NotReady.
    """
    offset = group.offset_of(partition)
    start = group.log_start_of(partition)
    if upto - offset > group.raft.commit or not group.archive.is_stored(partition):
        raise NotReady("this replica does not have these writes on its disk yet")

    found: list[LoggedWrites] = []
    size_bytes = 0
    newest_first = _logged_before(group, partition, upto) if upto - offset > start else None
    for examined, (after, writes) in enumerate(newest_first or group.archive.read_back(partition, upto)):  # noqa: B007
        if writes is None or examined >= SUBENTRIES_AT_ONCE or size_bytes >= BYTES_AT_ONCE:
            break
        found.append(writes)
        size_bytes += sum(len(batch) for subentry in writes.subentries for batch in subentry.batches)
    return after, found[::-1]


def _logged_before(
    group: PartitionGroup, partition: PartitionId, upto: int
) -> Iterator[tuple[int, LoggedWrites | None]]:
    """Like `FeedArchive.read_back`, for a slice of the log."""
    offset = group.offset_of(partition)
    index = Index(upto - offset)
    first = max(group.log_start_of(partition), index - ENTRIES_AT_ONCE)
    read_bytes = 0
    with suppress(Corruption):
        while index > first and read_bytes < BYTES_AT_ONCE:
            (entry,) = group.raft.log.between(Index(index - 1), index)
            read_bytes += len(entry.payload)
            if entry.payload:
                first_timestamp, subentries = subentries_of(entry.payload, group.id, partition.__eq__)
                if subentries:
                    yield index + offset, LoggedWrites(index + offset, first_timestamp, subentries)
            index = Index(index - 1)
    yield index + offset, None


class FeedStarts:
    """Finds how far back in time the feeds of a group's partitions reach on this replica."""

    def __init__(self, group: PartitionGroup) -> None:
        self._group = group
        self._examined = Index(0)
        self._timestamp = 0
        """That of the last examined entry with a payload. It is cached, because the log begins on disk."""

    def of(self, partition: PartitionId) -> int:
        """Return a timestamp that no write in the feed precedes."""
        if self._group.archive.is_incomplete(partition):
            return 0
        archived = self._group.archive.first_timestamp(partition)
        if archived is not None:
            return archived

        raft = self._group.raft
        if self._examined <= raft.log_start.index:
            entries = _next_entries(raft.log, raft.log_start.index, raft.commit)
            if first := next((entry for entry in entries if entry.payload), None):
                self._examined = first.index
                self._timestamp, _ = subentries_of(first.payload, self._group.id, lambda _: False)
        return self._timestamp


def expirations_held_from(group: PartitionGroup, partition: PartitionId) -> int | None:
    """Return the time from which on a consumer group needs the expirations of a partition; None if none does."""
    place = group.changes.metadata.keyspaces.place_of(partition)
    if place is None:  # after a start, a snapshot or a split, the metadata may follow a moment later
        return 0
    hold = place.keyspace.feed_hold
    if hold is None or not hold.has_expirations:
        return None

    # A group that is behind the start of the feed has a gap anyway. So `feed_bytes_max` bounds these rows, too.
    return max(hold.from_ms, group.archive.cut_upto_ms(partition))


def archived_writes_after(group: PartitionGroup, partition: PartitionId, position: int) -> Iterator[LoggedWrites]:
    """Yield the writes of a partition between a position and the start of the log. Raises FeedCompacted or NotReady."""
    offset = group.offset_of(partition)
    start = group.log_start_of(partition)
    if position < start + offset:
        group.check_archive(position)
        yield from group.archive.read(partition, position, start + offset)
