"""The disk writer with a journal: the routing of batches, refusals, and a failing disk."""

import asyncio
from collections.abc import AsyncIterator
from errno import EIO
from pathlib import Path
from random import Random
from typing import Any

import pytest

from kvstore.core.errors import KeyTooLarge, OutcomeUnknown, StorageFull, Unavailable
from kvstore.core.ids import Index, ReplicaSetId
from kvstore.server.storage.journal import Journal
from kvstore.server.storage.write_jobs import Job, route
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import (
    HARD_STATE,
    JOURNAL_POSITION,
    LOG,
    log_key,
    log_range,
    meta_key,
    replica_metadata_key,
    value_prefix,
)
from kvstore.storage.lmdb_engine import LmdbEngine, WriteTransaction
from kvstore.storage.memory_engine import MemoryEngine
from tests.support.server.disk_writer_fixture import (
    KIB,
    MIB,
    WriterHarness,
    batch_of,
    copied,
    entry,
    harness_on,
    journal_of,
    put,
    rows_after_a_crash,
    rows_in,
)
from tests.support.server.real_nodes import until

ROOT = Path(__file__).parents[3]
G = ReplicaSetId(1)
Rows = dict[bytes, bytes]


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncIterator[WriterHarness]:
    async with harness_on(tmp_path, journal_bytes=64 * KIB) as made:
        yield made


# ── which way ────────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_log_entries_wait_for_the_journal_alone(harness: WriterHarness, tmp_path: Path) -> None:
    for index in range(1, 4):
        harness.writer.submit(entry(index), index)
    done = await harness.completed(3)
    assert [each.error for each in done] == [None] * 3 and done[0].duration_s > 0
    assert rows_in(harness.engine) == {}
    assert harness.engine.deferred_bytes == journal_of(harness).pending.size_bytes == 3 * (13 + 5)
    assert list(rows_after_a_crash(copied(tmp_path, tmp_path / "copy"))) == [log_key(G, Index(i)) for i in (1, 2, 3)]


async def test_rows_of_a_state_go_to_the_data_file_without_a_journal_record(harness: WriterHarness) -> None:
    """An empty record would be a second wait for the disk, and fill the journal with nothing to hand over."""
    harness.writer.submit(put(meta_key(1), urgent=True), 1)
    await harness.completed(1)
    assert rows_in(harness.engine) == {meta_key(1): b"v"}
    assert journal_of(harness).used_bytes == 0


async def test_entries_beside_other_writes_go_to_the_data_file_with_them(harness: WriterHarness) -> None:
    batch = entry(1)
    batch.extend(put(meta_key(1), urgent=True))
    harness.writer.submit(batch, 1)
    await harness.completed(1)
    assert rows_in(harness.engine) == {log_key(G, Index(1)): b"entry", meta_key(1): b"v"}
    assert not journal_of(harness).pending


async def test_everything_else_takes_the_journals_rows_along(harness: WriterHarness) -> None:
    harness.writer.submit(entry(1), 1)
    harness.writer.submit(entry(2), 2)
    await harness.completed(2)
    compaction = batch_of(
        (log_range(G)[0], None, log_key(G, Index(2))), (replica_metadata_key(G), b"cut at 1", None), urgent=True
    )
    harness.writer.submit(compaction, 3)
    await harness.completed(3)
    assert rows_in(harness.engine) == {log_key(G, Index(2)): b"entry", replica_metadata_key(G): b"cut at 1"}
    assert harness.engine.deferred_bytes == journal_of(harness).used_bytes == 0 and not journal_of(harness).pending


async def test_a_full_journal_begins_a_new_round(tmp_path: Path) -> None:
    async with harness_on(tmp_path, journal_bytes=4 * KIB) as harness:
        used = []
        for index in range(1, 400):
            harness.writer.submit(entry(index), index)
            await harness.completed(index)
            used.append(journal_of(harness).used_bytes)
        rounds = used.count(0)
        assert 2 <= rounds <= 8 and max(used) <= 4 * KIB
        crashed = rows_after_a_crash(copied(tmp_path, tmp_path / "copy"), 4 * KIB)
    assert crashed == rows_after_a_crash(tmp_path, 4 * KIB)
    assert list(crashed) == [log_key(G, Index(index)) for index in range(1, 400)]


async def test_a_batch_larger_than_the_journal_goes_to_the_data_file(tmp_path: Path) -> None:
    async with harness_on(tmp_path, journal_bytes=4 * KIB) as harness:
        harness.writer.submit(entry(1), 1)
        harness.writer.submit(entry(2, b"v" * 5 * KIB), 2)
        await harness.completed(2)
        assert len(rows_in(harness.engine)) == 2


async def test_a_batch_that_may_not_fit_into_the_data_file_is_not_acknowledged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """A node that was full would find at its start that it cannot take over what its journal holds."""
    async with harness_on(tmp_path, MIB, reserve_bytes=MIB, journal_bytes=16 * MIB) as harness:
        index = 0
        while not is_waiting(caplog):
            index += 1
            harness.writer.submit(entry(index, b"v" * 16 * KIB), index)
            await until(
                lambda index=index: index in harness.errors or is_waiting(caplog), "it does not say that it waits"
            )
        assert set(harness.errors.values()) == {None} and index > 50
        copied(tmp_path, tmp_path / "copy")
    assert len(rows_after_a_crash(tmp_path)) == index - 1
    engine = LmdbEngine.open(tmp_path / "copy" / "data", map_bytes_max=MIB, reserve_bytes=MIB)
    journal = Journal.open(tmp_path / "copy" / "data" / "journal", engine, 16 * MIB)
    assert journal is not None and len(rows_in(engine)) == index - 1
    journal.close()
    engine.close()


async def test_what_was_accepted_waits_for_room_and_what_follows_waits_with_it(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The state in memory has it already: neither may it be refused, nor may a later entry get to disk before it."""
    async with harness_on(tmp_path, MIB, reserve_bytes=0) as harness:
        harness.writer.submit(entry(1, b"v" * 2 * MIB), 1)
        harness.writer.submit(entry(2), 2)
        await until(lambda: is_waiting(caplog), "it does not say that it waits")
        assert harness.errors == {}
        assert rows_in(harness.engine) == {}, "reads go on"
        harness.engine.map_bytes_max = 8 * MIB
        await harness.completed(2)
        assert harness.errors == {1: None, 2: None} and len(rows_in(harness.engine)) == 2
        assert "writes continue" in caplog.text


def is_waiting(caplog: pytest.LogCaptureFixture) -> bool:
    return "they wait until there is some" in caplog.text


@pytest.mark.parametrize("key", [HARD_STATE + b"k" * 600, LOG + b"k" * 511])
async def test_an_invalid_batch_is_refused_before_it_reaches_the_journal(harness: WriterHarness, key: bytes) -> None:
    harness.writer.submit(entry(1), 1)
    await harness.completed(1)
    harness.writer.submit(put(key, urgent=True), 2)
    harness.writer.submit(entry(2), 3)
    await harness.completed(3)
    harness.writer.submit(entry(3), 4)
    await harness.completed(4)
    assert harness.errors == {1: None, 2: KeyTooLarge, 3: Unavailable, 4: None}
    assert [*rows_in(harness.engine), *journal_of(harness).pending.as_batch().operations] == [
        log_key(G, Index(1)),
        *entry(3).operations,
    ]


async def test_a_value_that_is_no_bytes_never_reaches_the_journal(
    harness: WriterHarness, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    harness.writer.submit(entry(1), 1)
    harness.writer.submit(batch_of((log_key(G, Index(2)), "text", None), urgent=True), 2)  # type: ignore[arg-type]
    await harness.completed(2)
    assert harness.errors == {1: None, 2: OutcomeUnknown}
    assert rows_after_a_crash(copied(tmp_path, tmp_path / "copy")) == {log_key(G, Index(1)): b"entry"}
    assert "the disk writer failed" in caplog.text


# ── full ─────────────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("seed", range(4))
async def test_a_refused_batch_takes_nothing_of_the_journal_along(tmp_path: Path, seed: int) -> None:
    """Accepted rows stay, refused ones never come, deleted ones never come back: at once and after a crash."""
    rng, model = Random(seed), MemoryEngine()
    refused = 0
    async with harness_on(tmp_path, 200 * KIB, reserve_bytes=4 * MIB, journal_bytes=128 * KIB) as harness:
        batches: list[DiskBatch] = []
        while len(batches) < 300:
            for _ in range(rng.choice((1, 1, 1, 4))):
                batches.append(some_batch(rng))
                harness.writer.submit(batches[-1], len(batches) - 1)
            await harness.completed(len(batches))
        for error in harness.errors.values():
            assert error in (None, StorageFull)
            refused += error is not None
        for done in harness.completions:
            if done.error is None:
                model.commit(batches[done.ticket])
        copied(tmp_path, tmp_path / "copy")
    assert 20 < refused < 250
    wanted = rows_in(model)
    assert rows_after_a_crash(tmp_path / "copy", 128 * KIB) == wanted
    assert rows_after_a_crash(tmp_path, 128 * KIB) == wanted


async def test_what_the_journal_holds_counts_as_data(tmp_path: Path) -> None:
    """Admission control must refuse clients before the data file has to take the journal over."""
    async with harness_on(tmp_path, MIB, journal_bytes=16 * MIB) as harness:
        for index in range(1, 61):
            harness.writer.submit(entry(index, b"v" * 20 * KIB), index)
        await harness.completed(60)
        assert set(harness.errors.values()) == {None} and rows_in(harness.engine) == {}
        assert harness.engine.is_full()
        harness.writer.submit(put(log_key(G, Index(61)), b"v" * 20 * KIB), 61)
        harness.writer.submit(batch_of((log_range(G)[0], None, log_key(G, Index(60)))), 62)
        await harness.completed(62)
        assert harness.errors[61] is StorageFull and harness.errors[62] is None
        assert not harness.engine.is_full()
    assert list(rows_after_a_crash(tmp_path, 16 * MIB)) == [log_key(G, Index(60))]


async def test_no_batch_overtakes_a_journal_that_cannot_be_handed_over(
    harness: WriterHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A delete would pass on its own, and the journal would bring back at the next start what it deleted."""
    real = WriteTransaction.apply

    def apply(transaction: WriteTransaction, batch: DiskBatch, *more: Any, **options: Any) -> None:
        if any(key == JOURNAL_POSITION for key, _, _ in batch.operations):
            raise StorageFull("no room for what the journal holds")
        real(transaction, batch, *more, **options)

    deleting = batch_of((log_key(G, Index(1)), None, None), (replica_metadata_key(G), None, None))
    harness.writer.submit(entry(1), 1)
    await harness.completed(1)
    with monkeypatch.context() as patch:
        patch.setattr(WriteTransaction, "apply", apply)
        harness.writer.submit(deleting, 2)
        await harness.completed(2)
        copied(tmp_path, tmp_path / "copy")
    assert list(rows_after_a_crash(tmp_path / "copy")) == [log_key(G, Index(1))]
    harness.writer.submit(deleting, 3)
    await harness.completed(3)
    assert harness.errors == {1: None, 2: StorageFull, 3: None}
    assert rows_in(harness.engine) == {} and not journal_of(harness).pending


def some_batch(rng: Random) -> DiskBatch:
    batch = DiskBatch()
    batch.urgent = rng.random() < 0.3
    for _ in range(rng.randint(1, 3)):
        group, index = ReplicaSetId(rng.randint(1, 2)), rng.randint(1, 30)
        size = rng.choice((10, 1_000, 6_000)) if not batch.urgent else 10
        match rng.randint(0, 5):
            case 0 | 1:
                batch.put_log(log_key(group, Index(index)), b"%d" % rng.randint(0, 9) * size)
            case 2 | 3:
                batch.put(value_prefix(group) + b"%d" % rng.randint(0, 60), b"%d" % rng.randint(0, 9) * size)
            case 4:
                batch.put(replica_metadata_key(group), b"%d" % rng.randint(0, 9) * size)
            case _ if rng.random() < 0.5:
                batch.delete_log(log_key(group, Index(index)), log_range(group)[1])
            case _:
                batch.delete_log(log_key(group, Index(index)))
    return batch


# ── a failing disk, and the end ──────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("call", ["pwrite", "fdatasync"])
async def test_after_a_failed_append_nothing_is_written_any_more(
    harness: WriterHarness, tmp_path: Path, call: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Not through the transaction either that was open, and perhaps filled, when it failed."""
    harness.writer.submit(entry(1), 1)
    await harness.completed(1)

    def failing(*_: Any) -> None:
        raise OSError(EIO, "Input/output error")

    batch = entry(2)
    with monkeypatch.context() as patch:
        patch.setattr(f"kvstore.server.storage.journal.os.{call}", failing)
        harness.writer.submit(batch, 2)
        await harness.completed(2)
    for ticket, later in enumerate(
        (entry(3), put(replica_metadata_key(G), urgent=True), put(meta_key(1), urgent=True)), 3
    ):
        harness.writer.submit(later, ticket)
        await harness.completed(ticket)
    assert harness.errors == {1: None, 2: OutcomeUnknown, 3: Unavailable, 4: Unavailable, 5: Unavailable}
    assert "Input/output error" in str(harness.completions[1].error)
    assert rows_in(harness.engine) == {}
    entries = [log_key(G, Index(1)), log_key(G, Index(2))]
    assert list(rows_after_a_crash(copied(tmp_path, tmp_path / "copy"))) in (entries[:1], entries)


async def test_an_injected_fault_stops_the_journal_too(
    harness: WriterHarness, caplog: pytest.LogCaptureFixture
) -> None:
    harness.disk.fail_next(1)
    harness.writer.submit(entry(1), 1)
    await harness.completed(1)
    harness.writer.submit(entry(2), 2)
    harness.writer.submit(put(replica_metadata_key(G)), 3)
    await harness.completed(3)
    assert harness.errors == {1: OutcomeUnknown, 2: Unavailable, 3: Unavailable}
    assert not journal_of(harness).pending and rows_in(harness.engine) == {}


async def test_a_slow_disk_shows_in_the_duration(harness: WriterHarness) -> None:
    harness.disk.set_fsync_delay(30_000, 30_000)
    harness.writer.submit(entry(1), 1)
    (done,) = await harness.completed(1)
    assert done.duration_s >= 0.03 and done.error is None


async def test_an_urgent_batch_with_entries_and_rows_waits_for_room(
    harness: WriterHarness, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:

    def full(*_: Any) -> None:
        raise StorageFull("the disk is full")

    batch = entry(1)
    batch.extend(put(meta_key(1), urgent=True))
    with monkeypatch.context() as patch:
        patch.setattr(WriteTransaction, "commit", full)
        harness.writer.submit(batch, 1)
        await until(lambda: is_waiting(caplog), "it does not say that it waits")
    harness.writer.submit(entry(2), 2)
    await harness.completed(2)
    assert harness.errors == {1: None, 2: None}
    assert harness.engine.get(meta_key(1)) == b"v"


async def test_a_writer_that_ends_in_order_leaves_an_empty_journal(tmp_path: Path) -> None:
    async with harness_on(tmp_path, journal_bytes=64 * KIB) as harness:
        for index in range(1, 4):
            harness.writer.submit(entry(index), index)
        await harness.completed(3)
        await asyncio.get_running_loop().run_in_executor(None, harness.writer.close)
        assert len(rows_in(harness.engine)) == 3
        assert not journal_of(harness).pending
        (tmp_path / "data" / "journal").write_bytes(b"?" * (64 * KIB))  # nothing in it is needed any more
    assert len(rows_after_a_crash(tmp_path)) == 3


async def test_a_writer_that_cannot_hand_over_at_the_end_leaves_it_to_the_next_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def full(*_: Any) -> None:
        raise StorageFull("the disk is full")

    async with harness_on(tmp_path, journal_bytes=64 * KIB) as harness:
        harness.writer.submit(entry(1), 1)
        await harness.completed(1)
        with monkeypatch.context() as patch:
            patch.setattr(LmdbEngine, "commit", full)
            await asyncio.get_running_loop().run_in_executor(None, harness.writer.close)
        assert "keeps its rows until the next start" in caplog.text
    assert list(rows_after_a_crash(tmp_path)) == [log_key(G, Index(1))]


# ── routing alone ────────────────────────────────────────────────────────────────────────────────────────────────────


def test_without_a_journal_everything_goes_to_the_data_file(tmp_path: Path) -> None:
    engine = LmdbEngine.open(tmp_path / "data", map_bytes_start=MIB)
    job = Job()
    job.batches = [entry(1), put(meta_key(1))]
    route(job, engine, None)
    assert job.record is None and job.rows is not None and len(job.rows.operations) == 2 and not job.includes_journal
    engine.close()
