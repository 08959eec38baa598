"""Memory table of a partition: writes that are applied and not on disk yet, and the times at which values expire.

*Memory table.* The writes are in columns. Every write has a place, counted from 0 in the order of stamps, and each
column has its data there. A put extends the columns. This costs less than creating an object for it, and adds no
object that the garbage collector would have to track.

*Buffered puts.* If a batch has one put for each of many partitions, their tables cost five times as much as one
table. So the group only appends such puts to a list for each partition (`PutBuffer`). The table gets them all at once,
before the partition is used or flushed.

*Times of expiry* (`TtlIndex`) are in a heap for values in memory, and in rows of table `e` for those on disk. These
rows are exact, since a flush writes them together with the values, and snapshots have them, too. So expired values are
found without reading all others.
"""

from array import array
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from heapq import heappop, heappush
from itertools import chain, count, islice, repeat, starmap
from operator import add, itemgetter
from typing import Any, Final, NamedTuple

from kvstore.core.commands import PutBatch
from kvstore.core.ids import GroupId, Index, Millis
from kvstore.core.log_entries import Run
from kvstore.node.leader.rows.row_format import Version
from kvstore.node.storage.amortized import DeferredFree, SortedRuns
from kvstore.storage.engine import Engine
from kvstore.storage.keys import EXPIRY, expiry_key, table_range

ROW_OVERHEAD_BYTES = 120
BUFFERED_PUTS_MAX = 512
BUFFERING_CLIENTS_MAX = 1_000
_PARTITION_OF = itemgetter(0)


def size_of(keys: Sequence[bytes], values: Sequence[bytes]) -> int:
    """Return the approximate size of puts in a memory table."""
    return sum(map(len, keys)) + sum(map(len, values)) + len(keys) * ROW_OVERHEAD_BYTES


class MemoryTable:
    """The writes of one partition, and the newest one of each key. Other modules only read the columns and runs.

    `put` and `put_all` require increasing stamps.
    """

    __slots__ = (
        "committed", "deletes", "expiries", "keys", "newest", "numbers", "older", "runs", "size_bytes",
        "sorted_writes", "stamps", "values",
    )  # fmt: skip

    def __init__(self) -> None:
        self.keys: list[bytes] = []
        self.values: list[bytes | None] = []
        """None is a tombstone."""
        self.deletes = 0
        """Number of tombstones."""
        self.expiries: dict[int, int] = {}
        """Times of expiry by place, for values that expire."""
        self.committed: dict[int, int] = {}
        """When writes took effect, by place, if that was earlier than their own stamps (`row_format.py`)."""
        self.stamps = array("Q")
        self.older = array("I")
        """Place of the previous write to the same key. The first write of a key in this table has its own place."""
        self.numbers = array("I")
        """Number of writes to the key in this table, up to this one."""
        self.newest: dict[bytes, int] = {}
        """Place of each key's last write."""
        self.runs = SortedRuns()
        self.sorted_writes = 0
        """The runs have the keys of this many writes, each once."""
        self.size_bytes = 0
        """Approximate size of everything."""

    def __len__(self) -> int:
        return len(self.keys)

    def put(self, key: bytes, stamp: int, value: bytes | None, expires: int = 0, committed: int = 0) -> None:
        place = len(self.keys)
        if committed and committed != stamp:
            self.committed[place] = committed
        if expires:
            self.expiries[place] = expires
        older = self.newest.get(key, place)
        self.keys.append(key)
        self.values.append(value)
        self.stamps.append(stamp)
        self.older.append(older)
        self.numbers.append(1 if older == place else self.numbers[older] + 1)
        self.newest[key] = place
        if value is None:
            self.deletes += 1
        self.size_bytes += len(key) + len(value or b"") + ROW_OVERHEAD_BYTES

    def put_all(self, keys: Sequence[bytes], values: Sequence[bytes], stamps: Iterable[int]) -> None:
        """Add many puts."""
        newest, numbers, all_older = self.newest, self.numbers, self.older
        for place, key in enumerate(keys, len(self.keys)):
            older = newest.setdefault(key, place)
            all_older.append(older)
            if older == place:
                numbers.append(1)
            else:
                newest[key] = place
                numbers.append(numbers[older] + 1)
        self.keys += keys
        self.values += values
        self.stamps.fromlist([*stamps])  # faster than `extend`
        self.size_bytes += size_of(keys, values)

    def sort_keys(self) -> SortedRuns:
        """Add the keys of the latest writes to the runs, and return these."""
        self.runs.add(list(islice(reversed(self.newest), len(self.newest) - self.runs.count)))
        self.sorted_writes = len(self.keys)
        return self.runs

    def get(self, key: bytes) -> Version | None:
        """Return the newest write to a key; None if there is none in this table."""
        place = self.newest.get(key)
        return None if place is None else (self.stamps[place], self.values[place], self.expiries.get(place, 0))

    def place_of(self, stamp: int) -> int | None:
        """Return the place of the write with this stamp; None if it is not in this table."""
        place = bisect_left(self.stamps, stamp)
        return place if place < len(self.stamps) and self.stamps[place] == stamp else None

    def version_at(self, place: int) -> Version:
        return self.stamps[place], self.values[place], self.expiries.get(place, 0)

    def versions(self, key: bytes) -> Iterator[Version]:
        """Return all writes to a key, newest first."""
        return map(self.version_at, self.places(key))

    def places(self, key: bytes) -> Iterator[int]:
        """Yield the places of all writes to a key, newest first."""
        place = self.newest.get(key)
        while place is not None:
            yield place
            place = self.place_before(place)

    def place_before(self, place: int) -> int | None:
        """Return the place of the previous write to the same key; None if it is not in this table."""
        older = self.older[place]
        return None if older == place else older

    def free_memory(self, deferred_free: DeferredFree) -> None:
        """Hand the memory over to be freed. The object must not be used afterwards."""
        for column in (self.newest, self.values, self.keys, self.expiries, self.committed):
            deferred_free.add(column)


NO_WRITES: Final = MemoryTable()
"""The table that is being flushed while there is no flush. It must stay empty."""


# ── buffered puts ─────────────────────────────────────────────────────────────────────────────────────────────────────

BufferedPuts = list[Any]
"""Four items for each put: key, value, the header of its batch, and its place in the batch.

So a put needs no new object. The header is (first stamp, first sequence, client, index of the log entry).
"""


class PutColumns(NamedTuple):
    keys: list[bytes]
    values: list[bytes]
    stamps: list[int]
    sequences: list[int]
    clients: tuple[int, ...]
    last_index: Index


def columns_of(puts: BufferedPuts) -> PutColumns:
    stamps, sequences, clients, indexes = zip(*puts[2::4], strict=True)
    places = puts[3::4]
    return PutColumns(
        puts[::4], puts[1::4], list(map(add, stamps, places)), list(map(add, sequences, places)), clients, indexes[-1]
    )


class PutBuffer:
    """Puts that a group has applied and answered, and that the states of their partitions do not have yet.

    A put is certainly written if its partition was checked for its client, and its sequence is larger than those that
    the client has in all such partitions. The group has to `uncheck` a partition when it applies anything else to it.
    """

    __slots__ = ("_active", "_checked", "_sequence_max", "clients_of", "puts")

    def __init__(self) -> None:
        self.puts: defaultdict[GroupId, BufferedPuts] = defaultdict(list)
        self._checked: defaultdict[int, set[GroupId]] = defaultdict(set)
        """The partitions that were checked for each client."""
        self.clients_of: defaultdict[GroupId, list[int]] = defaultdict(list)
        """The same, by partition."""
        self._sequence_max: dict[int, int] = {}
        self._active: set[int] = set()
        """The clients of the puts since `take_all`."""

    def count(self, partition: GroupId) -> int:
        return len(self.puts.get(partition, ())) // 4

    def unchecked(self, client: int, runs: Sequence[Run]) -> list[GroupId]:
        checked = self._checked[client]
        if checked.issuperset(map(_PARTITION_OF, runs)):
            return []  # the usual case
        return sorted(set(map(_PARTITION_OF, runs)) - checked)

    def set_checked(self, partition: GroupId, client: int, sequence_max: int) -> None:
        """Record that a partition writes all puts of a client after this sequence."""
        self._checked[client].add(partition)
        self.clients_of[partition].append(client)
        self._sequence_max[client] = max(sequence_max, self._sequence_max.get(client, 0))

    def uncheck(self, partition: GroupId) -> None:
        for client in self.clients_of.pop(partition, ()):
            self._checked[client].remove(partition)

    def is_new(self, batch: PutBatch) -> bool:
        """Return whether no checked partition has an operation of the batch."""
        return batch.first > self._sequence_max.get(batch.client, 0)

    def add(self, index: Index, stamp: int, batch: PutBatch, runs: Sequence[Run]) -> None:
        """Add a new batch, whose partitions are checked."""
        puts, header = self.puts, (stamp, batch.first, batch.client, index)
        partitions: Iterable[GroupId] = map(_PARTITION_OF, runs)
        if len(runs) < len(batch):
            partitions = chain.from_iterable(starmap(repeat, runs))
        for partition, put in zip(partitions, zip(batch.keys, batch.values, repeat(header), count()), strict=True):
            own = puts[partition]
            own += put
            if len(own) >= 4 * BUFFERED_PUTS_MAX:
                self.uncheck(partition)  # the next check uses its state, which then takes the puts
        self._sequence_max[batch.client] = batch.last
        self._active.add(batch.client)

    def take_all(self) -> dict[GroupId, BufferedPuts]:
        """Remove and return all puts. Drop the checks if most of them are for clients that have no puts."""
        active = sum(len(self._checked[client]) for client in self._active)
        self._active.clear()
        if len(self._checked) > BUFFERING_CLIENTS_MAX or sum(map(len, self._checked.values())) > 2 * active:
            self._checked.clear()
            self.clients_of.clear()
            self._sequence_max.clear()
        puts, self.puts = self.puts, defaultdict(list)
        return puts


# ── times of expiry ───────────────────────────────────────────────────────────────────────────────────────────────────


NEVER: Final = Millis(1 << 62)


class TtlIndex:
    """The times of expiry of one state. `add` every value that is put into its memory table."""

    __slots__ = ("_data", "_engine", "_flushing", "_in_memory", "_on_disk", "passed_in_memory")

    def __init__(self, engine: Engine, data: int) -> None:
        self._engine, self._data = engine, data
        self._in_memory: list[int] = []
        self._flushing: list[int] = []
        self._on_disk = Millis(0)
        """The first time on disk that is later than at the last search. It is never later than the actual one."""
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
        start, end = expiry_key(self._data, time + 1), table_range(EXPIRY, self._data)[1]
        return next((expiry_of_row(key) for key, _ in self._engine.scan(start, end)), NEVER)

    @property
    def has_rows(self) -> bool:
        """Whether the disk has values that expire, or have expired."""
        return any(True for _ in self._engine.scan(*table_range(EXPIRY, self._data)))

    def freeze(self) -> None:
        """Begin a flush of the values in memory."""
        self._flushing, self._in_memory = self._in_memory, []

    def end_flush(self) -> None:
        """Handle that the flush is on disk."""
        self._flushing, self._on_disk = [], Millis(0)


def expiry_of_row(row_key: bytes) -> Millis:
    """Return the time of expiry in the key of a row of table `e`."""
    return Millis(int.from_bytes(row_key[5:13], "big"))


def key_of_row(row_key: bytes) -> bytes:
    """Return the key of the value that expires, from the key of a row of table `e`."""
    return row_key[13:]
