"""The client table: results are found within their window, wherever they are stored, and expire by timestamps alone."""

import pytest

from kvstore.core.errors import Corruption, OperationExpired
from kvstore.core.limits import OUTCOME_WINDOW_MS
from kvstore.core.write_status import Status
from kvstore.data_model.commands import SEQUENCE_MAX
from kvstore.node.storage import client_table
from kvstore.node.storage.amortized import DeferredFree
from kvstore.node.storage.answers import ROW_SEQUENCES, CommandAnswer
from kvstore.node.storage.client_table import WINDOW_TIMESTAMPS, ClientTable
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import OUTCOME, OUTCOME_RUNS, outcome_key, table_range
from kvstore.storage.memory_engine import MemoryEngine

DATA, CLIENT = 3, 77
NOW = 100 * WINDOW_TIMESTAMPS


def give(kept: ClientTable, answers: dict[int, CommandAnswer], client: int = CLIENT) -> None:
    window = kept.window(client)
    for sequence, answer in answers.items():
        window.record_answer(sequence, answer)


def flush(kept: ClientTable, engine: MemoryEngine, slice_answers: int = 1_000) -> None:
    kept.freeze()
    while kept.has_slices:
        batch = DiskBatch()
        kept.flush_slice(batch, slice_answers)
        engine.commit(batch)
    kept.end_flush(DeferredFree())


@pytest.fixture
def engine() -> MemoryEngine:
    return MemoryEngine()


def reopened(engine: MemoryEngine) -> ClientTable:
    return ClientTable(engine, DATA, has_run_table=True)


@pytest.fixture(params=[False, True], ids=["level 1", "level 2"])
def kept(engine: MemoryEngine, request: pytest.FixtureRequest) -> ClientTable:
    return ClientTable(engine, DATA, has_run_table=request.param)


ANSWERS: dict[int, CommandAnswer] = {
    1: (0, NOW),
    2: (1, 0, NOW + 1),
    255: (2, 5, NOW + 2),
    256: (3, 0, NOW + 3),
    9000: (0, NOW + 4),
}


@pytest.mark.parametrize("slice_answers", [1, 2, 1_000])
@pytest.mark.detects("outcomes-on-disk")
def test_answers_are_the_same_in_memory_in_a_flush_and_in_rows(
    kept: ClientTable, engine: MemoryEngine, slice_answers: int
) -> None:
    give(kept, ANSWERS)
    reported = {sequence: kept.find(CLIENT, sequence, NOW + 10) for sequence in ANSWERS}
    assert reported == ANSWERS
    kept.freeze()
    assert {sequence: kept.find(CLIENT, sequence, NOW + 10) for sequence in ANSWERS} == ANSWERS
    while kept.has_slices:
        batch = DiskBatch()
        assert kept.flush_slice(batch, slice_answers) <= slice_answers
        engine.commit(batch)
    kept.end_flush(DeferredFree())
    for reader in (kept, ClientTable(engine, DATA)):
        assert {sequence: reader.find(CLIENT, sequence, NOW + 10) for sequence in ANSWERS} == ANSWERS
        assert reader.window(CLIENT).sequence_max == 9000


def test_a_row_that_was_read_is_read_again_once_it_was_flushed_anew(
    kept: ClientTable, engine: MemoryEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_table, "ROWS_READ_MAX", 2)
    reported: dict[int, CommandAnswer] = {}
    for number in range(6):
        sequence = number % 3 * ROW_SEQUENCES + number
        assert kept.find(CLIENT, sequence, NOW + 10) is None
        reported[sequence] = (0, NOW + number)
        give(kept, {sequence: reported[sequence]})
        flush(kept, engine)
        assert {each: kept.find(CLIENT, each, NOW + 10) for each in reported} == reported


@pytest.mark.parametrize("slice_parts", [1, 2, 1_000])
def test_runs_are_the_same_in_memory_in_a_flush_and_in_rows(
    kept: ClientTable, engine: MemoryEngine, slice_parts: int
) -> None:
    window = kept.window(CLIENT)
    window.written(3, 600, NOW)  # over three rows
    window.written(603, 2, NOW + 600)  # goes on where the last one ended
    window.record_answer(605, (1, 0, NOW + 602))
    window.written(700, 1, NOW + 700)
    reported: dict[int, CommandAnswer | None] = {3 + i: (0, NOW + i) for i in range(602)}
    reported |= {605: (1, 0, NOW + 602), 700: (0, NOW + 700)}
    reported |= dict.fromkeys((0, 1, 2, 606, 699, 701, 100_000))

    def check(reader: ClientTable) -> None:
        assert {sequence: reader.find(CLIENT, sequence, NOW + 1_000) for sequence in reported} == reported
        assert reader.window(CLIENT).sequence_max == 700

    check(kept)
    kept.freeze()
    check(kept)
    while kept.has_slices:
        batch = DiskBatch()
        assert kept.flush_slice(batch, slice_parts) <= slice_parts
        engine.commit(batch)
        check(kept)
    kept.end_flush(DeferredFree())
    check(kept)
    check(reopened(engine))


def test_an_operation_decided_again_after_it_expired_has_its_new_answer(
    kept: ClientTable, engine: MemoryEngine
) -> None:
    kept.window(CLIENT).written(1, 10, NOW)
    late = NOW + 2 * WINDOW_TIMESTAMPS
    kept.window(CLIENT).record_answer(4, (2, 9, late))
    for _ in range(2):
        assert kept.find(CLIENT, 4, late + 1) == (2, 9, late) and kept.find(CLIENT, 5, late + 1) is None
        assert kept.recorded(CLIENT, 5) == (0, NOW + 4)
        flush(kept, engine)
    assert reopened(engine).find(CLIENT, 4, late + 1) == (2, 9, late)


@pytest.fixture
def forgetful(monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients expire together with their answers."""
    monkeypatch.setattr(client_table, "CLIENT_WINDOW_TIMESTAMPS", WINDOW_TIMESTAMPS)


@pytest.mark.usefixtures("forgetful")
def test_a_row_is_as_new_as_its_newest_answer_in_any_order(engine: MemoryEngine) -> None:
    """A single answer before a run, and one after it; all but the newest have expired at the sweep."""
    kept = ClientTable(engine, DATA)
    window = kept.window(CLIENT)
    window.record_answer(1, (1, 0, NOW))
    window.written(2, 50, NOW + 10)
    flush(kept, engine)
    batch = DiskBatch()
    kept.sweep(batch, NOW + 59 + WINDOW_TIMESTAMPS, rows_max=10)
    engine.commit(batch)
    assert kept.find(CLIENT, 51, NOW + 59 + WINDOW_TIMESTAMPS) == (0, NOW + 59)
    batch = DiskBatch()
    ClientTable(engine, DATA).sweep(batch, NOW + 60 + WINDOW_TIMESTAMPS, rows_max=10)
    assert batch.operations == [(outcome_key(DATA, CLIENT, 0), None, None)]


def test_other_clients_and_other_states_have_answers_of_their_own(kept: ClientTable, engine: MemoryEngine) -> None:
    give(kept, {1: (0, NOW)})
    give(kept, {7: (0, NOW + 1)}, client=CLIENT + 1)
    flush(kept, engine)
    assert kept.find(CLIENT + 1, 1, NOW + 10) is None
    assert ClientTable(engine, DATA + 1).find(CLIENT, 1, NOW + 10) is None
    assert ClientTable(engine, DATA).window(CLIENT).sequence_max == 1
    assert ClientTable(engine, DATA).window(CLIENT - 1).sequence_max == 0


def test_an_answer_expires_at_the_same_timestamp_wherever_it_is_stored(kept: ClientTable, engine: MemoryEngine) -> None:
    give(kept, {1: (0, NOW)})
    for _ in range(2):
        assert kept.find(CLIENT, 1, NOW + WINDOW_TIMESTAMPS) == (0, NOW)
        assert kept.find(CLIENT, 1, NOW + WINDOW_TIMESTAMPS + 1) is None
        flush(kept, engine)
    assert WINDOW_TIMESTAMPS == OUTCOME_WINDOW_MS << 16, "the window is in hybrid time"


def test_the_age_of_a_refusal_is_its_own_not_that_of_what_it_found(kept: ClientTable, engine: MemoryEngine) -> None:
    give(kept, {1: (2, 5, NOW)})
    for _ in range(2):
        assert kept.find(CLIENT, 1, NOW + 1) == (2, 5, NOW)
        flush(kept, engine)


def test_an_answer_beyond_the_applied_index_is_ignored(kept: ClientTable) -> None:
    """A crash in a flush leaves answers on disk that the log is about to decide again."""
    give(kept, {1: (0, NOW)})
    assert kept.find(CLIENT, 1, NOW) is None and kept.recorded(CLIENT, 1) == (0, NOW)


def test_a_client_that_returns_after_long_keeps_its_new_answer(kept: ClientTable, engine: MemoryEngine) -> None:
    """Its row is rewritten and swept in the same batch: the new content counts, not the old one."""
    give(kept, {1: (0, NOW)})
    flush(kept, engine)
    late = NOW + 2 * WINDOW_TIMESTAMPS
    give(kept, {2: (0, late)})
    kept.freeze()
    batch = DiskBatch()
    kept.sweep(batch, late + 1, rows_max=100)
    kept.flush_slice(batch, 100)
    engine.commit(batch)
    kept.end_flush(DeferredFree())
    assert ClientTable(engine, DATA).find(CLIENT, 2, late + 1) == (0, late)


@pytest.mark.usefixtures("forgetful")
def test_expired_rows_are_swept_a_few_at_a_time_and_all_in_the_end(kept: ClientTable, engine: MemoryEngine) -> None:
    give(kept, {ROW_SEQUENCES * row: (0, NOW + row) for row in range(1, 21)})
    flush(kept, engine)
    late = NOW + 10 + WINDOW_TIMESTAMPS
    seen = []
    for _ in range(8):
        batch = DiskBatch()
        kept.sweep(batch, late, rows_max=3)
        engine.commit(batch)
        seen.append(sum(1 for _ in engine.scan(*table_range(OUTCOME, DATA))))
    assert seen[0] == 17 and seen[-1] == 11, "ten are younger, or just as old as counts"
    assert kept.find(CLIENT, ROW_SEQUENCES * 10, late) == (0, NOW + 10)


def test_a_node_that_restarts_before_the_end_of_each_round_reaches_all_clients(kept, engine):
    late, old_clients = NOW + 8 * 86_400_000 * 65_536, range(1 << 63, 1 << 64, 1 << 58)
    for client in old_clients:
        give(kept, {1: (0, NOW)}, client=client)
    for client in range(1, 1 << 63, 1 << 58):
        give(kept, {1: (0, late)}, client=client)
    flush(kept, engine)
    for start in range(300):
        ClientTable(engine, DATA).sweep(batch := DiskBatch(), late + (start * 1_234 << 16), rows_max=8)
        engine.commit(batch)
    assert sum(1 for _ in engine.scan(*table_range(OUTCOME, DATA))) == 32


@pytest.mark.parametrize("rows_max", [2, 3, 100])
def test_the_last_expired_row_bounds_the_age_of_an_operation(
    kept: ClientTable, engine: MemoryEngine, rows_max: int
) -> None:
    """It stays for a week. Earlier rows of the client are removed, and those of other clients are not."""
    give(kept, {ROW_SEQUENCES * row: (0, NOW + row) for row in range(1, 8)})
    give(kept, {5: (0, NOW)}, client=CLIENT + 1)
    flush(kept, engine)
    late = NOW + 5 + WINDOW_TIMESTAMPS

    def swept(timestamp: int) -> list[tuple[int, int]]:
        for _ in range(20):
            batch = DiskBatch()
            kept.sweep(batch, timestamp, rows_max)
            engine.commit(batch)
        keys = [key for key, _ in engine.scan(*table_range(OUTCOME, DATA))]
        return [(int.from_bytes(key[-16:-8], "big"), int.from_bytes(key[-8:], "big") // ROW_SEQUENCES) for key in keys]

    assert swept(late) == [(CLIENT, 4), (CLIENT, 5), (CLIENT, 6), (CLIENT, 7), (CLIENT + 1, 0)]
    kept.check_age(CLIENT, 4 * ROW_SEQUENCES + 1, NOW + 5)
    kept.check_age(CLIENT + 1, 6, NOW + 5)
    for client, sequence in ((CLIENT, 4 * ROW_SEQUENCES), (CLIENT, 1), (CLIENT + 1, 5), (CLIENT + 1, 1)):
        with pytest.raises(OperationExpired):
            kept.check_age(client, sequence, NOW + 5)
    assert not swept(NOW + 8 + client_table.CLIENT_WINDOW_TIMESTAMPS)


@pytest.mark.usefixtures("forgetful")
def test_rounds_of_the_sweep_have_a_minimum_interval(kept: ClientTable, engine: MemoryEngine) -> None:
    """So soon after a round, too little has expired for another one."""
    kept.sweep(DiskBatch(), NOW, rows_max=3)
    give(kept, {1: (0, NOW - WINDOW_TIMESTAMPS)})
    flush(kept, engine)
    for timestamp, expected in ((NOW + client_table.SWEEP_TIMESTAMPS - 1, 0), (NOW + client_table.SWEEP_TIMESTAMPS, 1)):
        batch = DiskBatch()
        kept.sweep(batch, timestamp, rows_max=3)
        assert len(batch.operations) == expected


def test_the_cache_of_clients_is_bounded_and_no_client_is_mistaken_for_new(
    kept: ClientTable, engine: MemoryEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_table, "WINDOWS_MAX", 5)
    for client in range(1, 11):
        give(kept, {client: (0, NOW + client)}, client=client)
    kept.freeze()
    for client in range(1, 11):  # the flush has not reached the disk
        assert kept.window(client).sequence_max == client
    batch = DiskBatch()
    kept.flush_slice(batch, 1_000)
    engine.commit(batch)
    kept.end_flush(DeferredFree())
    assert all(ClientTable(engine, DATA).window(client).sequence_max == client for client in range(1, 11))


def test_level_1_writes_no_rows_that_older_versions_cannot_read(engine: MemoryEngine) -> None:
    kept = ClientTable(engine, DATA)
    kept.window(CLIENT).written(1, 10, NOW)
    flush(kept, engine)
    assert not list(engine.scan(*table_range(OUTCOME_RUNS, DATA)))


@pytest.mark.parametrize("slice_parts", [7, 1_000])
def test_scattered_operations_share_rows(engine: MemoryEngine, slice_parts: int) -> None:
    kept, sequences = reopened(engine), [*range(100, 20_000, 100), SEQUENCE_MAX]
    timestamps = range(NOW, NOW + len(sequences))
    kept.add_written([CLIENT] * len(sequences), sequences, timestamps)
    flush(kept, engine, slice_parts)
    assert len(list(engine.scan(b"a", b"z"))) == -(-len(sequences) // min(slice_parts, client_table.ROW_RUNS_MAX))
    fresh = reopened(engine)
    assert [fresh.recorded(CLIENT, sequence) for sequence in sequences] == [(0, timestamp) for timestamp in timestamps]
    assert not any(fresh.recorded(CLIENT, sequence - 1) for sequence in sequences)
    assert fresh.window(CLIENT).sequence_max == SEQUENCE_MAX


def test_the_last_expired_row_of_runs_bounds_the_age_of_an_operation(engine: MemoryEngine) -> None:
    kept = reopened(engine)
    for row in range(1, 6):
        kept.window(CLIENT).written(1_000 * row, 2, NOW + 10 * row)
        give(kept, {1_000 * row - 500: (1, 0, NOW + 10 * row - 5)})
        flush(kept, engine)
    for _ in range(20):
        batch = DiskBatch()
        kept.sweep(batch, NOW + 32 + WINDOW_TIMESTAMPS, 2)
        engine.commit(batch)
    rows = engine.scan(*table_range(OUTCOME_RUNS, DATA))
    assert [int.from_bytes(key[-8:], "big") for key, _ in rows] == [3_001, 4_001, 5_001]
    kept.check_age(CLIENT, 3_002, NOW + 32)
    for sequence in (1_000, 3_001):
        with pytest.raises(OperationExpired):
            kept.check_age(CLIENT, sequence, NOW + 32)


def test_a_damaged_row_of_runs_is_reported(engine: MemoryEngine) -> None:
    batch = DiskBatch()
    batch.put(outcome_key(DATA, CLIENT, 9_000, OUTCOME_RUNS), b"damaged")
    engine.commit(batch)
    with pytest.raises(Corruption, match="outcomes"):
        reopened(engine).find(CLIENT, 1, NOW + 1)
    with pytest.raises(Corruption, match="outcomes"):
        reopened(engine).window(CLIENT)
    assert ClientTable(engine, DATA, alone=True, has_run_table=True).window(CLIENT).sequence_max == 9_000


def test_a_damaged_row_is_never_taken_for_an_unknown_operation(kept: ClientTable, engine: MemoryEngine) -> None:
    """The write would happen twice."""
    give(kept, {1: (0, NOW)})
    flush(kept, engine)
    batch = DiskBatch()
    batch.put(outcome_key(DATA, CLIENT, 0), b"damaged")
    engine.commit(batch)
    fresh = ClientTable(engine, DATA)
    with pytest.raises(Corruption, match="outcomes"):
        fresh.find(CLIENT, 1, NOW + 1)
    with pytest.raises(Corruption, match="outcomes"):
        fresh.window(CLIENT)


@pytest.mark.parametrize("limit", [1, 1_000])
def test_copies_get_the_writes_in_rows_and_in_memory_except_withdrawn_ones(engine: MemoryEngine, limit: int) -> None:
    kept = ClientTable(engine, DATA)
    kept.window(CLIENT).written(1, 300, NOW)
    flush(kept, engine)
    kept.window(CLIENT).written(301, 300, NOW + 300)
    kept.freeze()
    give(kept, {5: (Status.NOT_EXECUTED, 0, NOW + 600), 400: (Status.NOT_EXECUTED, 0, NOW + 600)})
    kept.window(CLIENT - 1).written(1, 1, NOW + 601)

    copied, start = [], b""
    while start or not copied:
        runs, start = kept.written_runs(start, 0, 2 * NOW, limit)
        copied += [(client, first + nth, stamp + nth) for client, first, count, stamp in runs for nth in range(count)]

    written = [(CLIENT, nth, NOW + nth - 1) for nth in range(1, 601) if nth not in (5, 400)]
    assert sorted(copied) == [(CLIENT - 1, 1, NOW + 601), *written]
