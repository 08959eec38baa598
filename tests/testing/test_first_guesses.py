"""What a new user of SimCluster tries first."""

import asyncio
import threading
from datetime import date, timedelta

import numpy as np
import pytest

from kvstore import codecs
from kvstore.errors import CodecError, InvalidRequest
from kvstore.testing import SimCluster, Stuck, threads


@pytest.fixture
def cluster():
    with SimCluster(1) as cluster:
        yield cluster


def test_mend_works_in_a_coroutine_and_in_its_tasks(cluster):
    async def kill_and_mend():
        db = cluster.async_client()
        cluster.kill(*(await db.where("a")).replicas)
        cluster.mend()
        await db.increment("a")

    async def main():
        await kill_and_mend()
        await asyncio.create_task(kill_and_mend())
        cluster.settle()

    cluster.run(main())
    assert cluster.client().get("a") == b"2"


def test_the_simulated_date_decides_expiry(cluster):
    db = cluster.client()
    assert cluster.utcnow().date() == date(2025, 6, 15)
    db.put("a", b"1")
    db.expire("a", at=cluster.utcnow() + timedelta(seconds=2))
    assert db.exists("a")
    cluster.shift_clock("n1", 2)
    cluster.sleep(1)
    assert not db.exists("a")


def test_an_error_of_one_worker_ends_the_others(cluster):
    def fail():
        cluster.sleep(0.1)
        raise KeyError("mine")

    with pytest.raises(KeyError, match="mine"):
        cluster.concurrently(lambda: cluster.sleep(100), fail)
    assert cluster.now < 50 and not any(isinstance(each, threads.SimThread) for each in threading.enumerate())


def test_a_worker_that_waits_for_the_lock_of_another_is_named(cluster, monkeypatch):
    lock = threading.Lock()

    def hold():
        with lock:
            cluster.sleep(1)

    def wait():
        cluster.sleep(0.1)
        monkeypatch.setattr(threads, "BLOCKED_S", 0.2)
        cluster.sleep(0.1)
        with lock:
            pass

    with pytest.raises(Stuck, match="`concurrently` is blocked at"):
        cluster.concurrently(hold, wait)


def test_wrong_guesses_name_the_fix(cluster):
    with pytest.raises(InvalidRequest, match="seeds=50"):
        cluster.chaos()
    with pytest.raises(InvalidRequest, match="lambda"):
        cluster.concurrently(None)
    with pytest.raises(AttributeError, match="to_arrow"):
        cluster.client().to_pandas()


def test_explain_needs_no_name(cluster):
    db = cluster.client()
    assert str(db.explain()) == str(db.explain("default"))


def test_scalars_of_numpy_count_as_numbers(cluster):
    db = cluster.client(timeout=np.float32(2))
    assert db.increment("n", np.int64(2)) == 2 and db.increment("n", np.float32(0.5)) == 2.5
    db.counter("c").add(np.uint8(3))
    with db.transaction() as tx:
        tx.counter("c").add(np.int64(1))
    assert db.counter("c").value() == 4

    values = db.space(codec=codecs.json)
    values.put("v", [np.float64(0.1), np.int32(1), np.True_, None], ttl=np.int64(60))
    assert db.get("v") == b"[0.1,1,true,null]"
    assert codecs.typed_json(list[float]).encode([np.float32(0.5)]) == b"[0.5]"
    with pytest.raises(CodecError, match="nan"):
        values.put("v", np.float32("nan"))
    with pytest.raises(InvalidRequest):
        db.put("v", b"", ttl=np.timedelta64(5, "ns"))
