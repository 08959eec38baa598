"""Locks: one holder at a time, a growing fence, and a resource that refuses stale holders."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import kvstore
from kvstore.client.api.client import AsyncClient
from kvstore.client.sync.loop_thread import LoopThread
from kvstore.core.errors import InvalidRequest, LockHeld, LockLost, WrongMode
from kvstore.data_model.commands import Kind, decode_batch
from kvstore.layers.coordination.lock import AsyncLock
from kvstore.v1 import kv_pb2 as pb
from tests.support.client.fake_cluster import FakeCluster
from tests.support.client.virtual_client import play


class Storage:
    """A resource that records the largest fence it has seen, and refuses smaller ones."""

    def __init__(self) -> None:
        self.fence, self.content = 0, ""

    def write(self, content: str, fence: int) -> None:
        if fence < self.fence:
            raise PermissionError(f"fence {fence} is stale, {self.fence} was here")
        self.fence, self.content = fence, content


@pytest.fixture(scope="module")
def db(tmp_path_factory: pytest.TempPathFactory) -> Iterator[kvstore.Client]:
    with kvstore.open(tmp_path_factory.mktemp("node") / "data") as db:
        yield db


def test_a_stale_holder_is_refused_by_what_the_lock_protects(db: kvstore.Client) -> None:
    storage = Storage()
    slow = db.lock("report", ttl=0.2)
    slow.acquire()
    storage.write("begun by the slow one", fence=slow.fence)
    with db.lock("report", ttl=30, timeout=10) as quick:  # it waits until the slow one's time is up
        assert slow.lost and not quick.lost
        storage.write("done by the quick one", fence=quick.fence)
        with pytest.raises(PermissionError, match="is stale"):
            storage.write("the slow one wakes up and goes on", fence=slow.fence)
    assert storage.content == "done by the quick one"
    with pytest.raises(LockLost, match="expired"):
        slow.release()


def test_an_interrupt_after_the_acquisition_releases_the_lock(
    db: kvstore.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = LoopThread.run

    def interrupted(self: LoopThread, job: Any) -> int:
        run(self, job)
        raise KeyboardInterrupt

    lock = db.lock("interrupted", ttl=300)
    with monkeypatch.context() as patch:
        patch.setattr(LoopThread, "run", interrupted)
        with pytest.raises(KeyboardInterrupt):
            lock.acquire()
    with db.lock("interrupted", timeout=20):
        assert lock.lost


def test_one_at_a_time_and_the_fence_grows(db: kvstore.Client) -> None:
    fences = []
    for _ in range(3):
        with db.lock("jobs") as lock:
            fences.append(lock.fence)
            with pytest.raises(LockHeld, match=r"b'jobs' is held by .+ process \d+"):
                db.lock("jobs", timeout=0.3).acquire()
            with pytest.raises(InvalidRequest, match="already"):
                lock.acquire()
            lock.renew()
            assert lock.fence == fences[-1] and not lock.lost
            assert repr(lock) == f"<Lock b'jobs' held with fence {lock.fence}>"
        assert lock.lost and not db.exists("jobs")
    assert fences == sorted(set(fences))


@pytest.mark.detects("renewals-are-conditional")
def test_a_lock_lost_in_a_block_raises_unless_the_block_raises(db: kvstore.Client) -> None:
    with pytest.raises(LockLost), db.lock("lost") as lock:
        db.lock("lost").force_release()
    with pytest.raises(KeyError), db.lock("lost") as lock:
        db.lock("lost").force_release()
        raise KeyError("its own")
    with db.lock("lost") as lock:
        db.lock("lost").force_release()
        with pytest.raises(LockLost):
            lock.renew()
        with pytest.raises(LockLost, match="acquire it first"):
            lock.renew()
        assert lock.lost


def test_waiters_get_the_lock_one_after_the_other(tmp_path: Path) -> None:
    async def scenario() -> None:
        inside = 0

        async def work(db: AsyncClient) -> int:
            nonlocal inside
            async with db.space("locks:").lock("one", timeout=30) as lock:
                inside += 1
                assert inside == 1
                await asyncio.sleep(0.01)
                inside -= 1
                return lock.fence

        async with await kvstore.open_async(tmp_path / "data") as db:
            fences = await asyncio.gather(*(work(db) for _ in range(8)))
            assert len(set(fences)) == 8

    asyncio.run(scenario())


def test_without_one_leader_there_are_no_locks(db: kvstore.Client) -> None:
    db.create_keyspace("carts", mode="leaderless")
    with pytest.raises(WrongMode, match="two clients could hold the lock"):
        db.keyspace("carts").lock("jobs").acquire()


def test_a_renewal_whose_answer_was_lost_does_not_cost_the_lock() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        def swallow(call: pb.Call) -> bool | None:
            """The leader applies the call, and does not answer."""
            if call.WhichOneof("body") != "write" or decode_batch(call.write.commands).commands[0].kind != Kind.PUT:
                return False
            cluster.execute(leader, cluster.partition_of(b"jobs"), call)
            return None

        async with db.lock("jobs") as lock:
            fence = lock.fence
            leader = cluster.leader_of(b"jobs")
            leader.always = swallow
            with pytest.raises(kvstore.errors.DeadlineExceeded):
                await lock.renew(timeout=0.2)
            leader.always = None
            await lock.renew()
            assert lock.fence == fence and not lock.lost
        assert not await db.exists("jobs")

    play(scenario)


def test_a_waiter_that_loses_a_race_keeps_its_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    wait, bounds = AsyncLock._wait_until_free, []

    async def lose_race(self: AsyncLock, holder: Any, turn: Any, deadline: float, bound_s: float) -> float:
        bounds.append(bound_s)
        await self._keys.delete("jobs")
        bound_s = await wait(self, holder, turn, deadline, bound_s)
        if len(bounds) < 3:
            await self._keys.put("jobs", b"a faster one")
        return bound_s

    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("jobs", b"the first")
        await db.lock("jobs").acquire()

    monkeypatch.setattr(AsyncLock, "_wait_until_free", lose_race)
    play(scenario)
    assert bounds == [0.02, 0.04, 0.08]


def test_a_thread_that_gives_up_leaves_a_shared_lock_to_its_holder(db: kvstore.Client) -> None:
    shared = db.lock("shared", ttl=300, timeout=60)

    def give_up() -> None:
        with pytest.raises((LockHeld, kvstore.errors.DeadlineExceeded)), kvstore.timeout(0.2):
            shared.acquire()

    with ThreadPoolExecutor() as pool:
        with shared:
            fence = shared.fence
            patient = pool.submit(shared.acquire)
            pool.submit(give_up).result()
            shared.renew()
            assert not patient.done()
        assert patient.result() > fence
        shared.release()
