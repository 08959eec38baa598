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

    last: Entry
    size_bytes: int
    places: dict[GroupId, int] | None
    """For each partition a bit for each entry with its writes; None if the block is too large to be split at once."""


class LogReader:
    """Finds the entries of a partition in the log of a group, and splits them."""

    def __init__(self, group: GroupId) -> None:
        self._group = group
        self._split: DecodedEntries[SplitEntry] = DecodedEntries(STRETCHES_KEPT * STRETCH_BYTES)
        self._blocks: DecodedEntries[_Block] = DecodedEntries(STRETCHES_KEPT * STRETCH_BYTES)
        self._lagging: set[GroupId] = set()
        self._has_lagging_request, self._lagged_at = False, 0

    def split(self, entry: Entry) -> SplitEntry:
        """Split an entry that has a payload. Raises VersionSkew."""
        known = self._split.get(entry.index)
        if known is not None and known.payload is entry.payload:  # a recovery may have replaced the log
            return known
        return self._split.put(entry.index, SplitEntry(entry.payload, self._group), _size_of(entry))

    def entries_of(self, log: Log, partition: GroupId, after: int, upto: int) -> Iterator[Entry | StretchEnd]:
        """Yield the entries with writes of a partition between two applied indexes, and the end of each stretch."""
        size = 0
        while after < upto:
            block = self._block(log, Index(after - after % BLOCK_ENTRIES), upto)
            if block is not None and block.places is not None:
                places = block.places.get(partition, 0) >> after % BLOCK_ENTRIES
                entries = log.between(Index(after), Index(after + places.bit_length())) if places else ()
                own = [entry for place, entry in enumerate(entries) if places >> place & 1]
                last, size = block.last, size + block.size_bytes
            else:
                (last,) = log.between(Index(after), Index(after + 1))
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

    def _block(self, log: Log, after: Index, upto: int) -> _Block | None:
        """Return the block after an index; None unless the log has all of it, up to `upto`."""
        end = Index(after + BLOCK_ENTRIES)
        if after < log.start.index or end > upto:
            return None
        known = self._blocks.get(after)
        if known is not None and known.last is log.between(Index(end - 1), end)[0]:
            return known
        entries = log.between(after, end)
        size = sum(map(_size_of, entries))
        if size > STRETCH_BYTES // 2:
            return self._blocks.put(after, _Block(entries[-1], size, None), _size_of(entries[-1]))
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
            self._split.clear()
            self._blocks.clear()


def _size_of(entry: Entry) -> int:
    return len(entry.payload) + ENTRY_BYTES
