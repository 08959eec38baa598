"""The writer thread: order, group commit, single refusals, and a failing disk."""

import asyncio
import logging
import subprocess
import sys
import threading
from collections.abc import AsyncIterator
from pathlib import Path
from textwrap import dedent

import pytest

from kvstore.core.errors import EmptyKey, KeyTooLarge, OutcomeUnknown, Overloaded, StorageFull, Unavailable
from kvstore.server.storage import lmdb_writer
from kvstore.storage.engine import DiskBatch
from kvstore.storage.lmdb_engine import LmdbEngine, WriteTransaction
from tests.support.server.disk_writer_fixture import KIB, MIB, WriterHarness, batch_of, harness_on, put
from tests.support.sigkill import last_output

ROOT = Path(__file__).parents[3]


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncIterator[WriterHarness]:
    async with harness_on(tmp_path) as made:
        yield made


async def test_a_batch_is_committed_and_readable_when_it_is_reported(harness: WriterHarness) -> None:
    seen: list[bytes | None] = []
    harness.on_report = lambda it: seen.append(it.engine.get(b"a"))
    harness.writer.submit(put(b"a", b"1"), 7)
    (done,) = await harness.completed(1)
    assert (done.ticket, done.error) == (7, None)
    assert done.duration_s > 0
    assert seen == [b"1"]


async def test_what_waits_shares_one_commit_and_tickets_keep_their_order(harness: WriterHarness) -> None:
    for ticket in range(200):
        harness.writer.submit(batch_of((b"k%03d" % ticket, b"v", None), (b"latest", b"%d" % ticket, None)), ticket)
    assert harness.writer.waiting == 199, "one is in progress"
    assert harness.writer.waiting_bytes > 199
    done = await harness.completed(200)
    assert [each.ticket for each in done] == list(range(200))
    assert [len(report) for report in harness.reports] == [1, 199]
    assert len({each.duration_s for each in done}) == 2, "those that shared a commit took as long as it"
    assert harness.engine.get(b"latest") == b"199"
    assert len(list(harness.engine.scan(b"k", b"l"))) == 200
    assert harness.writer.waiting == harness.writer.waiting_bytes == 0


async def test_a_later_batch_of_the_same_commit_wins(harness: WriterHarness) -> None:
    harness.writer.submit(put(b"a", b"1"), 1)
    harness.writer.submit(batch_of((b"a", None, b"b")), 2)
    harness.writer.submit(put(b"a", b"3"), 3)
    await harness.completed(3)
    assert harness.engine.get(b"a") == b"3"


async def test_batches_submitted_from_a_completion_are_written(harness: WriterHarness) -> None:
    def go_on(harness: WriterHarness) -> None:
        if len(harness.completions) < 50:
            harness.writer.submit(put(b"%d" % len(harness.completions)), len(harness.completions))

    harness.on_report = go_on
    harness.writer.submit(put(b"0"), 0)
    await harness.completed(50)
    assert len(list(harness.engine.scan(b"", b"\xff"))) == 50


async def test_the_size_of_one_commit_is_limited(harness: WriterHarness) -> None:
    for ticket in range(8):
        harness.writer.submit(put(b"%d" % ticket, b"v" * 5 * MIB), ticket)
    await harness.completed(8)
    assert [len(report) for report in harness.reports] == [1, 3, 3, 1]


@pytest.mark.parametrize("rows", [100, lmdb_writer.OPERATIONS_ON_LOOP_MAX + 1])
async def test_small_and_huge_batches_arrive_whole(harness: WriterHarness, rows: int) -> None:
    harness.writer.submit(batch_of(*((b"%06d" % row, b"v", None) for row in range(rows))), 1)
    await harness.completed(1)
    assert len(list(harness.engine.scan(b"", b"\xff"))) == rows

    harness.writer.submit(batch_of((b"", None, b"\xff")), 2)  # on the loop, or left to the thread: too many rows
    done = await harness.completed(2)
    assert [each.error for each in done] == [None, None]
    assert list(harness.engine.scan(b"", b"\xff")) == []


async def test_a_job_ends_although_no_read_transaction_can_begin(tmp_path: Path, monkeypatch) -> None:
    def refuse():
        raise Overloaded("all reader slots are taken")

    async with harness_on(tmp_path) as harness:
        monkeypatch.setattr(harness.engine, "refresh", refuse)
        harness.writer.submit(put(b"key", b"value"), 1)
        assert [each.error for each in await harness.completed(1)] == [None]


async def test_the_map_grows_during_writes(tmp_path: Path) -> None:
    async with harness_on(tmp_path, map_bytes_start=64 * KIB) as harness:
        for ticket in range(40):
            harness.writer.submit(put(b"%02d" % ticket, b"v" * 100 * KIB), ticket)
            if ticket % 10 == 9:
                await harness.completed(ticket + 1)
        assert set(harness.errors.values()) == {None}
        assert len(list(harness.engine.scan(b"", b"\xff"))) == 40


@pytest.mark.parametrize(("key", "error"), [(b"", EmptyKey), (b"k" * 600, KeyTooLarge)])
async def test_an_invalid_batch_fails_only_later_batches_that_put(
    harness: WriterHarness, key: bytes, error: type[Exception]
) -> None:
    harness.writer.submit(put(b"under way"), 0)
    harness.writer.submit(put(b"a"), 1)
    harness.writer.submit(put(key), 2)
    harness.writer.submit(put(b"b"), 3)
    harness.writer.submit(batch_of((b"under way", None, None)), 4)
    await harness.completed(5)
    assert harness.errors == {0: None, 1: None, 2: error, 3: Unavailable, 4: None}
    assert [row for row, _ in harness.engine.scan(b"", b"\xff")] == [b"a"]

    harness.writer.submit(put(b"c"), 5)
    await harness.completed(6)
    assert harness.errors[5] is None


# ── full ──


async def fill(harness: WriterHarness) -> int:
    """Put rows until one is refused. Returns the number of rows."""
    ticket = 0
    while True:
        harness.writer.submit(put(b"row%06d" % ticket, b"v" * 16 * KIB), ticket)
        if (await harness.completed(ticket + 1))[-1].error is not None:
            assert harness.errors[ticket] is StorageFull
            return ticket
        ticket += 1


async def test_when_full_deletes_pass_and_make_room(tmp_path: Path) -> None:
    async with harness_on(tmp_path, map_bytes_max=2 * MIB) as harness:
        rows = await fill(harness)
        harness.writer.submit(put(b"refused", b"v" * 16 * KIB), 1_000)
        harness.writer.submit(batch_of((b"row000000", None, None)), 1_001)
        harness.writer.submit(put(b"refused with it"), 1_002)
        harness.writer.submit(batch_of((b"row000001", None, b"row000020")), 1_003)
        await harness.completed(rows + 5)
        assert harness.errors[1_000] is harness.errors[1_002] is StorageFull
        assert harness.errors[1_001] is harness.errors[1_003] is None
        assert "a batch before this one" in str(next(d.error for d in harness.completions if d.ticket == 1_002))
        assert harness.engine.get(b"refused with it") is None

        harness.writer.submit(put(b"room again", b"v" * 16 * KIB), 1_004)
        await harness.completed(rows + 6)
        assert harness.errors[1_004] is None
        assert len(list(harness.engine.scan(b"row", b"rox"))) == rows - 20


async def test_a_log_gets_no_hole_from_batches_that_were_submitted_too_early(tmp_path: Path) -> None:
    """Entry 1 is refused while entry 2, smaller, already waits for the next commit."""
    async with harness_on(tmp_path, map_bytes_max=2 * MIB) as harness:
        rows = await fill(harness)
        harness.writer.submit(put(b"entry 1", b"v" * 64 * KIB), 1_001)
        assert harness.writer.waiting == 0, "it is in progress"
        harness.writer.submit(put(b"entry 2", b"v"), 1_002)
        harness.writer.submit(batch_of((b"row000000", None, None)), 1_003)
        assert harness.writer.waiting == 2, "these wait for the next commit"
        await harness.completed(rows + 4)
        assert harness.errors[1_001] is harness.errors[1_002] is StorageFull
        assert harness.errors[1_003] is None
        assert list(harness.engine.scan(b"entry", b"entrz")) == []
        assert harness.writer.waiting_bytes == 0


async def test_urgent_batches_use_the_reserve_even_in_mixed_company(tmp_path: Path) -> None:
    async with harness_on(tmp_path, map_bytes_max=2 * MIB) as harness:
        rows = await fill(harness)
        harness.writer.submit(put(b"urgent", b"v" * 16 * KIB, urgent=True), 1_000)
        harness.writer.submit(put(b"ordinary", b"v" * 16 * KIB), 1_001)
        await harness.completed(rows + 3)
        assert harness.errors[1_000] is None
        assert harness.errors[1_001] is StorageFull


async def test_accepted_rows_wait_only_until_the_freed_pages_can_be_used(tmp_path: Path) -> None:
    sizes = {"map_bytes_start": 10 * MIB, "map_bytes_max": 8 * MIB, "reserve_bytes": 2 * MIB}
    async with harness_on(tmp_path, **sizes) as harness:  # the map cannot grow, which would end the read transaction
        harness.writer.submit(batch_of(*((b"old%d" % row, b"v" * 100_000, None) for row in range(70))), 1)
        await harness.completed(1)
        wipe, accepted = batch_of((b"old", None, b"ole")), DiskBatch(urgent=True)
        for row in range(60):
            accepted.put(b"new%d" % row, b"v" * 100_000)
        harness.writer.submit(wipe, 2)
        await harness.completed(2)
        harness.writer.submit(accepted, 3)
        await harness.completed(3)
        assert set(harness.errors.values()) == {None}


# ── a failing disk ──


@pytest.mark.parametrize("on_loop", [True, False])
async def test_after_a_failed_fsync_everything_is_refused(
    harness: WriterHarness, on_loop: bool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    if not on_loop:
        monkeypatch.setattr(lmdb_writer, "OPERATIONS_ON_LOOP_MAX", 0)
    harness.writer.submit(put(b"before"), 1)
    await harness.completed(1)
    harness.disk.fail_next(1)
    with caplog.at_level(logging.ERROR):
        harness.writer.submit(put(b"during"), 2)
        harness.writer.submit(put(b"behind"), 3)
        await harness.completed(3)
    harness.writer.submit(put(b"after"), 4)
    await harness.completed(4)
    assert harness.errors == {1: None, 2: OutcomeUnknown, 3: Unavailable, 4: Unavailable}
    assert "Input/output error" in str(harness.completions[-1].error)
    assert [key for key, _ in harness.engine.scan(b"", b"\xff")] == [b"before"]


async def test_a_slow_disk_shows_in_the_duration(harness: WriterHarness) -> None:
    harness.disk.set_fsync_delay(30_000, 30_000)
    harness.writer.submit(put(b"a"), 1)
    (done,) = await harness.completed(1)
    assert done.duration_s >= 0.03
    assert done.error is None


async def test_an_internal_error_is_reported_and_stops_the_writer(
    harness: WriterHarness, caplog: pytest.LogCaptureFixture
) -> None:
    """A value that is not bytes must not occur; if it does, every ticket must still be answered."""
    harness.writer.submit(batch_of((b"a", "text", None)), 1)  # type: ignore[arg-type]
    await harness.completed(1)
    harness.writer.submit(put(b"b"), 2)
    await harness.completed(2)
    assert harness.errors == {1: OutcomeUnknown, 2: Unavailable}
    assert "the disk writer failed" in caplog.text


# ── the end ──


async def test_closing_finishes_writes_in_progress_and_refuses_the_rest(tmp_path: Path) -> None:
    async with harness_on(tmp_path) as harness:
        harness.disk.set_fsync_delay(50_000, 50_000)
        harness.writer.submit(put(b"under way"), 1)
        harness.writer.submit(put(b"waiting"), 2)
        await asyncio.get_running_loop().run_in_executor(None, harness.writer.close)
        harness.writer.close()
        await harness.completed(1)
        with pytest.raises(Unavailable, match="closed"):
            harness.writer.submit(put(b"late"), 3)
        assert harness.errors == {1: None}
        assert harness.engine.get(b"under way") == b"v"
        assert harness.engine.get(b"waiting") is None


async def test_closing_waits_until_the_event_loop_has_filled_the_transaction(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """LMDB does not survive that one thread ends a transaction while another one puts rows into it."""
    async with harness_on(tmp_path) as harness:
        closer = threading.Thread(target=harness.writer.close)
        fill = WriteTransaction.apply
        closed_too_soon = []

        def fill_while_closing(self: WriteTransaction, batch: DiskBatch, rows_deleted_max: int | None = None) -> None:
            closer.start()
            closer.join(timeout=0.3)
            closed_too_soon.append(not closer.is_alive())
            fill(self, batch, rows_deleted_max)

        monkeypatch.setattr(WriteTransaction, "apply", fill_while_closing)
        harness.writer.submit(put(b"a"), 1)
        await asyncio.get_running_loop().run_in_executor(None, closer.join)
        assert closed_too_soon == [False]
        await harness.completed(1)
        assert harness.errors == {1: None} and harness.engine.get(b"a") == b"v"


LOOP_THAT_ENDS_EARLY = """
    import asyncio, sys
    from pathlib import Path
    from random import Random
    from kvstore.server.storage.disk_writer import DiskWriter
    from kvstore.server.fault_injection.disk import FaultyDisk
    from kvstore.server.fault_injection.disk import Failpoints
    from kvstore.storage.engine import DiskBatch
    from kvstore.storage.lmdb_engine import LmdbEngine

    engine = LmdbEngine.open(Path(sys.argv[1]))

    async def main():
        started = asyncio.Event()
        writer = DiskWriter(engine, lambda completions: started.set())
        writer.submit(DiskBatch(), 0)
        await started.wait()
        FaultyDisk(engine, None, Failpoints(), Random(1)).set_fsync_delay(100_000, 100_000)
        batch = DiskBatch()
        batch.put(b"a", b"1")
        writer.submit(batch, 1)
        return writer

    writer = asyncio.run(main())
    writer.close()
    print(engine.get(b"a"))
    engine.close()
"""


def test_an_event_loop_that_ends_first_does_no_harm(tmp_path: Path) -> None:
    command = [sys.executable, "-c", dedent(LOOP_THAT_ENDS_EARLY), str(tmp_path / "data")]
    reported = subprocess.run(command, capture_output=True, cwd=ROOT, text=True, timeout=60)
    assert reported.returncode == 0, reported.stderr
    assert reported.stdout == "b'1'\n"
    assert "event loop was closed" in reported.stderr


ACKNOWLEDGER = """
    import asyncio, sys
    from pathlib import Path
    from kvstore.server.storage.disk_writer import DiskWriter
    from kvstore.storage.engine import DiskBatch
    from kvstore.storage.lmdb_engine import LmdbEngine

    async def main():
        engine = LmdbEngine.open(Path(sys.argv[1]), map_bytes_start=1 << 20)
        number = int(engine.get(b"latest") or b"0")

        def submit():
            nonlocal number
            number += 1
            batch = DiskBatch()
            batch.put(b"latest", b"%d" % number)
            batch.put(b"row%09d" % number, b"v" * 500)
            writer.submit(batch, number)

        def on_done(completions):
            for done in completions:
                assert done.error is None
                print(done.ticket, flush=True)
                submit()

        writer = DiskWriter(engine, on_done)
        for _ in range(8):
            submit()
        await asyncio.Event().wait()

    asyncio.run(main())
"""


def test_a_killed_process_loses_nothing_it_reported(tmp_path: Path) -> None:
    reported = 0
    for lines_wanted in (1, 300):
        reported = last_output(ACKNOWLEDGER, str(tmp_path / "data"), lines=lines_wanted, before=reported)
        engine = LmdbEngine.open(tmp_path / "data")
        rows = [int(key[3:]) for key, _ in engine.scan(b"row", b"rox")]
        assert rows == list(range(1, int(engine.get(b"latest") or b"0") + 1))
        assert rows[-1] >= reported
        engine.close()
