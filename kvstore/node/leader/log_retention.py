"""The past writes of a partition: in the log of its group, and before that in its archive (`storage/feed_archive.py`).

Entries go to the archive when the log is cut, and before a hand-over. A keyspace that still fills a large part of the
log needs no archive. So the writes of the busiest keyspaces, which cause the cuts, are not written a second time.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import TYPE_CHECKING

from kvstore.core.errors import FeedCompacted
from kvstore.core.ids import GroupId, Index
from kvstore.core.log_entries import Entry, shares_of
from kvstore.node.leader.raft_group import LogLimits
from kvstore.storage.engine import Batch
from kvstore.storage.feed_archive import LoggedWrites

if TYPE_CHECKING:
    from kvstore.node.leader.partition_group import PartitionGroup

LOG_SHARES_MAX = 8
"""A group with several partitions keeps as many bytes of log as that many groups, but not of more than this."""
ENTRIES_AT_ONCE = 256
BYTES_AT_ONCE = 1 << 20
"""Limits for the entries that one step archives, which takes a few milliseconds."""


class LogUsage:
    """The shares and bytes that each keyspace has in the log of one group. They are counted after each flush.

    Entries from before the opening of the state are not counted, so their keyspaces only get archives sooner.
    """

    def __init__(self, limits: LogLimits, applied: Index) -> None:
        self._limits = limits
        self._unknown_until = self._counted_after = applied
        self._flushes: deque[tuple[Index, Counter[int], Counter[int]]] = deque()
        self._shares: Counter[int] = Counter()
        self._bytes: Counter[int] = Counter()
        self._being_cut: deque[tuple[Index, set[int]]] = deque()
        """Flushes that no longer count, and their keyspaces, until the log begins after them."""

    def add(self, upto: Index, logged: Mapping[int, list[int]]) -> None:
        """Count the shares and bytes that were applied for each keyspace since the last call."""
        shares = Counter({keyspace: counts[0] for keyspace, counts in logged.items()})
        sizes = Counter({keyspace: counts[1] for keyspace, counts in logged.items()})
        self._flushes.append((upto, shares, sizes))
        self._shares += shares
        self._bytes += sizes

    def before_cut(self, start: Index, cut: Index, partitions: Callable[[int], int]) -> tuple[set[int], bool]:
        """Return the keyspaces that keep enough of the log after the cut, and whether any other has entries before it.

        `partitions` returns the number of partitions of each keyspace in the group.
        """
        while self._flushes and self._counted_after < cut:
            self._counted_after, shares, sizes = self._flushes.popleft()
            self._shares -= shares
            self._bytes -= sizes
            self._being_cut.append((self._counted_after, set(shares)))
        while self._being_cut and self._being_cut[0][0] <= start:
            self._being_cut.popleft()
        cut_from = {keyspace for _, keyspaces in self._being_cut for keyspace in keyspaces}
        large = (keyspace for keyspace in self._shares if self._keeps_enough(keyspace, 1))
        busy = {keyspace for keyspace in large if self._keeps_enough(keyspace, partitions(keyspace))}
        return busy, start < self._unknown_until or not cut_from <= busy

    def _keeps_enough(self, keyspace: int, partitions: int) -> bool:
        """Whether it keeps half of what its partitions would have in logs of their own."""
        logs = min(partitions, LOG_SHARES_MAX)
        shares, size = self._shares[keyspace], self._bytes[keyspace]
        return 2 * shares >= logs * self._limits.entries_max or 2 * size >= logs * self._limits.bytes_max


def next_piece(entries: list[Entry]) -> list[Entry]:
    """Return as many of the first entries as one step may archive."""
    size = 0
    for count, entry in enumerate(entries[:ENTRIES_AT_ONCE], 1):
        size += len(entry.payload)
        if size >= BYTES_AT_ONCE:
            return entries[:count]
    return entries[:ENTRIES_AT_ONCE]


def writes_by_partition(
    group: GroupId, entries: Iterable[Entry], position_of: Callable[[GroupId, Index], int | None]
) -> dict[GroupId, list[LoggedWrites]]:
    """Return the writes in entries of a group. `position_of` returns None for partitions that are to be left out."""

    def has_position(index: Index, partition: GroupId) -> bool:
        return position_of(partition, index) is not None

    found: dict[GroupId, list[LoggedWrites]] = {}
    for entry in entries:
        if not entry.payload:
            continue
        first_stamp, shares = shares_of(entry.payload, group, partial(has_position, entry.index))
        for share in shares:
            position = position_of(share.partition, entry.index)
            assert position is not None, "the others were left out"
            writes = found.setdefault(share.partition, [])
            if writes and writes[-1].position == position:
                writes[-1].shares.append(share)
            else:
                writes.append(LoggedWrites(position, first_stamp, [share]))
    return found


def archive_next_piece(batch: Batch, group: "PartitionGroup", partition: GroupId, upto: int) -> bool:
    """Add the next writes of a partition to its archive. Return whether it has all up to an applied position."""
    offset, start = group.offset_of(partition), group.log_start_of(partition)
    if not group.carries_partitions:  # such a group cuts its log without regard to the archive
        group.archive.discard(batch, partition, unless_upto=start)
    after = Index(max(start, group.archive.upto(partition) - offset))
    entries = next_piece(group.raft.log.between(after, Index(max(after, upto - offset))))
    end = (entries[-1].index if entries else after) + offset
    found = writes_by_partition(group.group, entries, lambda each, at: at + offset if each == partition else None)
    group.archive.add(batch, partition, start + offset, end, found.get(partition, ()))
    return end >= upto


def writes_after(
    group: "PartitionGroup", partition: GroupId, position: int, upto: int
) -> Iterator[LoggedWrites | Entry]:
    """Yield what the archive has between two positions of a partition, and then the entries of the log.

    Raises FeedCompacted or NotReady.
    """
    offset, start = group.offset_of(partition), group.log_start_of(partition)
    if position < start + offset:
        if not group.carries_partitions and group.archive.upto(partition) < start:  # left by a cancelled hand-over
            raise FeedCompacted(f"the log begins after entry {start}; the cursor is at {position}")
        yield from group.archive.read(partition, position, start + offset)
    for index in range(max(start, position - offset), upto - offset, ENTRIES_AT_ONCE):
        yield from group.raft.log.between(Index(index), Index(min(upto - offset, index + ENTRIES_AT_ONCE)))
