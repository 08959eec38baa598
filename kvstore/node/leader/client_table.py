"""Client table: the result of each write is kept long enough that a retry gets the first answer (at most once).

Every command has an operation id (client, sequence). A sequence above all that this partition has seen of the client is
new; this is the usual case, and costs one comparison. Any other is looked up. Answers are in memory until the state is
flushed, then in rows of 256 sequences. Most are stored as runs, in memory as on disk: consecutive operations that were
all written, at consecutive stamps.

    row key    o data client (sequence // 256 * 256)
    row body   checksum, then 19 bytes a run: offset u8, how many more u8, status u8, stamp u64, decided u64

`stamp` and `decided` are those of the run's last operation. Runs are in the order in which they were decided, so that
the row ends with its latest stamp. If an operation is in more than one, the last counts.

Whether an answer still counts depends on stamps in the log, never on a local clock or on what a replica has deleted: an
answer older than `OUTCOME_WINDOW_MS` before the entry being applied counts as forgotten on every replica. The Raft
thesis (§6.3) explains why a store needs this for linearizability.

An unknown operation may be new or forgotten. Clients number their operations in order. So if its number is not above
the largest forgotten one of its client, it is forgotten, or as old as if it were. The last forgotten row of a client
stays for `CLIENT_WINDOW_STAMPS`, to keep that number. Such an operation is refused before it gets into the log
(`check_age`). If one does get there, every replica applies it again, now and later.
"""

from bisect import bisect
from collections.abc import Iterator
from heapq import merge
from itertools import islice
from operator import itemgetter
from struct import Struct

from kvstore.core.checksummed import seal, unseal
from kvstore.core.commands import SEQUENCE_MAX, StampRun, Status
from kvstore.core.errors import Corruption, OperationExpired
from kvstore.core.hybrid_clock import COUNTER_BITS
from kvstore.core.limits import OUTCOME_WINDOW_MS
from kvstore.node.storage.amortized import DeferredFree
from kvstore.storage.engine import Batch, Engine
from kvstore.storage.keys import OUTCOME, outcome_key, table_range

Answer = tuple[int, ...]
"""(status, stamp) or (status, stamp, decided) of one command: `Result` without the object. `decided` is the
command's own stamp, if the answer has another one.
"""

Answers = list[Answer] | StampRun
"""The answers to one batch, in its order."""

ROW_SEQUENCES = 256
WINDOWS_MAX = 10_000
ROWS_READ_MAX = 16
PARTS_PER_ROW = 4
"""Writing this many parts takes about as long as writing the row of one value."""
SWEEP_ROWS_MIN = 16
"""Rows of old answers that each slice of a flush examines, besides one for every 8 of its own rows: more than it
adds.
"""
WINDOW_STAMPS = OUTCOME_WINDOW_MS << COUNTER_BITS
SWEEP_STAMPS = WINDOW_STAMPS // 64
"""Pause between two rounds over the rows, since hardly anything becomes outdated in between."""
CLIENT_WINDOW_STAMPS = 7 * 86_400_000 << COUNTER_BITS
"""A client is known for this long after its last operation: a week."""
_RUN = Struct(">BBBQQ")
_WRITTEN = Status.WRITTEN.value


Part = tuple[int, int, int, int, int]
"""A run of answers, or one answer, inside one row: the sequence of the first operation, the number of operations after
it, their status, and `stamp` and `decided` of the last one.
"""
_decided = itemgetter(4)


class Recent:
    """Answers to one client that are not in rows yet."""

    __slots__ = ("_firsts", "_runs", "single")

    def __init__(self) -> None:
        self.single: dict[int, Answer] = {}
        """Answers that are in no run, or were decided after it."""
        self._firsts: list[int] = []
        self._runs: list[tuple[int, int, int]] = []
        """First sequence, count, first stamp. Sequences increase, and so do stamps."""

    def __bool__(self) -> bool:
        return bool(self.single or self._runs)

    def add_run(self, first: int, count: int, stamp: int) -> None:
        """Record operations that were all written, at consecutive stamps. Sequences must be larger than all before."""
        runs = self._runs
        if runs:
            before, length, its_stamp = runs[-1]
            if before + length == first and its_stamp + length == stamp:
                runs[-1] = (before, length + count, its_stamp)
                return
        self._firsts.append(first)
        runs.append((first, count, stamp))

    def get(self, sequence: int) -> Answer | None:
        answer = self.single.get(sequence)
        if answer is not None or not self._runs:
            return answer
        at = bisect(self._firsts, sequence) - 1
        if at < 0:
            return None
        first, count, stamp = self._runs[at]
        return (_WRITTEN, stamp + sequence - first) if sequence < first + count else None

    @property
    def sequence_max(self) -> int:
        last = self._runs[-1] if self._runs else (0, 1, 0)
        return max(last[0] + last[1] - 1, *self.single, 0)

    def parts(self) -> Iterator[Part]:
        """Yield all answers, split where rows end, in the order in which they were decided."""
        return (
            merge(self._parts_of_runs(), self._parts_of_single(), key=_decided)
            if self.single
            else self._parts_of_runs()
        )

    def _parts_of_runs(self) -> Iterator[Part]:
        for first, count, stamp in self._runs:
            if count == 1:
                yield first, 0, _WRITTEN, stamp, stamp
                continue
            shift, end = stamp - first, first + count
            while first < end:
                last = min(end - 1, first | ROW_SEQUENCES - 1)
                yield first, last - first, _WRITTEN, last + shift, last + shift
                first = last + 1

    def _parts_of_single(self) -> Iterator[Part]:
        for sequence, answer in self.single.items():
            yield sequence, 0, answer[0], answer[1], answer[-1]

    def free_memory(self, deferred_free: DeferredFree) -> None:
        """Hand the memory over to be freed. The object must not be used afterwards."""
        deferred_free.add(self.single)
        deferred_free.add(self._runs)
        deferred_free.add(self._firsts)


class Window:
    """Recent operations of one client."""

    __slots__ = ("recent", "sequence_max")

    def __init__(self, sequence_max: int) -> None:
        self.sequence_max = sequence_max
        self.recent = Recent()

    def written(self, first: int, count: int, stamp: int) -> None:
        """Record operations that were written at consecutive stamps, with sequences larger than all before."""
        self.sequence_max = first + count - 1
        self.recent.add_run(first, count, stamp)

    def record_answer(self, sequence: int, answer: Answer) -> None:
        """Record the answer to any operation."""
        single = self.recent.single
        single.pop(sequence, None)  # the earlier answer counts as forgotten; the new one goes last
        single[sequence] = answer
        if sequence > self.sequence_max:
            self.sequence_max = sequence


class ClientTable:
    """The answers of one partition, in memory and in rows. `alone`: no other replica can repair a damaged row."""

    def __init__(self, engine: Engine, data: int, *, alone: bool = False) -> None:
        self._engine, self._data, self._is_single_replica = engine, data, alone
        self._windows: dict[int, Window] = {}
        self._dirty: dict[int, Window] = {}
        self._flushing: dict[int, Recent] = {}
        self._queue: list[tuple[int, Iterator[Part]]] = []
        self._slice_rows: dict[bytes, bytes] = {}
        """Rows that were put since a slice was last on disk."""
        self._rows_read: dict[bytes, dict[int, Answer]] = {}
        """Some rows read since the last flush. The operations that are looked up after a start come in order."""
        self._sweep_from = table_range(OUTCOME, data)[0]
        self._next_sweep_at = 0
        """The stamp from which another round over the rows is worthwhile."""

    def window(self, client: int) -> Window:
        """Return the client's window. The caller adds answers to it, and the next flush includes it."""
        window = self._dirty.get(client)
        if window is None:
            window = self._windows.get(client)
            if window is None:
                window = self._windows[client] = Window(self._sequence_max(client))
            self._dirty[client] = window
        return window

    def find(self, client: int, sequence: int, stamp: int) -> Answer | None:
        """Return the answer to an operation, unless it is forgotten at `stamp`. Raises Corruption."""
        answer = self.recorded(client, sequence)
        if answer is None or not stamp - WINDOW_STAMPS <= answer[-1] < stamp:
            return None  # forgotten; or from an interrupted flush, and about to be decided again
        return answer

    def recorded(self, client: int, sequence: int) -> Answer | None:
        """Return the answer to an operation, of any age. Raises Corruption."""
        window, flushing = self._windows.get(client), self._flushing.get(client)
        answer = window.recent.get(sequence) if window is not None else None
        if answer is None and flushing is not None:
            answer = flushing.get(sequence)
        return answer or self._row(client, sequence - sequence % ROW_SEQUENCES).get(sequence)

    def check_age(self, client: int, sequence: int, horizon: int) -> None:
        """Refuse an operation without a known answer that may have been decided before `horizon`.

        Raises OperationExpired or Corruption.
        """
        first, end = outcome_key(self._data, client, 0), outcome_key(self._data, client, SEQUENCE_MAX)
        for key, record in self._engine.scan(first, end):
            start = int.from_bytes(key[-8:], "big")
            forgotten = [offset + more for offset, more, _, _, decided in _runs_of(record) if decided < horizon]
            if not forgotten:
                return  # nor are those with larger numbers
            if sequence <= start + max(forgotten):
                raise expired(client, sequence)

    def _row(self, client: int, start: int) -> dict[int, Answer]:
        key = outcome_key(self._data, client, start)
        answers = self._rows_read.get(key)
        if answers is None:
            answers = self._read_row(key, start)
            if len(self._rows_read) >= ROWS_READ_MAX:
                self._rows_read = {}
            self._rows_read[key] = answers
        return answers

    def _read_row(self, key: bytes, start: int) -> dict[int, Answer]:
        record = self._engine.get(key)
        if record is None:
            return {}
        answers: dict[int, Answer] = {}
        for offset, more, status, stamp, decided in _runs_of(record):
            if more:
                first = start + offset
                answers.update((first + i, (status, stamp - more + i)) for i in range(more + 1))
            else:
                answers[start + offset] = (status, stamp, decided) if decided != stamp else (status, stamp)
        return answers

    def _sequence_max(self, client: int) -> int:
        """Return the largest sequence in the rows and in the flush that is in progress."""
        flushing = self._flushing.get(client)
        return max(self._sequence_max_of_rows(client), flushing.sequence_max if flushing is not None else 0)

    def _sequence_max_of_rows(self, client: int) -> int:
        first, last = outcome_key(self._data, client, 0), outcome_key(self._data, client, SEQUENCE_MAX)
        for key, record in self._engine.scan(first, last, reverse=True):
            start = int.from_bytes(key[-8:], "big")
            try:
                return start + max(offset + more for offset, more, *_ in _runs_of(record))
            except Corruption:
                if not self._is_single_replica:
                    raise
                return start + ROW_SEQUENCES - 1  # the largest that it can have had
        return 0

    # ── flushes ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def freeze(self) -> None:
        """Begin to flush everything answered so far, in slices."""
        for client, window in self._dirty.items():
            if window.recent:
                self._flushing[client] = window.recent
                self._queue.append((client, window.recent.parts()))
                window.recent = Recent()
        self._dirty = {}
        if len(self._windows) > WINDOWS_MAX:
            self._windows = {}  # only a cache: the rows have the same

    @property
    def has_slices(self) -> bool:
        return bool(self._queue)

    def flush_slice(self, batch: Batch, parts_max: int) -> int:
        """Put the next answers into a batch. Return the number of parts, each a run inside a row or a single answer."""
        put = 0
        while self._queue and put < parts_max:
            client, parts = self._queue[-1]
            taken = list(islice(parts, parts_max - put))
            if len(taken) < parts_max - put:
                self._queue.pop()
            self._put_rows(batch, client, taken)
            put += len(taken)
        return put

    def end_slice(self) -> None:
        """Handle that everything put so far is on disk."""
        self._slice_rows.clear()

    def end_flush(self, deferred_free: DeferredFree) -> None:
        self.end_slice()
        for recent in self._flushing.values():
            recent.free_memory(deferred_free)
        self._flushing, self._rows_read = {}, {}

    def _put_rows(self, batch: Batch, client: int, parts: list[Part]) -> None:
        rows: dict[int, bytes] = {}
        for first, more, status, stamp, decided in parts:
            offset = first % ROW_SEQUENCES
            rows[first - offset] = rows.get(first - offset, b"") + _RUN.pack(offset, more, status, stamp, decided)
        prefix = outcome_key(self._data, client, 0)[:-8]
        keys, bodies = [prefix + start.to_bytes(8, "big") for start in rows], list(rows.values())
        for place, stored in enumerate(self._engine.get_many(keys)):
            before = self._slice_rows.get(keys[place], stored)
            if before is not None:
                bodies[place] = self._unsealed(before) + bodies[place]
        records = list(map(seal, bodies))
        self._slice_rows.update(zip(keys, records, strict=True))
        batch.put_all(keys, records)

    def _unsealed(self, row: bytes) -> bytes:
        """Return the content of a row; nothing if it is damaged beyond repair. Raises Corruption."""
        try:
            return unseal(row, "outcomes")
        except Corruption:
            if not self._is_single_replica:
                raise
            return b""

    def sweep(self, batch: Batch, stamp: int, rows_max: int) -> None:
        """Examine the next few rows, and delete those forgotten at `stamp`. A client's last row is kept longer."""
        if stamp < self._next_sweep_at:
            return
        horizon = stamp - WINDOW_STAMPS
        start, end = table_range(OUTCOME, self._data)
        last = b""
        """The previous row, if it is forgotten and was kept."""
        for count, (key, record) in enumerate(self._engine.scan(self._sweep_from, end)):
            if count == rows_max:
                self._sweep_from = last if last and count > 1 else key
                return
            newest = int.from_bytes(record[-8:], "big")
            if newest >= horizon or key in self._slice_rows or not _is_undamaged(record):
                last = b""  # its latest stamp, at its end, still counts; or it was just written, or is damaged
                continue
            if last[:-8] == key[:-8]:
                batch.delete(last)
            last = key
            if newest < stamp - CLIENT_WINDOW_STAMPS:
                batch.delete(key)
                last = b""
        self._sweep_from, self._next_sweep_at = start, stamp + SWEEP_STAMPS


def expired(client: int, sequence: int) -> OperationExpired:
    """Return the error for an operation that is older than all answers that are kept."""
    return OperationExpired(
        f"operation {client:x}-{sequence:x} is older than the {OUTCOME_WINDOW_MS // 60_000} minutes for which outcomes "
        "are kept: it may have happened, and was not executed again; read the key, and write with a new operation id "
        "whose number is larger than all before, or with a new client id"
    )


def _is_undamaged(record: bytes) -> bool:
    try:
        unseal(record)
    except Corruption:  # reported to the client that needs an answer in it
        return False
    return True


def _runs_of(record: bytes) -> Iterator[tuple[int, int, int, int, int]]:
    return _RUN.iter_unpack(unseal(record, "outcomes"))
