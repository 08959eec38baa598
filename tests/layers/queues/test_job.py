"""A job stays with a worker that is alive, and a shutdown costs it no attempt."""

import asyncio
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress

import pytest

import kvstore
from kvstore import JobCounts
from kvstore.core import errors
from kvstore.testing import LocalCluster, SimCluster


@pytest.fixture
def cluster():
    with SimCluster(1, partitions=2) as cluster:
        yield cluster


@pytest.fixture
def db(cluster):
    return cluster.client()


@pytest.fixture
def queue(db):
    queue = db.queue("q", visibility=3, backoff=0)
    queue.put(b"first")
    return queue


@pytest.fixture
def rival(cluster):
    return cluster.client().queue("q")


def test_a_block_keeps_its_job_through_a_restart_of_the_node(cluster, queue, rival, caplog):
    with queue.take():
        assert rival.take(timeout=7) is None
        cluster.kill("n1")
        cluster.start("n1")
        assert rival.take(timeout=7) is None
    assert queue.counts() == JobCounts()
    assert "delivered again" not in caplog.text


def test_a_job_that_ends_in_a_short_outage_is_not_repeated(cluster, db, rival):
    queue = db.queue("q")
    queue.put(b"")
    with queue.take():
        cluster.kill("n1")
    cluster.sleep(7)
    cluster.start("n1")
    cluster.sleep(5)
    assert rival.counts() == JobCounts()
    assert not queue._inner._store.base.tasks._releases, "the attempts have ended"


@pytest.mark.parametrize("time_limit", [2, 8])
def test_the_time_limit_passes_the_job_of_a_hung_handler_on(cluster, db, rival, caplog, time_limit):
    queue = db.queue("q", visibility=3, time_limit=time_limit)
    queue.put(b"")
    with queue.take():
        began = cluster.now
        assert rival.take(timeout=20).attempt == 2
        assert cluster.now - began == pytest.approx(time_limit, abs=0.2)
        cluster.sleep(2)
        assert "time_limit" in caplog.text
    assert queue.counts() == JobCounts(running=1)


def test_a_renewal_does_not_shorten_an_extension(cluster, queue):
    with queue.take() as job:
        job.extend(20)
        cluster.sleep(3)
        cluster.kill("n1")
        cluster.sleep(5)
        cluster.start("n1")
        assert queue.counts() == JobCounts(running=1)


@pytest.mark.parametrize("strategy", ["optimistic", "pessimistic"])
def test_renewals_do_not_abort_the_transaction_that_finishes_the_job(cluster, db, queue, strategy):
    with queue.take() as job, db.transaction(strategy=strategy) as tx:
        tx.get("billed")
        cluster.sleep(5)
        job.finish(tx=tx)
        cluster.sleep(1.5)
        tx.put("billed", b"1")
    assert dict(db.scan()) == {b"billed": b"1"}


def test_a_long_transaction_at_level_snapshot_is_repeated_once(cluster, db, queue):
    runs = []

    def bill(tx, job):
        runs.append(tx.get("billed"))
        cluster.sleep(5)
        job.finish(tx=tx)

    with queue.take() as job:
        db.run_transaction(bill, job, level="snapshot")
    assert len(runs) == 2
    assert queue.counts() == JobCounts()


@pytest.mark.detects("finishing-checks-the-renewed-job")
def test_a_transaction_from_before_a_renewal_fails_if_another_worker_takes_the_job(db, queue, rival):
    job = queue.take()
    with pytest.raises(errors.TransactionConflict), db.transaction() as tx:
        tx.get("billed")
        job.extend()
        job.finish(tx=tx)
        tx.put("billed", b"1")
        assert rival.take(timeout=5)


def test_the_renewal_continues_after_a_transaction_has_failed(db, queue, rival):
    with queue.take() as job:
        with suppress(KeyError), db.transaction() as tx:
            job.finish(tx=tx)
            raise KeyError
        assert rival.take(timeout=7) is None
        job.finish()


@pytest.mark.parametrize("shutdown", [KeyboardInterrupt(), SystemExit(), SystemExit(128 + signal.SIGTERM)], ids=repr)
def test_a_shutdown_returns_the_job_behind_the_due_ones_and_costs_no_attempt(queue, shutdown):
    queue.put(b"second")
    taken = []
    for _ in range(12):
        with pytest.raises(type(shutdown)), queue.take(timeout=0) as job:
            taken.append((job.value, job.attempt))
            raise shutdown
    assert taken == [(b"first", 1), (b"second", 1)] * 6


class GreenTimeout(BaseException):
    """Like that of gevent."""


@pytest.mark.parametrize(
    ("error", "noted"),
    [
        (SystemExit(1), "SystemExit: 1"),
        (GreenTimeout("too slow"), "too slow"),
        (ExceptionGroup("tasks", [ExceptionGroup("inner", [LookupError("no mailbox")])]), "LookupError: no mailbox"),
        (BaseExceptionGroup("tasks", [KeyboardInterrupt(), OSError("no disk")]), "OSError: no disk"),
    ],
)
def test_each_failure_counts_and_its_dead_letter_names_it(db, error, noted):
    queue = db.queue("q", attempts=1)
    queue.put(b"")
    with pytest.raises(type(error)), queue.take():
        raise error
    (letter,) = queue.list_dead_letters()
    assert noted in letter.error


def test_a_job_that_awaits_a_cancelled_task_fails_and_its_worker_goes_on(cluster):
    async def work(db):
        queue = db.queue("q", attempts=3, backoff=0)
        await queue.put(b"")
        attempts = []
        while job := await queue.take(timeout=5):
            with pytest.raises(RuntimeError, match="something that it awaited was cancelled"):
                async with job:
                    attempts.append(job.attempt)
                    download = asyncio.create_task(asyncio.sleep(60))
                    download.cancel()
                    await download
        return attempts, await queue.counts()

    assert cluster.run(work(cluster.async_client())) == ([1, 2, 3], JobCounts(dead=1))


async def hang_in(job):
    async with job:
        await asyncio.sleep(60)


async def timeout_in_the_same_frame(job):
    async with asyncio.timeout(1), job:
        await asyncio.sleep(60)


@pytest.mark.parametrize(
    "handle",
    [
        timeout_in_the_same_frame,
        lambda job: asyncio.wait_for(hang_in(job), 1),
        lambda job: asyncio.wait_for(asyncio.create_task(hang_in(job)), 1),
        lambda job: asyncio.wait_for(asyncio.gather(hang_in(job)), 1),
    ],
    ids=["timeout", "wait_for", "task", "gather"],
)
def test_a_timeout_around_the_block_counts_as_a_failure(cluster, handle):
    async def work(db):
        queue = db.queue("q", attempts=3, backoff=0)
        await queue.put(b"")
        for attempt in (1, 2, 3):
            job = await queue.take(timeout=5)
            assert job.attempt == attempt
            with pytest.raises(TimeoutError):
                await handle(job)
        return await queue.list_dead_letters()

    (letter,) = cluster.run(work(cluster.async_client()))
    assert "TimeoutError" in letter.error


def test_a_cancellation_is_a_shutdown_beside_timeouts_that_have_not_caused_it(cluster):
    async def work(queue):
        with suppress(TimeoutError):
            async with asyncio.timeout(0) as earlier:
                await asyncio.sleep(1)
        assert earlier.expired()
        async with asyncio.timeout(30), await queue.take():
            await asyncio.sleep(60)

    async def main(db):
        queue = db.queue("q")
        await queue.put(b"")
        worker = asyncio.create_task(work(queue))
        await asyncio.sleep(1)
        worker.cancel()
        await asyncio.wait([worker])
        return (await queue.take(timeout=0)).attempt

    assert cluster.run(main(cluster.async_client())) == 1


def test_closing_the_client_returns_the_job_of_a_block(db, queue, rival):
    with queue.take():
        db.close()
    assert rival.take(timeout=0).attempt == 1


@pytest.mark.parametrize("how", ["cancel", "cancel and close", "stop"])
def test_a_worker_that_ends_at_any_moment_neither_hides_a_job_nor_repeats_one(cluster, how):
    outcomes = set()

    async def work(queue, done):
        async for job in queue:
            async with job:
                await asyncio.sleep(0.002)
                done.append(job.value)

    async def end_after(seconds, name):
        client = cluster.async_client()
        queue = client.queue(name, attempts=1)
        await queue.put(b"ada")
        done = []
        worker = asyncio.create_task(work(queue, done))
        await asyncio.sleep(seconds)
        queue.stop() if how == "stop" else worker.cancel()
        await asyncio.wait([worker])
        await (client.close() if how == "cancel and close" else asyncio.sleep(0.2))

        left = await cluster.async_client().queue(name, attempts=1).take(timeout=0)
        assert (left is None) == bool(done)
        outcomes.add(bool(done))

    for ms in range(25):
        cluster.run(end_after(ms / 1000, f"q{ms}"))
    assert outcomes == {False, True}


def test_a_job_keeps_its_place_if_take_is_cancelled(cluster):
    async def scenario():
        queue = cluster.async_client().queue("q", attempts=1)
        ids = await queue.put_many([b""] * 12)
        taken = []
        for ms in range(1, 100):
            with suppress(TimeoutError):
                job = await asyncio.wait_for(queue.take(), ms / 2000)
                taken.append(job.id)
                await job.finish()
            await asyncio.sleep(1.1)  # the worker forgets its last scan
            if len(taken) == len(ids):
                break
        assert taken == ids

    cluster.run(scenario())


def test_stop_ends_waiting_workers_at_once_even_in_an_outage(cluster):
    async def scenario():
        queue = cluster.async_client().queue("q")
        workers = [asyncio.create_task(queue.take()) for _ in range(3)]
        await asyncio.sleep(1)
        cluster.kill("n1")
        workers.append(asyncio.create_task(queue.take()))
        await asyncio.sleep(1)
        queue.stop()
        assert await asyncio.wait_for(asyncio.gather(*workers), 0.01) == [None] * 4
        assert queue.is_stopped and [job async for job in queue] == []

    cluster.run(scenario())


WORKER = """
import os, select, signal, sys
import kvstore

db = kvstore.connect(sys.argv[1])
db.lease(600).put("worker", b"here")
queue = db.queue("q", visibility=600)
signal.signal(signal.SIGTERM, lambda *_: queue.stop())
signal.signal(signal.SIGUSR1, lambda *_: sys.exit())
for job in queue:
    with job:
        if os.fork() == 0:
            sys.exit()
        os.wait()
        print(job.attempt, queue.counts().running, flush=True)
        while not select.select([sys.stdin], [], [], 0.05)[0]:
            pass  # Python would not handle a signal that arrives just before an endless wait
    print("finished", flush=True)
"""


@pytest.mark.cluster
def test_real_workers_end_at_signals_and_leave_nothing_behind():
    def run_worker(*steps):
        command = [sys.executable, "-c", WORKER, cluster.url]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as worker:
            try:
                assert worker.stdout.readline() == "1 1\n"
                for step in steps:
                    step(worker)
                assert worker.wait(60) == 0
            finally:
                worker.kill()

    def finish(worker):
        print(file=worker.stdin, flush=True)
        assert worker.stdout.readline() == "finished\n"

    with LocalCluster(1) as cluster:
        db = cluster.client()
        db.queue("q").put(b"")
        run_worker(lambda worker: worker.send_signal(signal.SIGUSR1))
        assert db.queue("q").counts() == JobCounts(ready=1)
        run_worker(finish, lambda worker: worker.terminate())
        assert not list(db.scan())


@pytest.mark.detects("waiting-calls-handle-signals")
def test_a_worker_stops_at_a_signal_that_does_not_interrupt_its_wait(tmp_path):
    """A signal at another thread has the same effect as one that arrives just before the wait."""
    with kvstore.open(tmp_path) as db:
        queue = db.queue("q")
        previous = signal.signal(signal.SIGUSR1, lambda *_: queue.stop())
        sender = threading.Timer(0.2, signal.raise_signal, [signal.SIGUSR1])
        began = time.monotonic()
        try:
            sender.start()
            assert queue.take(timeout=20) is None
        finally:
            sender.join()
            signal.signal(signal.SIGUSR1, previous)
        assert time.monotonic() - began < 19
