"""The faults `kill-worker` and `pause-worker` act like signals, although the workers share one client."""

import asyncio
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from kvstore.errors import KvError
from kvstore.testing import SimCluster
from kvstore.testing.workers import current_process
from tests.support.user_project import run_pytest

BUGS = Path(__file__).parents[1] / "support" / "classic_bugs.py"


def test_the_classic_bugs_are_found_and_shrunk(tmp_path, monkeypatch):
    monkeypatch.setenv("NODES", "1")  # it is quicker
    shutil.copy(BUGS, tmp_path / "test_it.py")
    output = run_pytest(tmp_path, "-k", "planted")
    assert len(re.findall(r"fails has [12] .*\n  - At .* worker \d is (killed|paused) ", output)) == 4, output


@pytest.mark.parametrize("seeds", [2, pytest.param(200, marks=[pytest.mark.heavy, pytest.mark.timeout(3600)])])
def test_their_fixes_pass(tmp_path, seeds):
    shutil.copy(BUGS, tmp_path / "test_it.py")
    output = run_pytest(tmp_path, "-k", "mended", f"--kvstore-seeds={seeds}")
    assert "= 4 passed" in output and "REPEATABLE" not in output and "No worker" not in output, output


@pytest.fixture
def cluster(monkeypatch):
    with SimCluster(1) as cluster:
        cluster._workers.allow_faults(monkeypatch)
        yield cluster


@contextmanager
def lock(db):
    with db.lock("held", ttl=2, renew=True, timeout=0.1):
        yield


@contextmanager
def lease(db):
    with db.lease(ttl=2) as held:
        held.put("held", b"", if_absent=True)
        yield


@contextmanager
def job(db):
    taken = db.queue("jobs", visibility=2).take(timeout=0.1)
    if taken is None:
        raise KvError("another worker has the job")
    with taken:
        yield


@contextmanager
def transaction(db):
    with db.transaction(strategy="pessimistic", timeout=5) as tx:
        tx.get_for_update("held", timeout=0.1)
        yield


@pytest.mark.parametrize("signal", ["kill", "pause"])
@pytest.mark.parametrize("hold", [lock, lease, job, transaction])
def test_what_a_struck_worker_holds_is_neither_released_nor_renewed(cluster, hold, signal):
    db = cluster.client()
    db.queue("jobs").put(b"")
    runs = []

    def victim():
        runs.append(current_process.get())
        if len(runs) == 1:
            try:
                with suppress(KvError), hold(db):
                    cluster.sleep(4)
            finally:
                db.put("finally", b"")

    def is_free():
        with suppress(KvError), hold(db):
            return True

    def other():
        with db.lock("own", ttl=1, renew=True):
            cluster.sleep(2.5)
            getattr(runs[0], signal)()
            cluster.sleep(0.3)
            assert not is_free()
            cluster.sleep(4)
            assert is_free() and not db.exists("finally")
        runs[0].recover()

    cluster.concurrently(victim, other)
    assert (len(runs), db.exists("finally")) == ((2, False) if signal == "kill" else (1, True))


def test_a_worker_cannot_catch_its_death(cluster):
    db = cluster.async_client()
    runs = []

    async def stubborn():
        runs.append(current_process.get())
        if len(runs) > 1:
            return await db.get("a")
        await db.put("a", b"alive")
        runs[0].kill()
        asyncio.get_running_loop().call_later(1, runs[0].recover)
        while True:
            for call in (lambda: asyncio.shield(db.put("a", b"dead")), db.close):
                with suppress(asyncio.CancelledError):
                    await call()

    assert cluster.run(cluster.async_concurrently(stubborn)) == [b"alive"]


@pytest.mark.kvstore(nemesis="kill-worker,pause-worker", seeds=4, nodes=1)
def test_shared_objects_outlive_their_users(kv_sim):
    db = kv_sim.client()
    jobs = db.queue("jobs", visibility=1, attempts=100)
    shared_lock = db.lock("lock", ttl=1)
    pool = ThreadPoolExecutor(1)
    for number in range(6):
        jobs.put(b"%d" % number, delay=0.1 + number / 4)

    def work():
        while len(list(db.scan("done:"))) < 6:
            with suppress(KvError):
                if taken := jobs.take(timeout=1):
                    with taken, shared_lock:
                        time.sleep(0.1)
                        pool.submit(db.put, b"done:" + taken.value, b"").result()

    with pool, kv_sim.chaos():
        kv_sim.concurrently(work, work, work)
    assert shared_lock.acquire()
