"""Client table: the result of each write is kept long enough that a retry gets the first answer (at most once).

The state of each partition has one table. It looks up and records answers as it applies commands. When it flushes, it
calls `freeze`, `flush_slice` and `end_flush`, and `sweep` to delete old rows.

    operation  one command, named by its client and the client's sequence number
    answer     (status, timestamp, decided): the result for the client, and the timestamp of the command that got it;
               `decided` is left out if both timestamps are equal
    run        consecutive operations that were all written, at consecutive timestamps; most answers are kept in runs
    part       a run or a single answer: (first sequence, how many more, status, timestamp, decided)
    window     what is in memory of one client: its largest sequence, and the `Recent` answers since the last flush

A sequence above the largest is new; this is the usual case, and costs one comparison. Any other is looked up:

    recorded       returns the answer however old it is, for change feeds and replays
    find           returns it only if it is not forgotten
    known_answer   is `find` for a command that is being applied
    known_outcome  is `find` for a client that asks what became of a write

On disk there are two tables, `o` (`OUTCOME`) and `q` (`OUTCOME_RUNS`):

    o storage_id client (sequence // 256 * 256) ->  checksum, then for each run or single answer:
                                                 offset u8, how many more u8, status u8, timestamp u64, decided u64
    q storage_id client (last sequence)         ->  checksum, then for each run: sequence u64, count u32, timestamp u64

`sequence`, `timestamp` and `decided` are those of the run's last operation. Runs are in the order in which they were
decided, so that a row ends with its latest timestamp. If an operation is in more than one, the last counts, and `o`
counts before `q`.

Table `q` has the runs of the partitions in shared groups. Its rows are written once, and have any
sequences. So a flush needs one row for a client, even if the partition got only one in a thousand of its operations.

The fingerprint of an operation is a hash of its write, which shows if a caller reuses the id for another write. It is
stored like an answer: (REUSED, fingerprint, decided), under the same sequence of a second client id
(`_fingerprints_of`). So it is flushed, copied and forgotten together with the operation's own answer.

A change feed needs the answers to tell which commands of its log were executed, so `sweep` keeps them as long as the
feed has these commands. A command that has to wait for a transaction gets no answer, which would later look like one
that was swept. So it is recorded as *skipped*: under a client id of its own, with its timestamp as the sequence.

Whether an answer still counts depends on timestamps in the log, never on a local clock or on what a replica has
deleted: an answer older than `OUTCOME_WINDOW_MS` before the entry being applied counts as forgotten on every replica.
The Raft thesis (§6.3) explains why a store needs this for linearizability.

An unknown operation may be new or forgotten. Clients number their operations in order. So if its number is not above
the largest forgotten one of its client, it is forgotten, or as old as if it were. The last forgotten row of a client
stays for `CLIENT_WINDOW_TIMESTAMPS`, to keep that number. Such an operation is refused before it gets into the log
(`check_age`). If a log has one all the same, every replica executes it again. The earlier answer stays in the rows,
because a replica that replays the entries in between after a crash needs it (`recorded`).
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from heapq import merge
from itertools import groupby, islice, repeat, starmap
from operator import itemgetter
from struct import Struct

from kvstore.clocks.hybrid_clock import COUNTER_BITS, TIMESTAMP_MAX
from kvstore.core.errors import Corruption, OperationExpired
from kvstore.core.ids import CLIENT_ID_MAX
from kvstore.core.limits import OUTCOME_WINDOW_MS
from kvstore.core.write_status import Status
from kvstore.data_model.commands import SEQUENCE_MAX, fingerprints_differ
from kvstore.node.storage.amortized import DeferredFree
from kvstore.node.storage.answers import (
    DECIDED,
    ROW_SEQUENCES,
    TIMESTAMP,
    AnswerRun,
    CommandAnswer,
    Part,
    Recent,
    Window,
)
from kvstore.partitioning.hashing import key_hash
from kvstore.storage.checksummed import verified_body, with_checksum
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.keys import OUTCOME, OUTCOME_RUNS, outcome_key, table_range

ROW_RUNS_MAX = 96
"""A longer row of table `q` would take a whole page of the data file."""
WINDOWS_MAX = 10_000
"""If more clients have written since the last flush, their windows are not kept after it."""
ROWS_READ_MAX = 16
"""The size of the cache of decoded rows."""
PARTS_PER_ROW = 4
"""Writing this many parts takes about as long as writing the row of one value."""
SWEEP_ROWS_MIN = 16
"""Rows of old answers that each step of a flush examines, besides one for every 8 of its own rows …"""
SWEPT_PER_ROW = 3
"""… and this many for each row of answers that was put. So at most one row in three is outdated."""
WINDOW_TIMESTAMPS = OUTCOME_WINDOW_MS << COUNTER_BITS
"""The age at which an answer is forgotten, as a difference of timestamps."""
SWEEP_TIMESTAMPS = WINDOW_TIMESTAMPS // 64
"""Pause between two rounds over the rows, since hardly anything becomes outdated in between."""
AGE_MARGIN_TIMESTAMPS = WINDOW_TIMESTAMPS // 15
"""A minute. A retry that is accepted must still find its first answer when it gets its timestamp, a little later."""
CLIENT_WINDOW_TIMESTAMPS = 7 * 86_400_000 << COUNTER_BITS
"""A client is known for this long after its last operation: a week."""
_PART = Struct(">BBBQQ")
_RUN = Struct(">QIQ")
_WRITTEN = Status.WRITTEN.value
_REUSED = Status.REUSED.value
_FINGERPRINTS_OFFSET = 0x6A09_E667_F3BC_C908
"""An arbitrary number, so that a second client id is as unlikely to be in use as a random one."""
_SKIPPED_CLIENT = 0x3C6E_F372_FE94_F82B
_KEY_CLIENT = slice(-16, -8)
_KEY_SEQUENCE = slice(-8, None)
_KEY_WITHOUT_SEQUENCE = slice(None, -8)
_ROW_LATEST_TIMESTAMP = slice(-8, None)


RowAnswers = tuple[dict[int, CommandAnswer], dict[int, list[CommandAnswer]]]
"""The last answer to each operation of a row, and the earlier ones of those that have several."""


class ClientTable:
    """The answers of one partition, in memory and in rows.

    `alone`: no other replica can repair a damaged row. `has_run_table`: it is in a shared group.
    """

    def __init__(self, engine: Engine, storage_id: int, *, alone: bool = False, has_run_table: bool = False) -> None:
        self._engine = engine
        self._storage_id = storage_id
        self._is_single_replica = alone
        self._has_run_table = has_run_table
        self._tables = (OUTCOME, OUTCOME_RUNS) if has_run_table else (OUTCOME,)
        self._windows: dict[int, Window] = {}
        self._dirty: dict[int, Window] = {}
        """The windows that may have new answers since the last flush began, by client."""
        self._flushing: dict[int, Recent] = {}
        """The answers that the present flush writes, by client."""
        self._part_queue: list[tuple[int, Iterator[Part]]] = []
        """Clients with the answers that the present flush has yet to put into table `o`."""
        self._run_queue: list[tuple[int, int]] = []
        """Clients with runs for table `q`, and how many of these were put."""
        self._slice_rows: dict[bytes, bytes] = {}
        """Rows that were put since a slice was last on disk."""

        self._rows_read: dict[bytes, RowAnswers] = {}
        """Some rows read since the last flush. The operations that are looked up after a start come in order."""

        self._rows_put = 0
        """The number of rows that were put since the last sweep."""
        self._sweep_from: bytes | None = None
        """Where the present round over the rows continues; None before the first."""
        self._next_sweep_at = 0
        """The timestamp from which another round over the rows is worthwhile."""
        self._last_round_bytes = self._round_bytes = 0
        """The size of the rows that the last round has kept for their answers, and the present one so far."""

    @property
    def kept_bytes(self) -> int:
        """The size of the rows whose answers are not forgotten, as far as `sweep` has seen them."""
        return max(self._last_round_bytes, self._round_bytes)

    def set_alone(self, alone: bool) -> None:
        self._is_single_replica = alone

    def window(self, client: int) -> Window:
        """Return the client's window. The caller adds answers to it, and the next flush includes it."""
        window = self._dirty.get(client)
        if window is None:
            window = self._windows.get(client)
            if window is None:
                window = self._windows[client] = Window(self._sequence_max(client))
            self._dirty[client] = window
        return window

    def new_after(self, client: int) -> int:
        """Return the sequence after which all operations of a client are certainly new.

        If its last row is damaged, none is. That damage is found again when the operation is applied.
        """
        try:
            return self.window(client).sequence_max
        except Corruption:
            return SEQUENCE_MAX

    def add_written(self, clients: Sequence[int], sequences: Sequence[int], timestamps: Sequence[int]) -> None:
        """Record operations that were written. Each has a larger sequence than all of its client before."""
        if clients.count(clients[0]) == len(clients):
            self._add_runs(clients[0], zip(sequences, repeat(1), timestamps), sequences[-1])
            return
        for client, sequence, timestamp in zip(clients, sequences, timestamps, strict=True):
            self._add_runs(client, [(sequence, 1, timestamp)], sequence)

    def _add_runs(self, client: int, runs: Iterable[AnswerRun], sequence_max: int) -> None:
        if client not in self._windows:
            self._windows[client] = Window(0)  # the rows have no larger sequence, so they are not read
        window = self.window(client)
        window.sequence_max = sequence_max
        window.recent.runs += runs

    def record_fingerprint(self, client: int, sequence: int, fingerprint: int, timestamp: int) -> None:
        """Record the fingerprint of an operation that is decided at this timestamp."""
        self.window(_fingerprints_of(client)).record_answer(sequence, (_REUSED, fingerprint, timestamp))

    def record_skipped(self, first_timestamp: int, count: int) -> None:
        """Record that the commands at these timestamps had no effect, although they got no answer."""
        window = self.window(_SKIPPED_CLIENT)
        for timestamp in range(first_timestamp, first_timestamp + count):
            window.record_answer(timestamp, (Status.NOT_EXECUTED.value, 0, timestamp))

    # ── lookups ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def find(self, client: int, sequence: int, timestamp: int) -> CommandAnswer | None:
        """Return the answer to an operation, unless it is forgotten at `timestamp`. Raises Corruption."""
        answer = self.recorded(client, sequence, timestamp)
        if answer is None or not timestamp - WINDOW_TIMESTAMPS <= answer[DECIDED] < timestamp:
            return None  # forgotten; or from an interrupted flush, and about to be decided again
        return answer

    def find_or_ignore(self, client: int, sequence: int, timestamp: int) -> CommandAnswer | None:
        """Like `find`. But without other replicas, a damaged answer counts as forgotten."""
        try:
            return self.find(client, sequence, timestamp)
        except Corruption:
            if not self._is_single_replica:
                raise
            return None

    def known_answer(self, client: int, sequence: int, timestamp: int) -> CommandAnswer | None:
        """Like `find_or_ignore`, for an operation that is being applied. No row is read for a new one."""
        if sequence > self.window(client).sequence_max:
            return None
        return self.find_or_ignore(client, sequence, timestamp)

    def fingerprint(self, client: int, sequence: int, timestamp: int) -> int:
        """Return an operation's fingerprint; 0 if it has none, or is forgotten at `timestamp`. Raises Corruption."""
        answer = self.known_answer(_fingerprints_of(client), sequence, timestamp)
        return 0 if answer is None else answer[TIMESTAMP]

    def fingerprint_since(self, client: int, sequence: int, oldest: int) -> int:
        """Return an operation's fingerprint, if that was recorded from the timestamp `oldest` on; otherwise 0."""
        owner = _fingerprints_of(client)
        try:
            answer = self.recorded(owner, sequence) if sequence <= self.window(owner).sequence_max else None
        except Corruption:
            return 0
        return 0 if answer is None or answer[DECIDED] < oldest else answer[TIMESTAMP]

    def is_reused(self, client: int, sequence: int, fingerprint: int, timestamp: int) -> bool:
        """Return whether the operation id is known with another fingerprint. Raises Corruption."""
        return fingerprint != 0 and fingerprints_differ(fingerprint, self.fingerprint(client, sequence, timestamp))

    def known_outcome(self, client: int, sequence: int, timestamp: int) -> CommandAnswer | None:
        """Like `find`, but None means that it was not executed. Raises OperationExpired if that is unknown."""
        answer = self.find(client, sequence, timestamp)
        if answer is None:
            self.check_age(client, sequence, timestamp - WINDOW_TIMESTAMPS)
        return answer

    def recorded(self, client: int, sequence: int, timestamp: int = TIMESTAMP_MAX) -> CommandAnswer | None:
        """Return the last answer to an operation, of any age. Raises Corruption.

        After a crash the rows may have answers of later entries. If another one counted at `timestamp`, that is
        returned.
        """
        window = self._windows.get(client)
        flushing = self._flushing.get(client)
        answer = window.recent.get(sequence) if window is not None else None
        if answer is None and flushing is not None:
            answer = flushing.get(sequence)
        if answer is not None:
            return answer

        answers, replaced = self._row(client, sequence - sequence % ROW_SEQUENCES)
        answer = answers.get(sequence)
        if answer is None or answer[DECIDED] <= timestamp:
            return answer

        counted = [
            each for each in replaced.get(sequence, ()) if timestamp - WINDOW_TIMESTAMPS <= each[DECIDED] <= timestamp
        ]
        return max(counted, key=itemgetter(DECIDED), default=answer)

    def was_skipped(self, timestamp: int) -> bool:
        """Return whether the command at this timestamp is recorded as skipped. Raises Corruption."""
        return self.recorded(_SKIPPED_CLIENT, timestamp) is not None

    def check_retry(self, client: int, sequence: int, timestamp: int) -> None:
        """Refuse a retry whose first answer may be forgotten at that timestamp: it could be executed twice.

        The operations of a batch are as old as its first one. Raises OperationExpired.
        """
        if sequence > self.new_after(client):
            return  # the usual case
        horizon = timestamp - WINDOW_TIMESTAMPS + AGE_MARGIN_TIMESTAMPS
        try:
            answer = self.recorded(client, sequence)
            if answer is None:
                self.check_age(client, sequence, horizon)
        except Corruption:
            return  # found again when the batch is applied
        if answer is not None and answer[DECIDED] < horizon:
            raise expired(client, sequence)

    def check_age(self, client: int, sequence: int, horizon: int) -> None:
        """Refuse an operation without a known answer that may have been decided before `horizon`.

        Raises OperationExpired or Corruption.
        """
        start = sequence - sequence % ROW_SEQUENCES  # a feed may keep thousands of earlier rows
        for table in self._tables:
            for key, record in self._engine.scan(*self._range_of(table, client, start)):
                if _earliest_in(key, record) >= horizon:
                    break  # nothing is forgotten in this row, nor in those with larger sequences
                forgotten = [first + more for first, more, _, _, decided in _parts_in(key, record) if decided < horizon]
                if sequence <= max(forgotten):
                    raise expired(client, sequence)

    def written_runs(
        self, start: bytes, oldest: int, bound: int, limit: int
    ) -> tuple[list[tuple[int, int, int, int]], bytes]:
        """Return the writes in table `o` and in memory that were decided from `oldest` to before `bound`.

        Each run is (client, first sequence, count, first timestamp). Also return the next `start` (b"": the end). About
        `limit` operations are examined, of which a run that is left out counts as one.
        """
        runs: list[tuple[int, int, int, int]] = []
        first_key, end = table_range(OUTCOME, self._storage_id)
        rows = self._engine.scan(first_key + start, end)
        stored = ((key, part) for key, record in rows if _is_undamaged(record) for part in _parts_in(key, record))
        by_key = itemgetter(0)

        for key, found in groupby(merge(stored, self._unflushed_parts(first_key + start), key=by_key), by_key):
            if limit <= 0:
                return runs, key[len(first_key) :]
            client = int.from_bytes(key[_KEY_CLIENT], "big")
            for first, more, status, timestamp, decided in _without_withdrawn([part for _, part in found]):
                limit -= 1
                count = min(more + 1, bound - decided + more)
                if status == _WRITTEN and decided >= oldest and count > 0:
                    runs.append((client, first, count, timestamp - more))
                    limit -= count - 1
        return runs, b""

    def _unflushed_parts(self, start: bytes) -> Iterator[tuple[bytes, Part]]:
        """Yield the answers in memory with the keys of their rows, from the key `start` on, in the order of rows."""
        for client in sorted(self._flushing.keys() | self._dirty.keys()):
            if outcome_key(self._storage_id, client, SEQUENCE_MAX) < start:
                continue
            window = self._dirty.get(client)
            older_first = (self._flushing.get(client), window.recent if window is not None else None)
            parts = [part for recent in older_first if recent is not None for part in recent.parts(with_runs=True)]
            for row, in_row in groupby(sorted(parts, key=_row_of), _row_of):
                if (key := outcome_key(self._storage_id, client, row)) >= start:
                    yield from zip(repeat(key), in_row)

    def _range_of(self, table: bytes, client: int, start: int = 0) -> tuple[bytes, bytes]:
        first_key = outcome_key(self._storage_id, client, start, table)
        last_key = outcome_key(self._storage_id, client, SEQUENCE_MAX, table)
        return first_key, last_key + b"\0"

    def _row(self, client: int, start: int) -> RowAnswers:
        """Return the answers in both tables to the `ROW_SEQUENCES` operations from the sequence `start` on."""
        key = outcome_key(self._storage_id, client, start)
        if key in self._rows_read:
            return self._rows_read[key]

        # Table `o` counts before `q`, so its answers are added last. Single answers keep those that they replace.
        answers = self._read_runs(client, start) if self._has_run_table else {}
        replaced: dict[int, list[CommandAnswer]] = {}
        record = self._engine.get(key)
        for first, more, status, timestamp, decided in () if record is None else _parts_in(key, record):
            if more:
                answers.update((first + i, (status, timestamp - more + i)) for i in range(more + 1))
                continue
            if first in answers:
                replaced.setdefault(first, []).append(answers[first])
            answers[first] = (status, timestamp, decided) if decided != timestamp else (status, timestamp)

        if len(self._rows_read) >= ROWS_READ_MAX:
            self._rows_read = {}
        self._rows_read[key] = answers, replaced
        return answers, replaced

    def _read_runs(self, client: int, start: int) -> dict[int, CommandAnswer]:
        """Return what table `q` has for the sequences of one row of table `o`."""
        answers: dict[int, CommandAnswer] = {}
        end = start + ROW_SEQUENCES

        for key, record in self._engine.scan(*self._range_of(OUTCOME_RUNS, client, start)):
            for last, count, timestamp in _RUN.iter_unpack(verified_body(record, "outcomes")):
                first = last - count + 1
                if first >= end:
                    break
                if last >= start:
                    for sequence in range(max(start, first), min(end, last + 1)):
                        answers[sequence] = (_WRITTEN, timestamp - last + sequence)
            if _sequence_of(key) + 1 >= end:
                break
        return answers

    def _sequence_max(self, client: int) -> int:
        """Return the largest sequence in the rows and in the flush that is in progress."""
        flushing = self._flushing.get(client)
        in_rows = [self._sequence_max_of_rows(table, client) for table in self._tables]
        return max(*in_rows, flushing.sequence_max if flushing is not None else 0)

    def _sequence_max_of_rows(self, table: bytes, client: int) -> int:
        for key, record in self._engine.scan(*self._range_of(table, client), reverse=True):
            try:
                return max(first + more for first, more, *_ in _parts_in(key, record))
            except Corruption:
                if not self._is_single_replica:
                    raise
                return _sequence_of(key) + (ROW_SEQUENCES - 1 if table == OUTCOME else 0)  # the largest possible
        return 0

    # ── flushes ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def freeze(self) -> None:
        """Begin to flush everything answered so far, in slices."""
        for client, window in self._dirty.items():
            recent = window.recent
            if not (recent.runs or recent.single):
                continue
            self._flushing[client] = recent
            window.recent = Recent()
            if recent.runs and self._has_run_table:
                self._run_queue.append((client, 0))
            if recent.single or not self._has_run_table:
                self._part_queue.append((client, recent.parts(with_runs=not self._has_run_table)))

        # Windows are only a cache: the rows have the same. So those of clients that have not written are dropped.
        self._windows = self._dirty if len(self._dirty) <= WINDOWS_MAX else {}
        self._dirty = {}

    @property
    def has_slices(self) -> bool:
        return bool(self._part_queue or self._run_queue)

    def flush_slice(self, batch: DiskBatch, parts_max: int) -> int:
        """Put the next answers into a batch. Return the number of parts, each a run or a single answer."""
        put = 0
        while self._run_queue and put < parts_max:
            put += self._put_runs(batch, parts_max - put)
        while self._part_queue and put < parts_max:
            client, parts = self._part_queue[-1]
            taken = list(islice(parts, parts_max - put))
            if len(taken) < parts_max - put:
                self._part_queue.pop()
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
        self._flushing = {}
        self._rows_read = {}

    def _put_runs(self, batch: DiskBatch, runs_max: int) -> int:
        """Put the next row of table `q`. Return the number of its runs."""
        client, start = self._run_queue.pop()
        runs = self._flushing[client].runs
        taken = runs[start : start + min(runs_max, ROW_RUNS_MAX)]
        if start + len(taken) < len(runs):
            self._run_queue.append((client, start + len(taken)))
        last_sequence, _, _ = taken[-1]
        key = outcome_key(self._storage_id, client, last_sequence, OUTCOME_RUNS)
        batch.put(key, with_checksum(b"".join(starmap(_RUN.pack, taken))))
        self._rows_put += 1
        return len(taken)

    def _put_rows(self, batch: DiskBatch, client: int, parts: list[Part]) -> None:
        """Append parts to their rows of table `o`."""
        rows: dict[int, bytes] = {}
        for first, more, status, timestamp, decided in parts:
            offset = first % ROW_SEQUENCES
            rows[first - offset] = rows.get(first - offset, b"") + _PART.pack(offset, more, status, timestamp, decided)
        prefix = outcome_key(self._storage_id, client, 0)[_KEY_WITHOUT_SEQUENCE]
        keys = [prefix + start.to_bytes(8, "big") for start in rows]
        bodies = list(rows.values())
        for nth, stored in enumerate(self._engine.get_many(keys)):
            before = self._slice_rows.get(keys[nth], stored)
            if before is not None:
                bodies[nth] = self._verified(before) + bodies[nth]
        records = list(map(with_checksum, bodies))
        self._slice_rows.update(zip(keys, records, strict=True))
        batch.put_all(keys, records)
        self._rows_put += len(keys)

    def _verified(self, row: bytes) -> bytes:
        """Return the content of a row; nothing if it is damaged beyond repair. Raises Corruption."""
        try:
            return verified_body(row, "outcomes")
        except Corruption:
            if not self._is_single_replica:
                raise
            return b""

    def rows_to_sweep(self, flushed_rows: int) -> int:
        """Return how many rows a step of a flush has to `sweep`, so that they are removed as fast as they come."""
        return SWEEP_ROWS_MIN + flushed_rows // 8 + SWEPT_PER_ROW * self._rows_put

    def sweep(
        self, batch: DiskBatch, timestamp: int, rows_max: int, feed_start: Callable[[], int] | None = None
    ) -> None:
        """Examine the next few rows, and delete those forgotten at `timestamp`. A client's last row is kept longer.

        `feed_start` returns the timestamp at which a retained feed begins, or the horizon of a causal replica.
        """
        self._rows_put = 0
        if timestamp < self._next_sweep_at:
            return

        # The first command of the feed may be a retry, so the window before it is kept, too.
        forgotten_at = timestamp if feed_start is None else min(timestamp, feed_start())
        start = self._sweep_from
        if start is None:
            has_reached_end = self._sweep_tables(batch, self._arbitrary_key(timestamp), forgotten_at, rows_max)
            if not has_reached_end:
                return
            start = b""
        if self._sweep_tables(batch, start, forgotten_at, rows_max):
            self._sweep_from = b""
            self._last_round_bytes, self._round_bytes = self._round_bytes, 0
            self._next_sweep_at = timestamp + SWEEP_TIMESTAMPS

    def _arbitrary_key(self, timestamp: int) -> bytes:
        """Return where the first round begins. A round can take days, and a node may always restart before its end."""
        client = key_hash(timestamp.to_bytes(8))
        table = self._tables[client % len(self._tables)]
        return outcome_key(self._storage_id, client, 0, table)

    def _sweep_tables(self, batch: DiskBatch, start: bytes, timestamp: int, rows_max: int) -> bool:
        """Return whether the end of the last table was reached."""
        ranges = (table_range(table, self._storage_id) for table in self._tables)
        return all(
            self._sweep_rows(batch, max(first, start), end, timestamp, rows_max) for first, end in ranges if start < end
        )

    def _sweep_rows(self, batch: DiskBatch, start: bytes, end: bytes, timestamp: int, rows_max: int) -> bool:
        """Sweep one table. Return whether its end was reached; if not, set `_sweep_from`."""
        horizon = timestamp - WINDOW_TIMESTAMPS
        previous = b""
        """The previous row, if it is forgotten and was kept."""

        for count, (key, record) in enumerate(self._engine.scan(start, end)):
            if count == rows_max:
                self._sweep_from = previous if previous and count > 1 else key
                return False

            newest = int.from_bytes(record[_ROW_LATEST_TIMESTAMP], "big")
            if newest >= horizon or key in self._slice_rows or not _is_undamaged(record):
                self._round_bytes += len(key) + len(record)
                previous = b""  # its latest timestamp, at its end, still counts; or it was just written, or is damaged
                continue

            # A client's last row outlives its forgotten answers, until the client itself is forgotten.
            if previous[_KEY_WITHOUT_SEQUENCE] == key[_KEY_WITHOUT_SEQUENCE]:  # the same client
                batch.delete(previous)
            previous = key
            if newest < timestamp - CLIENT_WINDOW_TIMESTAMPS:
                batch.delete(key)
                previous = b""
        return True


def expired(client: int, sequence: int) -> OperationExpired:
    """Return the error for an operation that is older than all answers that are kept."""
    return OperationExpired(
        f"operation {client:x}-{sequence:x} is older than the {OUTCOME_WINDOW_MS // 60_000} minutes for which outcomes "
        "are kept: it may have happened, and was not executed again; read the key, and write with a new operation id "
        "whose number is larger than all before, or with a new client id"
    )


def _fingerprints_of(client: int) -> int:
    return (client + _FINGERPRINTS_OFFSET) % CLIENT_ID_MAX + 1


def _is_undamaged(record: bytes) -> bool:
    try:
        verified_body(record)
    except Corruption:  # reported to the client that needs an answer in it
        return False
    return True


def _row_of(part: Part) -> int:
    return part[0] - part[0] % ROW_SEQUENCES


def _without_withdrawn(parts: list[Part]) -> list[Part]:
    """Return the parts of a row without the writes that a later answer has withdrawn."""
    if all(status == _WRITTEN for _, _, status, _, _ in parts):
        return parts
    last = {
        first + more - back: (0, status, timestamp - back, decided - back)
        for first, more, status, timestamp, decided in parts
        for back in range(more + 1)
    }
    return [(sequence, *answer) for sequence, answer in last.items()]


def _sequence_of(key: bytes) -> int:
    return int.from_bytes(key[_KEY_SEQUENCE], "big")


@lru_cache(maxsize=256)
def _earliest_in(key: bytes, record: bytes) -> int:
    """Return when the first answer in a row was decided. Raises Corruption."""
    return min((decided for *_, decided in _parts_in(key, record)), default=TIMESTAMP_MAX)


def _parts_in(key: bytes, record: bytes) -> list[Part]:
    """Return the content of a row of either table. Raises Corruption."""
    body = verified_body(record, "outcomes")
    start = _sequence_of(key)
    if key[:1] == OUTCOME_RUNS:
        return [
            (last - count + 1, count - 1, _WRITTEN, timestamp, timestamp)
            for last, count, timestamp in _RUN.iter_unpack(body)
        ]
    return [
        (start + offset, more, status, timestamp, decided)
        for offset, more, status, timestamp, decided in _PART.iter_unpack(body)
    ]
