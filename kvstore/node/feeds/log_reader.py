"""Finds the entries of one partition in the log of a Raft group, for watches and backups.

That log has the writes of up to thousands of partitions, and a watch that is behind asks for each of them. If each
request decoded all entries after its cursor, the watch would cost entries times partitions. So all feeds of a log share
a `LogReader`, and so do its backups. It saves work in three ways:

* It groups the writes of an entry by partition once, and caches the result.
* It indexes the log by partition, `BLOCK_ENTRIES` entries at a time, so that a request skips the entries of others.
* It tells its caller when a *stretch* of `STRETCH_BYTES` has been passed, where an answer should end. The requests of
  all partitions then pass the same entries at about the same time, and find them in the caches.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from kvstore.core.ids import Index, Millis, PartitionId, RaftGroupId
from kvstore.data_model.log_entries import Entry, EntryByPartition
from kvstore.node.feeds.decoded_entries import DecodedEntries
from kvstore.replication.raft.log import Log

STRETCH_BYTES: Final = 2 << 20
"""Splitting the entries of a stretch takes some 30 ms, and five times as long with the smallest writes."""
STRETCHES_KEPT: Final = 4
ENTRY_BYTES: Final = 512
"""An entry counts with this much more than its payload."""
BLOCK_ENTRIES: Final = 32
PARTITION_BYTES: Final = 80
"""Memory for a partition in the index of a block."""
LAGGING_FRACTION: Final = 8
"""A request *lags* if it reads more than this fraction of a stretch."""
MANY_PARTITIONS: Final = 32
LAGGING_KEPT_MS: Final = 5_000
"""If the requests of `MANY_PARTITIONS` lag, the entries are kept until none has lagged for this time."""


class StretchEnd(NamedTuple):
    """The last entry of a stretch."""

    entry: Entry


class _Block(NamedTuple):
    """`BLOCK_ENTRIES` entries after a multiple of that number."""

    last: Entry | None
    """None if the block is too large to be split at once."""
    size_bytes: int
    entry_bits: dict[PartitionId, int]
    """For each partition a bit for each entry with its writes."""


class LogReader:
    """Finds the entries of a partition in the log of a group, and splits their writes by partition."""

    def __init__(self, group: RaftGroupId) -> None:
        self._group = group
        self._split: DecodedEntries[EntryByPartition] = DecodedEntries(STRETCHES_KEPT * STRETCH_BYTES)
        self._blocks: DecodedEntries[_Block] = DecodedEntries(STRETCHES_KEPT * STRETCH_BYTES)
        self._loaded: DecodedEntries[Entry] = DecodedEntries(STRETCHES_KEPT * STRETCH_BYTES)
        """Entries that the log no longer has in memory, and that were read from disk."""
        self._log: Log | None = None
        """The log whose entries are in the caches."""
        self._lagging: set[PartitionId] = set()
        self._has_lagging_request = False
        self._lagged_at = 0

    def split(self, entry: Entry) -> EntryByPartition:
        """Split an entry of `entries_of` that has a payload. Raises VersionSkew."""
        if (known := self._split.get(entry.index)) is not None:
            return known
        return self._split.put(entry.index, EntryByPartition(entry.payload, self._group), _size_of(entry))

    def entries_of(self, log: Log, partition: PartitionId, after: int, upto: int) -> Iterator[Entry | StretchEnd]:
        """Yield the entries with writes of a partition between two applied indexes, and the end of each stretch.

        Raises Corruption.
        """
        if log is not self._log:  # a recovery has replaced it
            self._log = log
            self._clear()

        size = 0
        while after < upto:
            # An indexed block is passed at once. Elsewhere the entries are examined one by one.
            block = self._block(log, Index(after - after % BLOCK_ENTRIES), upto)
            if block is not None and block.last is not None:
                # After the shift, bit `at` is set if entry `after + 1 + at` has writes of the partition.
                entry_bits = block.entry_bits.get(partition, 0) >> (after % BLOCK_ENTRIES)
                indexes = [after + 1 + at for at in range(entry_bits.bit_length()) if entry_bits >> at & 1]
                own = [self._entry(log, index) for index in indexes]
                last = block.last
                size += block.size_bytes
            else:
                last = self._entry(log, after + 1)
                own = [last] if last.payload and partition in self.split(last).partitions else []
                size += _size_of(last)

            if size > STRETCH_BYTES // LAGGING_FRACTION:
                self._has_lagging_request = True
                self._lagging.add(partition)

            yield from own
            after = last.index
            if size >= STRETCH_BYTES and after < upto:
                size = 0
                yield StretchEnd(last)

    def _entry(self, log: Log, index: int) -> Entry:
        if index <= log.evicted and (known := self._loaded.get(Index(index))) is not None:
            return known
        (entry,) = log.between(Index(index - 1), Index(index))
        if index > log.evicted:
            return entry
        return self._loaded.put(entry.index, entry, _size_of(entry))

    def _block(self, log: Log, after: Index, upto: int) -> _Block | None:
        """Return the block after an index; None unless the log has all of it, up to `upto`."""
        end = Index(after + BLOCK_ENTRIES)
        if after < log.start.index or end > upto:
            return None
        if (known := self._blocks.get(after)) is not None:
            return known

        # A block of large entries is not indexed. Its entries are examined one by one.
        size = sum(log.sizes(after, end)) + ENTRY_BYTES * BLOCK_ENTRIES
        if size > STRETCH_BYTES // 2:
            return self._blocks.put(after, _Block(None, size, {}), ENTRY_BYTES)

        entries = [self._entry(log, index + 1) for index in range(after, end)]
        entry_bits: dict[PartitionId, int] = {}
        for bit, entry in enumerate(entries):
            for partition in self.split(entry).partitions if entry.payload else ():
                entry_bits[partition] = entry_bits.get(partition, 0) | 1 << bit

        memory = _size_of(entries[-1]) + PARTITION_BYTES * len(entry_bits)
        return self._blocks.put(after, _Block(entries[-1], size, entry_bits), memory)

    @property
    def is_idle(self) -> bool:
        """Whether no request has lagged lately."""
        return not self._lagging

    def on_heartbeat(self, now: Millis) -> None:
        """Drop the entries, unless many partitions are catching up."""
        if self._has_lagging_request:
            self._has_lagging_request = False
            self._lagged_at = now
        elif now - self._lagged_at >= LAGGING_KEPT_MS:
            self._lagging.clear()
        if len(self._lagging) < MANY_PARTITIONS:
            self._clear()

    def _clear(self) -> None:
        for cache in (self._split, self._blocks, self._loaded):
            cache.clear()


def _size_of(entry: Entry) -> int:
    return len(entry.payload) + ENTRY_BYTES
