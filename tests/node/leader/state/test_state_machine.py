"""A partition's state against a naive model: any entries, flushes in slices, crashes between them, two replicas."""

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from kvstore.clocks.hybrid_clock import COUNTER_BITS
from kvstore.core.errors import HistoryGone
from kvstore.core.ids import CLIENT_ID_MAX, Index, Term
from kvstore.crdt import updates
from kvstore.crdt.updates import Type, Update, Verb
from kvstore.data_model.commands import Command, CommandBatch, Condition, EntryPayload, Kind, PutBatch, batch_of, encode
from kvstore.data_model.log_entries import Entry, LogPosition
from kvstore.node.leader.rows import flush, gaps, mvcc_store
from kvstore.node.leader.rows.expiry import NEVER
from kvstore.node.leader.rows.history import HistoryLimits
from kvstore.node.leader.rows.mvcc_store import Row
from kvstore.node.storage import client_table
from kvstore.node.storage.client_table import WINDOW_TIMESTAMPS
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import EXPIRY, HISTORY, VALUE, expiry_key, table_range
from tests.support.node.crashing_state import DATA, Replica
from tests.support.node.partition_model import PartitionModel, whole

KEYS = [b"a", b"a\0", b"ab", b"b", b"c"]
CLIENTS = [1, 2, CLIENT_ID_MAX]
SECOND = 1000 << COUNTER_BITS


RandomLog = tuple[Kind, bytes, bytes, Condition, str, int]
COMMANDS = st.tuples(
    st.sampled_from([Kind.PUT, Kind.DELETE, Kind.UPDATE]), st.sampled_from(KEYS), st.binary(max_size=2),
    st.sampled_from(Condition),
    st.sampled_from(["current", "other"]), st.sampled_from([0, 0, 0, 1, 900, 5_000, 10**9]),
)  # fmt: skip
PUTS = st.lists(st.tuples(st.sampled_from(KEYS), st.binary(max_size=2)), min_size=1, max_size=6)
DRAWN_BATCHES = st.tuples(st.booleans(), st.lists(COMMANDS, max_size=4))


UPDATES = [
    updates.encode(Update(Type.COUNTER, Verb.ADD, (1,))),
    updates.encode(Update(Type.SET, Verb.ADD, ("a",))),
    updates.encode(Update(Type.SET, Verb.REMOVE, ("a",))),
]


def has_updates(commands: list[Command]) -> bool:
    """An atomic batch has none."""
    return any(command.kind == Kind.UPDATE for command in commands)


class PartitionMachine(RuleBasedStateMachine):
    """Both replicas apply the same entries; each flushes and crashes at random."""

    def __init__(self) -> None:
        super().__init__()
        self.patch = pytest.MonkeyPatch()

    @initialize(history=st.sampled_from([(1, 0), (10, 0), (2, 1), (3, 100_000), (255, 600)]), windows=st.integers(0, 3),
                slack=st.sampled_from([1, 2]))  # fmt: skip
    def begin(self, history: tuple[int, int], windows: int, slack: int) -> None:
        self.history, self.purged = history, False
        self.patch.setattr(client_table, "WINDOWS_MAX", windows)  # so few clients are remembered between flushes
        self.patch.setattr(mvcc_store, "SORTED_RUN_WRITES", 2 + windows)
        self.patch.setattr(flush, "SLACK", slack)
        self.patch.setattr("kvstore.node.leader.rows.mvcc_store.LARGE_VALUE_BYTES", 0)
        self.patch.setattr(flush, "SUPERSEDED_ROWS_AT_ONCE", slack)
        self.patch.setattr(flush, "SUPERSEDED_BYTES_MAX", 1 + 20 * windows)
        self.patch.setattr(flush, "NEW_KEYS_MIN", 1 + windows)
        self.patch.setattr(gaps, "GAP_KEYS_MIN", slack)
        self.model = PartitionModel()
        self.replicas = [Replica(history), Replica(history, level=1)]
        self.log: list[Entry] = []
        self.results_so_far: list[list[list[tuple[int, int, int]]]] = []
        self.batches: list[bytes] = []
        self.sequences = dict.fromkeys(CLIENTS, 0)
        self.next_timestamp = 20 * WINDOW_TIMESTAMPS
        self.moments: list[tuple[int, dict[bytes, Row | None]]] = []
        """What a reader would have found after each entry, and the timestamp of that."""

    # ── entries ──

    def _append(self, batches: list[bytes], commands: int) -> None:
        index = Index(len(self.log) + 1)
        entry = Entry(Term(1), index, encode(EntryPayload(self.next_timestamp, batches)) if batches else b"")
        self.next_timestamp += commands + 1
        self.log.append(entry)
        self.results_so_far.append(self.model.apply(entry) if batches else [])
        self.moments.append((max(1, self.model.timestamp), {key: self.model.read(key) for key in KEYS}))
        for replica in self.replicas:
            self._catch_up(replica)

    def _catch_up(self, replica: Replica) -> None:
        """Apply what the log has; the answers are those that were given the first time."""
        for entry in self.log[replica.state.applied.index :]:
            answers = replica.apply(entry)
            assert [[whole(one) for one in batch] for batch in answers] == self.results_so_far[entry.index - 1]

    def _command(self, client: int, drawn: RandomLog, skip: int) -> Command:
        kind, key, value, condition, which, ttl_ms = drawn
        current = self.model.read(key)
        timestamp = current[0] if current is not None and which == "current" else self.next_timestamp - 5
        self.sequences[client] += 1 + skip
        if kind == Kind.UPDATE:
            value = UPDATES[len(value)]
        ttl_ms = ttl_ms if kind == Kind.PUT else 0
        return Command(self.sequences[client], kind.value, key, value, condition.value, timestamp, ttl_ms=ttl_ms)

    @rule(client=st.sampled_from(CLIENTS), entries=st.lists(DRAWN_BATCHES, min_size=1, max_size=3),
          skip=st.sampled_from([0, 0, 0, 200]))  # fmt: skip
    def write(self, client: int, entries: list[tuple[bool, list[RandomLog]]], skip: int) -> None:
        """Commands of one client, perhaps with holes in its operation numbers; no commands are a new leader's entry."""
        for atomic, drawn in entries:
            commands = [self._command(client, one, skip) for one in drawn]
            atomic = atomic and not has_updates(commands)
            batches = [encode(batch_of(client, 0, commands, atomic=atomic))] if commands else []
            self.batches += batches
            self._append(batches, len(commands))

    @rule(client=st.sampled_from(CLIENTS), entries=st.lists(PUTS, min_size=1, max_size=3),
          skip=st.sampled_from([0, 0, 300]))  # fmt: skip
    def put(self, client: int, entries: list[list[tuple[bytes, bytes]]], skip: int) -> None:
        """Unconditional puts under consecutive numbers, which go by columns."""
        for rows in entries:
            first = self.sequences[client] + 1 + skip
            self.sequences[client] = first + len(rows) - 1
            data = encode(PutBatch(client, 0, first, [key for key, _ in rows], [value for _, value in rows]))
            self.batches.append(data)
            self._append([data], len(rows))

    @rule(client=st.sampled_from(CLIENTS), drawn=COMMANDS, back=st.integers(0, 3), atomic=st.booleans())
    def reuse_operation_numbers(self, client: int, drawn: RandomLog, back: int, atomic: bool) -> None:
        """A client that breaks the rules: another command under a number it used, beside one it did not."""
        used = max(0, self.sequences[client] - back)
        commands = [self._command(client, drawn, 0), self._command(client, drawn, 0)]
        value = commands[0].value if has_updates(commands) else b"reused"
        reused = Command(used, commands[0].kind, commands[0].key, value, 0, 0)
        atomic = atomic and not has_updates(commands)
        self._append([encode(CommandBatch(client, 0, atomic, [reused, commands[1]]))], 2)

    @precondition(lambda self: self.batches)
    @rule(places=st.lists(st.integers(0, 5), min_size=1, max_size=3))
    def retry(self, places: list[int]) -> None:
        batches = [self.batches[-1 - place % len(self.batches)] for place in places]
        self._append(batches, 6 * len(batches))

    @rule(jump=st.sampled_from([SECOND, 10 * SECOND, WINDOW_TIMESTAMPS // 3, 2 * WINDOW_TIMESTAMPS]))
    def let_time_pass(self, jump: int) -> None:
        self.next_timestamp += jump

    # ── disks ──

    @rule(which=st.integers(0, 1), steps=st.integers(1, 12), rows_max=st.integers(1, 4), slice_steps=st.integers(1, 4))
    def continue_flush(self, which: int, steps: int, rows_max: int, slice_steps: int) -> None:
        for _ in range(steps):
            self.replicas[which].continue_flush(rows_max, slice_steps)

    @rule(which=st.integers(0, 1), everything=st.sampled_from([False] * 9 + [True]))
    def collect(self, which: int, everything: bool) -> None:
        """As a node does between flushes; `everything` when its disk is full."""
        replica = self.replicas[which]
        if not replica.machine.is_flushing:
            batch = DiskBatch()
            replica.state.reclaimer.collect(batch, everything=everything)
            replica.state.reclaimer.remove_expired(batch, everything=everything)
            replica.engine.commit(batch)
            self.purged = self.purged or everything

    @rule(which=st.integers(0, 1), steps=st.integers(0, 20), rows_max=st.integers(1, 3), slice_steps=st.integers(1, 3),
          survives=st.booleans())  # fmt: skip
    def crash(self, which: int, steps: int, rows_max: int, slice_steps: int, survives: bool) -> None:
        """Anywhere in a flush; what was handed to the disk last may be lost."""
        self.continue_flush(which, steps, rows_max, slice_steps)
        self.replicas[which].crash(survives=survives)
        self._catch_up(self.replicas[which])

    @rule(which=st.integers(0, 1), before=st.integers(0, 20), applied=st.integers(1, 4), steps=st.integers(0, 20))
    def crash_again_before_it_has_caught_up(self, which: int, before: int, applied: int, steps: int) -> None:
        replica = self.replicas[which]
        self.continue_flush(which, before, 1, 1)
        replica.crash(survives=True)
        for entry in self.log[replica.state.applied.index :][:applied]:
            replica.apply(entry)
        self.continue_flush(which, steps, 1, 1)
        replica.crash(survives=True)
        self._catch_up(replica)

    # ── what must hold ──

    @invariant()
    def every_key_reads_as_in_the_model(self) -> None:
        for replica in self.replicas:
            assert replica.state.applied == LogPosition(Term(1 if self.log else 0), Index(len(self.log)))
            for key in KEYS:
                assert replica.state.rows.read(key) == self.model.read(key)

    @rule(start=st.sampled_from([b"", *KEYS]), end=st.sampled_from([b"", *KEYS]), limit=st.integers(0, 3),
          bytes_max=st.sampled_from([1, 40, 1000]), keys_only=st.booleans())  # fmt: skip
    def pages_are_as_in_the_model(self, start: bytes, end: bytes, limit: int, bytes_max: int, keys_only: bool) -> None:
        rows = [
            (key, timestamp, b"" if keys_only else value, *more)
            for key, timestamp, value, *more in self.model.rows(start, end)
        ]
        for replica in self.replicas:
            page, upto = replica.state.rows.page(start, end, limit, bytes_max, keys_only)
            assert page == rows[: len(page)] and bool(upto) is (len(page) < len(rows))
            assert not limit or len(page) <= limit
            size = sum(16 + len(key) + len(value) for key, _, value, *_ in page)
            assert len(page) == len(rows) or len(page) == limit or size >= bytes_max

    @rule(back=st.integers(0, 12), end=st.sampled_from([b"", *KEYS]))
    def the_past_is_as_it_was_or_gone(self, back: int, end: bytes) -> None:
        as_of, then = self.moments[-1 - back] if back < len(self.moments) else (1, dict.fromkeys(KEYS))
        for replica in self.replicas:
            for key, row in then.items():
                try:
                    assert replica.state.rows.read_at(key, as_of) == row
                except HistoryGone:
                    assert self._may_be_gone(replica, key, as_of)
            rows = [(key, *row) for key, row in then.items() if row is not None and (not end or key < end)]
            try:
                assert replica.state.rows.page(b"", end, 0, 1000, False, as_of) == (rows, b"")
            except HistoryGone:
                assert any(self._may_be_gone(replica, key, as_of) for key in KEYS)

    def _may_be_gone(self, replica: Replica, key: bytes, as_of: int) -> bool:
        history = HistoryLimits(*self.history)
        newer = sum(timestamp > as_of for timestamp, _, _ in self.model.versions.get(key, []))
        is_late = as_of < history.horizon(replica.state.timestamp)
        return self.purged or not history.is_kept or is_late or newer >= history.versions

    @invariant()
    def outcomes_are_known_as_long_as_they_count(self) -> None:
        for replica in self.replicas:
            for client, sequence in self.model.outcomes:
                reported = replica.state.outcome(client, sequence)
                expected = self.model.outcome(client, sequence, self.model.timestamp)
                assert (whole(reported) if reported is not None else None) == expected

    @invariant()
    def the_next_expiry_is_known(self) -> None:
        """Never later than it is; earlier only because of what was overwritten in memory."""
        there = [row[3] for row in self.model.rows(b"", b"") if len(row) > 3]
        for replica in self.replicas:
            assert replica.state.rows.next_expiry() <= min(there, default=NEVER)
            if replica.state.applied == replica.machine.flushed:
                assert replica.state.rows.next_expiry() == min(there, default=NEVER)

    @invariant()
    def the_past_is_kept_by_count_and_time(self) -> None:
        count, seconds = self.history
        for replica in self.replicas:
            horizon = HistoryLimits(count, seconds).horizon(replica.state.timestamp)
            for key in KEYS:
                reported = replica.state.rows.versions_of(key)
                ever = self.model.versions.get(key, [])
                assert len(reported) <= max(1, count)
                assert reported == ever[: len(reported)], "versions that never were, or not in their order"
                for older, version in enumerate(reported, 1):
                    rest = list(replica.state.rows.iter_versions(key, before=version[0]))
                    assert rest[: len(reported) - older] == reported[older:], (
                        "the past goes on elsewhere than it stopped"
                    )
                if not self.purged:
                    must = self.model.kept(key, count if seconds else 1, horizon)
                    while must and must[-1][1] is None:
                        must.pop()  # a deletion that ends the past says as much as no row
                    assert reported[: len(must)] == must

    def teardown(self) -> None:
        """After any flushes and crashes, nothing is left of keys that were deleted and whose history has expired."""
        try:
            if hasattr(self, "model"):
                self._end()
        finally:
            self.patch.undo()

    def _end(self) -> None:
        self.next_timestamp += (self.history[1] + 1) * SECOND + 2 * WINDOW_TIMESTAMPS
        self.sequences[1] += 1
        last = Command(self.sequences[1], Kind.PUT.value, b"last", b"v")
        self._append([encode(batch_of(1, 0, [last]))], 1)
        for replica in self.replicas:
            replica.flush()
            for _ in range(3):
                batch = DiskBatch()
                replica.state.reclaimer.collect(batch)
                replica.state.reclaimer.remove_expired(batch)
                replica.engine.commit(batch)
            rows = {table: [key for key, _ in replica.engine.scan(*table_range(table, DATA))] for table in TABLES}
            assert len(rows[VALUE]) == len(self.model.rows(b"", b"")), "a tombstone stayed"
            assert rows[HISTORY] == [], "a version stayed beyond its time"
            expiring = [expiry_key(DATA, row[3], row[0]) for row in self.model.rows(b"", b"") if len(row) > 3]
            assert rows[EXPIRY] == sorted(expiring), "the index is not exact"


def written(replica: Replica, first: int, keys: list[bytes]) -> int:
    """One entry with these writes, applied and flushed; the next operation number."""
    commands = [Command(first + i, Kind.PUT.value, key, b"%d" % (first + i)) for i, key in enumerate(keys)]
    payload = encode(EntryPayload((1 << 40) + first, [encode(batch_of(1, 0, commands))]))
    replica.apply(Entry(Term(1), Index(replica.state.applied.index + 1), payload))
    replica.flush(rows_max=50)
    return first + len(keys)


def history_rows(replica: Replica) -> int:
    return len(list(replica.engine.scan(*table_range(HISTORY, DATA))))


@pytest.mark.parametrize("versions", [2, 5, 16])
def test_a_hot_key_leaves_no_more_on_disk_than_its_versions(versions: int) -> None:
    """Also long before their time has come."""
    replica, sequence = Replica((versions, 10**6)), 1
    for _ in range(5):
        sequence = written(replica, sequence, [b"hot", b"warm"] * 300)
        assert history_rows(replica) == 2 * (versions - 1)
    for key, last in ((b"hot", sequence - 2), (b"warm", sequence - 1)):
        reported = replica.state.rows.versions_of(key)
        assert [value for _, value, _ in reported] == [b"%d" % (last - 2 * i) for i in range(versions)]


@pytest.mark.parametrize("versions", [2, 5, 16])
@pytest.mark.parametrize("at_once", [1, 3])
@pytest.mark.parametrize("is_large", [False, True])
def test_a_key_that_is_written_repeatedly_keeps_a_bounded_history_on_disk(versions, at_once, is_large, monkeypatch):
    if is_large:
        monkeypatch.setattr(flush, "LARGE_VALUE_BYTES", 1)
    replica, sequence, most = Replica((versions, 10**6)), 1, 0
    for _ in range(200):
        sequence = written(replica, sequence, [b"slow"] * at_once)
        most = max(most, history_rows(replica))
        reported = replica.state.rows.versions_of(b"slow")
        assert [value for _, value, _ in reported] == [
            b"%d" % (sequence - 1 - i) for i in range(min(versions, sequence - 1))
        ]
    assert most <= (1.25 if is_large else flush.SLACK) * versions + at_once


def test_a_very_high_version_limit_leaves_only_the_time_limit() -> None:
    replica, sequence = Replica((flush.COUNTED_VERSIONS_MAX + 1, 10**6)), 1
    for _ in range(100):
        sequence = written(replica, sequence, [b"key"])
    assert history_rows(replica) == 99 and len(replica.state.rows.versions_of(b"key")) == 100


@pytest.mark.parametrize("row", [b"", b"damaged", bytes(40)])
def test_a_damaged_old_version_does_not_stop_the_removal_of_others(row: bytes) -> None:
    """It is found during the search for excess versions, and left for its reader."""
    replica, sequence = Replica((2, 10**6)), 1
    for _ in range(5):
        sequence = written(replica, sequence, [b"key"])
    batch = DiskBatch()
    batch.put([key for key, _ in replica.engine.scan(*table_range(HISTORY, DATA))][2], row)
    replica.engine.commit(batch)
    for _ in range(50):
        sequence = written(replica, sequence, [b"key"])
        assert replica.state.rows.read(b"key") == ((1 << 40) + sequence - 1, b"%d" % (sequence - 1))


def test_a_clock_jump_during_a_flush_removes_no_answers_that_are_needed_to_redo_it() -> None:
    """Old answers are swept while others are flushed. A machine that slept makes those of the flush look old, too."""
    replica, log = Replica((1, 0)), []
    for index, first in ((1, 20 * WINDOW_TIMESTAMPS), (2, 22 * WINDOW_TIMESTAMPS)):
        commands = [Command(100 * index + i, Kind.PUT.value, b"%d" % i, b"%d" % index) for i in range(10)]
        payload = encode(EntryPayload(first, [encode(CommandBatch(index, 0, False, commands))]))
        log.append(Entry(Term(1), Index(index), payload))
        replica.apply(log[-1])
    replica.machine.begin_flush()
    while replica.machine.flush_end != replica.machine.flushed and len(list(replica.engine.scan(b"v", b"w"))) < 5:
        replica.continue_flush(1)
    replica.crash(survives=True)
    assert replica.state.applied.index == 0 and not replica.state.rows.is_consistent
    for entry in log:
        answers = replica.apply(entry)
        assert [answer[0] for answer in answers[0]] == [0] * 10
    assert all(replica.state.rows.read(b"%d" % i) == (22 * WINDOW_TIMESTAMPS + i, b"2") for i in range(10))


@pytest.mark.parametrize("crash_after", [None, 12, 24, 36, 48])
@pytest.mark.parametrize("old_key", [b"a", b"d", b"z"])
def test_a_flush_begins_with_new_keys_and_keeps_the_history_of_an_old_one(
    monkeypatch: pytest.MonkeyPatch, old_key: bytes, crash_after: int | None
) -> None:
    monkeypatch.setattr(flush, "NEW_KEYS_MIN", 2)
    replica, keys, log = Replica((16, 600)), [b"e", b"a", b"f", b"d", b"c", b"b"], []
    for index, written_keys in ((1, [old_key]), (2, keys)):
        batch = PutBatch(7, 0, 100 * index, written_keys, [b"%d" % index] * len(written_keys))
        log.append(Entry(Term(1), Index(index), encode(EntryPayload(index * SECOND, [encode(batch)]))))
    replica.apply(log[0])
    replica.flush()
    replica.apply(log[1])
    if crash_after is not None:
        for _ in range(crash_after):
            replica.continue_flush(1)
        replica.crash(survives=True)
        for entry in log[replica.state.applied.index :]:
            replica.apply(entry)
    replica.flush(1)
    assert len(list(replica.engine.scan(*table_range(HISTORY, DATA)))) == (old_key in keys)
    for key in keys:
        assert [value for _, value, _ in replica.state.rows.versions_of(key)] == [b"2", b"1"][: 1 + (key == old_key)]


TABLES = (VALUE, HISTORY, EXPIRY)

TestPartition = PartitionMachine.TestCase
TestPartition.settings = settings(max_examples=60, stateful_step_count=40)


def test_a_short_page_does_not_examine_every_write_in_memory() -> None:
    class Bound(bytes):
        comparisons = 0

        def __gt__(self, other):
            Bound.comparisons += 1
            return bytes(self) > other

        def __le__(self, other):
            return not self > other

    replica = Replica((1, 0))
    keys = [b"%04d" % (i * 7 % 5_000) for i in range(5_000)]
    for index in (1, 2):
        if index == 2:
            replica.machine.begin_flush()
        batch = PutBatch(1, 0, index * len(keys), keys, [b"%d" % index] * len(keys))
        replica.apply(Entry(Term(1), Index(index), encode(EntryPayload(index << 40, [encode(batch)]))))
    rows, more = replica.state.rows.page(Bound(b"2500"), b"", 2, 1 << 20, keys_only=False)
    assert ([(key, value) for key, _, value in rows], more) == ([(b"2500", b"2"), (b"2501", b"2")], b"2501\0")
    assert 0 < Bound.comparisons < 100


@pytest.mark.detects("expired-rows-wait")
def test_an_expired_row_stays_for_entries_that_a_restart_applies_again() -> None:
    def entry(index, seconds, *commands):
        batches = [encode(batch_of(1, 0, list(commands)))] if commands else []
        return Entry(Term(1), Index(index), encode(EntryPayload((1 << 40) + seconds * SECOND, batches)))

    replica = Replica((1, 0))
    replica.apply(entry(1, 0, Command(1, Kind.PUT, b"k", b"first", ttl_ms=2_000)))
    replica.flush()
    later = [entry(2, 1, Command(2, Kind.PUT, b"k", b"second", Condition.ABSENT)), entry(3, 10)]
    answers = [replica.apply(each) for each in later]
    replica.machine.reclaim(rows := DiskBatch(), everything=False)
    replica.engine.commit(rows)
    replica.crash(survives=True)
    assert [replica.apply(each) for each in later] == answers
    assert replica.state.rows.read(b"k") is None
