"""Finds the next time at which a value expires, without reading the values.

Values expire by the timestamp of the last applied entry, so the leader has to propose an entry when the next expiry is
due. Times are milliseconds since 1970.

`TtlIndex` has the times of one partition: in a heap for values in memory, and in rows of table `e` (storage id, time,
key) for those on disk. These rows are exact, since a flush writes them together with the values, and snapshots have
them, too. `ExpiryQueue` orders the partitions of a group by their next time.
"""

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Final

from kvstore.core.ids import Millis, PartitionId
from kvstore.storage.engine import Engine
from kvstore.storage.keys import EXPIRY, expiry_key, table_range, value_prefix
from kvstore.storage.prefetch import UNLIMITED, Span

NEVER: Final = Millis(1 << 62)


class TtlIndex:
    """The times of expiry of one state. `add` every value that is put into its memory table."""

    __slots__ = ("_engine", "_flushing", "_in_memory", "_on_disk", "_storage_id", "passed_in_memory")

    def __init__(self, engine: Engine, storage_id: int) -> None:
        self._engine = engine
        self._storage_id = storage_id
        self._in_memory: list[int] = []
        self._flushing: list[int] = []
        self._on_disk = Millis(0)
        """The next expiry on disk, as of the last search. It may be too early, but never too late."""
        self.passed_in_memory = 0
        """The latest time of a value in memory that `next_after` has passed."""

    def add(self, instant: int) -> None:
        """Add a value in memory that expires at this time."""
        heappush(self._in_memory, instant)

    def next_after(self, time: Millis) -> Millis:
        """Return the first time after `time` at which a value may expire; NEVER if none does. `time` must not decrease.

        Values that were overwritten count, too, until they are flushed.
        """
        if self._on_disk > time and not self._in_memory and not self._flushing:
            return self._on_disk  # the usual case
        if self._on_disk <= time:
            self._on_disk = self._first_on_disk(time)
        first = self._on_disk
        for heap in (self._in_memory, self._flushing):
            while heap and heap[0] <= time:
                self.passed_in_memory = max(self.passed_in_memory, heappop(heap))
            if heap and heap[0] < first:
                first = Millis(heap[0])
        return first

    def _first_on_disk(self, time: Millis) -> Millis:
        start = expiry_key(self._storage_id, time + 1)
        end = table_range(EXPIRY, self._storage_id)[1]
        return next((expiry_of_row(key) for key, _ in self._engine.scan(start, end)), NEVER)

    @property
    def has_rows(self) -> bool:
        """Whether the disk has values that expire, or have expired."""
        return any(True for _ in self._engine.scan(*table_range(EXPIRY, self._storage_id)))

    def freeze(self) -> None:
        """Begin a flush of the values in memory."""
        self._flushing = self._in_memory
        self._in_memory = []

    def end_flush(self) -> None:
        """Handle that the flush is on disk."""
        self._flushing = []
        self._on_disk = Millis(0)  # so that `next_after` searches the disk again


def expiry_of_row(row_key: bytes) -> Millis:
    """Return the time of expiry in the key of a row of table `e`."""
    # The key has the table (1 byte), the storage id (4), the time (8), and then the key of the value.
    return Millis(int.from_bytes(row_key[5:13], "big"))


def key_of_row(row_key: bytes) -> bytes:
    """Return the key of the value that expires, from the key of a row of table `e`."""
    return row_key[13:]


def expiry_span(storage_id: int, start: bytes, end: bytes, rows_max: int, bytes_max: int = UNLIMITED) -> Span:
    """Return a range of table `e` for the prefetcher, which also loads the values that its rows name."""
    prefix = value_prefix(storage_id)
    return Span(start, end, rows_max, bytes_max, lambda row, _: [prefix + key_of_row(row)])


class ExpiryQueue:
    """The partitions with values that expire, ordered by a lower bound of their next expiry."""

    def __init__(self) -> None:
        self.times: dict[PartitionId, Millis] = {}
        self._heap: list[tuple[Millis, PartitionId]] = []
        """Also has times that were replaced."""

    def add(self, partition: PartitionId, time: Millis) -> None:
        """Record that a value of a partition may expire at this time."""
        if time < self.times.get(partition, NEVER):
            self.times[partition] = time
            heappush(self._heap, (time, partition))
            if len(self._heap) > 2 * len(self.times):
                self._heap = sorted((time, partition) for partition, time in self.times.items())

    def pop_due(self, now: Millis) -> list[PartitionId]:
        """Remove and return the partitions whose time has come."""
        due = []
        while self._heap and self._heap[0][0] <= now:
            time, partition = heappop(self._heap)
            if self.times.get(partition) == time:
                del self.times[partition]
                due.append(partition)
        return due

    def next_after(self, now: Millis, next_of: Callable[[PartitionId], Millis]) -> Millis:
        """Return the first time after `now`, or NEVER. `next_of` returns that of a partition.

        Once the first time has passed, the following ones are checked, too, until one still holds: their values may
        have been overwritten, and each would cause a log entry.
        """
        is_checking = False
        while self._heap:
            time, partition = self._heap[0]
            if self.times.get(partition) != time:
                heappop(self._heap)
                continue
            is_checking |= time <= now
            if not is_checking or (actual := next_of(partition)) == time:
                return time
            del self.times[partition]
            self.add(partition, actual)
        return NEVER
