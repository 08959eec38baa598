"""Locks and pessimistic transactions leave nothing locked, whenever a timeout, an interrupt or an outage hits them."""

import asyncio
import threading
from contextlib import suppress
from itertools import count

import pytest

import kvstore
from kvstore.client.sync.loop_thread import _CoroutineCall
from kvstore.client.sync.transaction import Transaction
from kvstore.errors import KvError, LockHeld, LockLost
from kvstore.faults import ClientWeather, NetworkFaults
from kvstore.testing import SimCluster

STEP_S = 0.02
"""The time of a message between client and node. A fault at each step meets every request and every response."""
DELAYED = ClientWeather(NetworkFaults(delay_us_min=20_000, delay_us_max=20_001))


@pytest.fixture
def cluster():
    with SimCluster(1) as cluster:
        yield cluster


async def interrupt(cluster, work, after_s):
    with suppress(TimeoutError):
        await asyncio.wait_for(work, after_s)


async def time_out(cluster, work, after_s):
    with suppress(KvError), kvstore.timeout(after_s):
        await work


async def outage(cluster, work, after_s):
    task = asyncio.create_task(work)
    await asyncio.sleep(after_s)
    cluster.inject(ClientWeather(NetworkFaults(reset_per_mille=1000)))
    await asyncio.sleep(8)
    cluster.inject(DELAYED)
    with suppress(KvError):
        await task


async def crash(cluster, work, after_s):
    task = asyncio.create_task(work)
    await asyncio.sleep(after_s)
    cluster.kill("n1")
    await asyncio.sleep(8)
    cluster.start("n1")
    with suppress(KvError):
        await task


def disturb_each_step(cluster, fault, work, check):
    async def scenario():
        cluster.inject(DELAYED)
        await work()
        began = cluster.now
        await work()
        steps = int((cluster.now - began) / STEP_S)
        assert steps >= 6
        for step in range(steps + 1):
            await fault(cluster, work(), (step + 0.5) * STEP_S)
            await check()

    cluster.run(scenario(), patience="1h")


@pytest.mark.each_value_once
@pytest.mark.parametrize("fault", [interrupt, time_out, outage, crash])
@pytest.mark.parametrize("is_contended", [False, True])
def test_a_lock_is_free_and_usable_after_a_fault_in_any_state(cluster, fault, is_contended):
    db = cluster.async_client(timeout=2)
    lock = db.lock("report", ttl=600)

    async def work():
        if is_contended:
            await db.put("report", b"another holder", ttl=0.1)
        async with lock:
            await asyncio.sleep(STEP_S)
            await lock.renew()

    async def check():
        assert lock.lost
        async with db.lock("report", timeout=20):
            pass
        await work()

    disturb_each_step(cluster, fault, work, check)


@pytest.mark.each_value_once
@pytest.mark.parametrize("fault", [interrupt, time_out, outage, crash])
@pytest.mark.parametrize("ending", ["commit", "rollback", "read only"])
def test_a_transaction_is_whole_and_unlocked_after_a_fault_in_any_state(cluster, fault, ending):
    db = cluster.async_client(timeout=2)
    numbers = count()

    async def work():
        value = b"%d" % next(numbers)
        async with db.transaction(strategy="pessimistic") as tx:
            for key in "abc":
                await (tx.get_for_update(key) if ending == "read only" else tx.put(key, value))
            await asyncio.sleep(STEP_S)
            if ending == "rollback":
                await tx.rollback()

    async def check():
        async with db.transaction(strategy="pessimistic") as tx:
            assert len({await tx.get_for_update(key, timeout=20) for key in "abc"}) == 1

    disturb_each_step(cluster, fault, work, check)


def test_reads_that_outlive_their_transaction_lock_nothing(cluster):
    async def scenario(db):
        await db.create_keyspace("other")
        tx = db.transaction(strategy="pessimistic")
        cluster.inject(DELAYED)
        reads = asyncio.gather(tx.get("a"), tx.keyspace("other").get("b"), return_exceptions=True)
        await asyncio.sleep(1.5 * STEP_S)
        await tx.rollback()
        await reads
        await db.keyspace("other").put("b", b"free", timeout=2)

    cluster.run(scenario(cluster.async_client()))


@pytest.mark.parametrize("method", ["commit", "rollback"])
def test_an_interrupt_before_the_first_step_of_a_call_leaves_no_lock(cluster, method):
    async def scenario(db):
        tx = db.transaction(strategy="pessimistic")
        await tx.put("a", b"1")
        done = threading.Lock()
        done.acquire()
        call = _CoroutineCall(getattr(tx, method)(), done)
        call.start(asyncio.get_running_loop())
        call.cancel()
        await db.put("a", b"free", timeout=2)

    cluster.run(scenario(cluster.async_client()))


def test_an_interrupt_before_the_commit_reaches_the_loop_rolls_back(cluster, monkeypatch):
    def interrupted(self):
        raise KeyboardInterrupt

    db = cluster.client()
    monkeypatch.setattr(Transaction, "commit", interrupted)
    with pytest.raises(KeyboardInterrupt), db.transaction(strategy="pessimistic") as tx:
        tx.put("a", b"1")
    db.put("a", b"free", if_absent=True, timeout=2)


def test_an_interrupt_before_the_release_reaches_the_loop_releases_the_lock(cluster, monkeypatch):
    def interrupted(self):
        monkeypatch.undo()
        raise KeyboardInterrupt

    db = cluster.client()
    monkeypatch.setattr(kvstore.Lock, "release", interrupted)
    with pytest.raises(KeyboardInterrupt), db.lock("report", ttl=600):
        pass
    assert not db.exists("report")


def test_a_failed_release_can_be_repeated(cluster):
    db = cluster.client(timeout=2)
    lock = db.lock("report", ttl=600)
    lock.acquire()
    cluster.kill("n1")
    with pytest.raises(KvError):
        lock.release()
    assert lock.lost
    cluster.start("n1")
    lock.release(timeout=20)
    assert not db.exists("report")


@pytest.mark.parametrize("first_holder", ["keeps it", "releases early", "loses it"])
@pytest.mark.detects("lock-objects-have-one-caller")
def test_callers_that_share_a_lock_object_never_release_the_lock_of_another(cluster, first_holder):
    db = cluster.async_client()
    lock = db.lock("report", ttl=600, timeout=5)

    async def first():
        async with lock:
            if first_holder == "releases early":
                await lock.release()
            elif first_holder == "loses it":
                await db.lock("report").force_release()
                with pytest.raises(LockLost):
                    await lock.renew()
            await asyncio.sleep(2)

    async def second():
        async with lock:
            await asyncio.sleep(10)
            await lock.renew()

    async def third():
        with pytest.raises(LockHeld, match="another thread or task"):
            await lock.acquire()

    async def scenario():
        await asyncio.gather(first(), second(), third())
        assert not await db.exists("report")

    cluster.run(scenario())


def test_the_task_that_renews_a_lock_for_its_holder_can_acquire_it_again(cluster):
    db = cluster.async_client()
    lock = db.lock("report", ttl=5)

    async def keep_alive():
        await db.lock("report").force_release()
        with pytest.raises(LockLost):
            await lock.renew()
        await lock.acquire()

    async def scenario():
        async with lock:
            await asyncio.create_task(keep_alive())
            await asyncio.sleep(10)
            assert not lock.lost
        assert not await db.exists("report")

    cluster.run(scenario())
