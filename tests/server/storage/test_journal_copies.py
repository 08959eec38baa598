"""The disk writer copies the journal's rows to the data file in the background."""

import threading
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from kvstore.core.errors import StorageFull
from kvstore.core.ids import Index
from kvstore.server.storage import disk_writer
from kvstore.storage.journal import load_position
from kvstore.storage.keys import log_key, log_range, meta_key, replica_metadata_key
from kvstore.storage.lmdb_engine import WriteTransaction
from kvstore.storage.memory_engine import MemoryEngine
from tests.support.server.disk_writer_fixture import (
    GROUP,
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

LARGE = b"v" * 2 * KIB
"""An entry of this size starts a copy."""
FIRST, SECOND = log_key(GROUP, Index(1)), log_key(GROUP, Index(2))


@pytest.fixture
async def harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[WriterHarness]:
    monkeypatch.setattr(disk_writer, "COPY_BYTES_MIN", len(LARGE))
    async with harness_on(tmp_path, map_bytes_max=1024 * MIB, journal_bytes=64 * KIB) as made:
        yield made


async def test_entries_do_not_wait_for_a_copy(harness: WriterHarness, tmp_path: Path) -> None:
    may_commit, commit = threading.Event(), harness.engine.commit_transaction
    harness.engine.commit_transaction = lambda transaction: (may_commit.wait(20), commit(transaction))
    for index, value in enumerate((LARGE, b"small"), 1):
        harness.writer.submit(entry(index, value), index)
        await harness.completed(index)
    assert rows_in(harness.engine) == {} and harness.engine.deferred_bytes > len(LARGE)
    may_commit.set()
    await until(lambda: harness.engine.deferred_bytes < len(LARGE), "the copy does not end")
    assert rows_in(harness.engine) == {FIRST: LARGE}
    assert rows_after_a_crash(copied(tmp_path, tmp_path / "copy")) == {FIRST: LARGE, SECOND: b"small"}


async def test_no_copy_begins_while_the_journal_is_being_written(harness: WriterHarness) -> None:
    """The journal's thread adds to the pending rows then."""
    journal, may_commit, may_sync = journal_of(harness), threading.Event(), threading.Event()
    commit = harness.engine.commit_transaction
    harness.engine.commit_transaction = lambda transaction: (may_commit.wait(20), commit(transaction))
    harness.writer.submit_rows(put(meta_key(1)), 0)
    harness.writer.submit(entry(1, LARGE), 1)
    await harness.completed(1)
    journal.sync = lambda _: may_sync.wait(20)
    harness.writer.submit(entry(2), 2)
    may_commit.set()
    await harness.completed(2)
    is_copying = bool(journal.copying)
    may_sync.set()
    assert not is_copying
    await until(lambda: harness.engine.get(SECOND) is not None, "the copy does not end")


async def test_an_orderly_end_records_that_the_copied_rows_are_in_the_data_file(harness: WriterHarness) -> None:
    harness.writer.submit(entry(1, LARGE), 1)
    await until(lambda: harness.engine.get(FIRST) is not None and not journal_of(harness).copying, "no copy")
    harness.writer.close()
    assert load_position(harness.engine).number == 1


async def test_a_full_journal_restarts_although_all_its_rows_were_copied(harness: WriterHarness) -> None:
    for index in (1, 2):
        harness.writer.submit(entry(index, b"v" * 40 * KIB), index)
        await harness.completed(index)
        await until(lambda: harness.engine.deferred_bytes == 0, "the copy does not end")
    assert journal_of(harness).used_bytes == 0 and len(rows_in(harness.engine)) == 2


async def test_the_rows_of_a_refused_copy_are_taken_over_later(
    harness: WriterHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: Any) -> None:
        raise StorageFull("the disk is full")

    with monkeypatch.context() as patch:
        patch.setattr(WriteTransaction, "commit", full)
        for index in (1, 2):
            harness.writer.submit(entry(index, LARGE), index)
            await harness.completed(index)
            await until(lambda: harness.writer._copy_job is None, "the copy does not end")
    harness.writer.submit(put(replica_metadata_key(GROUP)), 3)
    await harness.completed(3)
    assert set(harness.errors.values()) == {None} and journal_of(harness).used_bytes == 0
    assert list(rows_after_a_crash(copied(tmp_path, tmp_path / "copy"))) == [replica_metadata_key(GROUP), FIRST, SECOND]


async def test_truncated_and_compacted_entries_do_not_come_back(harness: WriterHarness, tmp_path: Path) -> None:
    rng, model, submitted = Random(1), MemoryEngine(), 0
    start, end = log_range(GROUP)
    for number in range(30):
        for _ in range(rng.randint(1, 12)):
            key = log_key(GROUP, Index(rng.randint(1, 40)))
            append = put(key, rng.randbytes(rng.randint(1, KIB)))
            compact = batch_of((start, None, key), (replica_metadata_key(GROUP), key, None))
            (batch,) = rng.choices([append, batch_of((key, None, end)), compact], weights=[20, 2, 1])
            submitted += 1
            model.commit(batch)
            harness.writer.submit(batch, submitted)
        await harness.completed(submitted)
        if number % 5 == 4:
            await until(lambda: harness.writer._copy_job is None, "the copy does not end")
            assert rows_after_a_crash(copied(tmp_path, tmp_path / f"copy{number}")) == rows_in(model)


async def test_the_deletion_of_cut_entries_follows_the_cut_and_holds_up_no_entry(
    harness: WriterHarness, tmp_path: Path
) -> None:
    new_start = replica_metadata_key(GROUP)
    may_sync, commits = threading.Event(), threading.Semaphore(0)
    commit = harness.engine.commit_transaction
    harness.engine.commit_transaction = lambda transaction: (commits.acquire(timeout=20), commit(transaction))
    journal_of(harness).sync = lambda _: may_sync.wait(20)

    # The cut waits for the journal, while the data file is idle. Then only one commit may end.
    harness.writer.submit(entry(1), 1)
    harness.writer.submit(put(new_start), 2)
    harness.writer.submit_rows(batch_of((log_range(GROUP)[0], None, SECOND)), 0)
    harness.writer.submit(entry(2), 3)
    may_sync.set()
    commits.release()
    try:
        assert {done.ticket for done in await harness.completed(2)} >= {1, 2}
        assert [done.ticket for done in await harness.completed(3)] == [1, 2, 3]
        assert rows_after_a_crash(copied(tmp_path, tmp_path / "during")).keys() == {new_start, FIRST, SECOND}
    finally:
        commits.release(10)

    await harness.completed(4)
    assert rows_after_a_crash(copied(tmp_path, tmp_path / "after")).keys() == {new_start, SECOND}
