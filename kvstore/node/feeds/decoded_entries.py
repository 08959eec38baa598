"""Caches of decoded log entries. Several requests often read the same part of a log.

The log of a group has the writes of up to thousands of partitions, and a watch that lags asks for each of them. If each
request decoded all entries after its cursor, the watch would cost entries times partitions. So the feeds of a log share
a `LogReader`, and an answer ends after a *stretch* of the log: the requests of all partitions then pass the same
entries at about the same time, and find them in the cache. The backups of a log share one, too.
"""

from collections import OrderedDict
from collections.abc import Iterator
from typing import Final, Generic, NamedTuple, TypeVar

from kvstore.core.ids import GroupId, Index, Millis
from kvstore.core.log_entries import Entry, SplitEntry
from kvstore.replication.raft.log import Log

T = TypeVar("T")

BYTES_MAX: Final = 1 << 20
STRETCH_BYTES: Final = 2 << 20
"""Splitting the entries of a stretch takes some 30 ms, and five times as long with the smallest writes."""
STRETCHES_KEPT: Final = 4
ENTRY_BYTES: Final = 512
"""An entry counts with this much more than its payload."""
BLOCK_ENTRIES: Final = 32
PARTITION_BYTES: Final = 80
"""Memory for a partition in the index of a block."""
MANY_PARTITIONS: Final = 32
LAGGING_KEPT_MS: Final = 5_000
"""If the requests of so many partitions lag, the entries are kept until none has lagged for this time."""


class DecodedEntries(Generic[T]):
    """The content of the entries that were read last, by index."""

    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        self._decoded: OrderedDict[Index, tuple[T, int]] = OrderedDict()
        self._bytes, self._bytes_max = 0, bytes_max

    def get(self, index: Index) -> T | None:
        found = self._decoded.get(index)
        return None if found is None else found[0]

    def clear(self) -> None:
        self._decoded.clear()
        self._bytes = 0

    def put(self, index: Index, made: T, size: int) -> T:
        """Add what was decoded from an entry of this size, and drop the oldest results if there are too many."""
        self._bytes += size - self._decoded.pop(index, (made, 0))[1]
        self._decoded[index] = made, size
        while self._bytes > self._bytes_max and len(self._decoded) > 1:
            self._bytes -= self._decoded.popitem(last=False)[1][1]
        return made


class StretchEnd(NamedTuple):
    """The last entry of a stretch."""

    entry: Entry


class _Block(NamedTuple):
    """`BLOCK_ENTRIES` entries after a multiple of that number."""

    last: Entry | None
    """None if the block is too large to be split at once."""
    size_bytes: int
    places: dict[GroupId, int]
    """For each partition a bit for each entry with its writes."""


class LogReader:
    """Finds the entries of a partition in the log of a group, and splits them."""

    def __init__(self, group: GroupId) -> None:
        self._group = group
        self._split: DecodedEntries[SplitEntry] = DecodedEntries(STRETCHES_KEPT * STRETCH_BYTES)
        self._blocks: DecodedEntries[_Block] = DecodedEntries(STRETCHES_KEPT * STRETCH_BYTES)
        self._loaded: DecodedEntries[Entry] = DecodedEntries(STRETCHES_KEPT * STRETCH_BYTES)
        """Entries that the log has evicted."""
        self._log: Log | None = None
        """The log whose entries are in the caches."""
        self._lagging: set[GroupId] = set()
        self._has_lagging_request, self._lagged_at = False, 0

    def split(self, entry: Entry) -> SplitEntry:
        """Split an entry of `entries_of` that has a payload. Raises VersionSkew."""
        if (known := self._split.get(entry.index)) is not None:
            return known
        return self._split.put(entry.index, SplitEntry(entry.payload, self._group), _size_of(entry))

    def entries_of(self, log: Log, partition: GroupId, after: int, upto: int) -> Iterator[Entry | StretchEnd]:
        """Yield the entries with writes of a partition between two applied indexes, and the end of each stretch.

        Raises Corruption.
        """
        if log is not self._log:  # a recovery has replaced it
            self._log = log
            self._clear()
        size = 0
        while after < upto:
            block = self._block(log, Index(after - after % BLOCK_ENTRIES), upto)
            if block is not None and block.last is not None:
                places = block.places.get(partition, 0) >> after % BLOCK_ENTRIES
                own = [self._entry(log, after + 1 + at) for at in range(places.bit_length()) if places >> at & 1]
                last, size = block.last, size + block.size_bytes
            else:
                last = self._entry(log, after + 1)
                own = [last] if last.payload and partition in self.split(last).partitions else []
                size += _size_of(last)
            if size > STRETCH_BYTES // 8:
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
        return entry if index > log.evicted else self._loaded.put(entry.index, entry, _size_of(entry))

    def _block(self, log: Log, after: Index, upto: int) -> _Block | None:
        """Return the block after an index; None unless the log has all of it, up to `upto`."""
        end = Index(after + BLOCK_ENTRIES)
        if after < log.start.index or end > upto:
            return None
        if (known := self._blocks.get(after)) is not None:
            return known
        size = sum(log.sizes(after, end)) + ENTRY_BYTES * BLOCK_ENTRIES
        if size > STRETCH_BYTES // 2:
            return self._blocks.put(after, _Block(None, size, {}), ENTRY_BYTES)
        entries = [self._entry(log, index + 1) for index in range(after, end)]
        places: dict[GroupId, int] = {}
        for place, entry in enumerate(entries):
            for partition in self.split(entry).partitions if entry.payload else ():
                places[partition] = places.get(partition, 0) | 1 << place
        memory = _size_of(entries[-1]) + PARTITION_BYTES * len(places)
        return self._blocks.put(after, _Block(entries[-1], size, places), memory)

    @property
    def is_idle(self) -> bool:
        """Whether no request has lagged lately."""
        return not self._lagging

    def on_heartbeat(self, now: Millis) -> None:
        """Drop the entries, unless many partitions are catching up."""
        if self._has_lagging_request:
            self._has_lagging_request, self._lagged_at = False, now
        elif now - self._lagged_at >= LAGGING_KEPT_MS:
            self._lagging.clear()
        if len(self._lagging) < MANY_PARTITIONS:
            self._clear()

    def _clear(self) -> None:
        for cache in (self._split, self._blocks, self._loaded):
            cache.clear()


def _size_of(entry: Entry) -> int:
    return len(entry.payload) + ENTRY_BYTES
