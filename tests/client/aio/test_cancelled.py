"""Cancelled calls leave no locks or leases behind."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

import kvstore
from kvstore.client.api.client import AsyncClient
from kvstore.core.errors import DeadlineExceeded, KvError
from kvstore.layers.groups.group_watch import AsyncGroupWatch, PartitionAssignment
from kvstore.testing import SimCluster
from tests.support.client.fake_cluster import FakeCluster
from tests.support.client.virtual_client import client_of, play

TURNS = 30


@pytest.fixture
async def db(tmp_path: Path) -> AsyncIterator[AsyncClient]:
    async with await kvstore.open_async(tmp_path / "data") as db:
        yield db


async def cancelled_after(turns: int, work: Any) -> bool:
    """Return whether the call could be cancelled after this number of turns of the loop."""
    task = asyncio.ensure_future(work)
    for _ in range(turns):
        await asyncio.sleep(0)
    task.cancel()
    return isinstance((await asyncio.gather(task, return_exceptions=True))[0], asyncio.CancelledError)


async def test_a_cancelled_acquire_releases_the_lock(db: AsyncClient) -> None:
    names = [f"lock{turns}" for turns in range(TURNS)]
    given = [name for turns, name in enumerate(names) if await cancelled_after(turns, db.lock(name).acquire())]
    assert given[:3] == names[:3], "later calls may have ended, if the disk is fast"
    for name in given:
        async with db.lock(name, timeout=20):
            pass


async def test_a_cancelled_release_releases_the_lock(db: AsyncClient) -> None:
    for turns in range(1, 10):
        lock = db.lock("report")
        await lock.acquire()
        await cancelled_after(turns, lock.release())
        async with db.lock("report", timeout=20):
            pass


async def test_a_closed_client_releases_a_lock_that_it_was_acquiring(tmp_path: Path) -> None:
    async with await kvstore.open_async(tmp_path / "data") as db:
        names = [b"lock%d" % turns for turns in range(TURNS)]
        given = [name for turns, name in enumerate(names) if await cancelled_after(turns, db.lock(name).acquire())]
    async with await kvstore.open_async(tmp_path / "data") as db:
        held = [key async for key in db.space(codec=kvstore.codecs.stored).scan("lock", keys_only=True)]
    assert given[:3] == names[:3]
    assert set(held) == set(names) - set(given), "those that were taken before they could be cancelled"


async def test_a_cancelled_commit_keeps_no_locks(db: AsyncClient) -> None:
    for turns in range(10):
        tx = db.transaction(strategy="pessimistic")
        await tx.put("a", b"1")
        await tx.put("b", b"2")
        await cancelled_after(turns, tx.commit())
        await tx.rollback()  # as the end of the block does it
        async with db.transaction(strategy="pessimistic") as other:
            values = (await other.get_for_update("a", timeout=20), await other.get_for_update("b"))
            before = (b"0", b"0") if turns else (None, None)
            assert values in (before, (b"1", b"2")), "the commit took effect as a whole, or not at all"
            await other.put("a", b"0")
            await other.put("b", b"0")


def test_a_lock_whose_answer_came_too_late_is_released() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"1")
        partition = cluster.partition_of(b"lock")
        leader = cluster.nodes[partition.leader]
        leader.always = lambda call: None if call.HasField("write") and partition.write(call.write.commands) else False
        with pytest.raises(DeadlineExceeded):
            await db.lock("lock", ttl=300, timeout=0.5).acquire()
        assert b"lock" in partition.rows
        leader.always = None
        async with client_of(cluster) as other, other.lock("lock", ttl=300, timeout=20):
            pass

    play(scenario)


def test_a_lock_whose_answer_comes_while_the_client_closes_is_released() -> None:
    async def is_interrupted(db: AsyncClient, name: str, delay_s: float) -> bool:
        await db.put("a", b"")
        acquiring = asyncio.create_task(db.lock(name, ttl=300).acquire())
        await asyncio.sleep(delay_s)
        await db.close()
        return isinstance((await asyncio.gather(acquiring, return_exceptions=True))[0], KvError)

    with SimCluster(3, partitions=1) as cluster:
        delays_s = {f"lock{step}": step / 1_000 for step in range(15)}
        names = [name for name in delays_s if cluster.run(is_interrupted(cluster.async_client(), name, delays_s[name]))]
        assert names
        assert [name for name in names if cluster.client().lock(name).holder() is not None] == []


async def test_a_consumer_cancelled_while_joining_keeps_no_partitions(
    db: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    claiming, write = asyncio.Event(), PartitionAssignment._write

    async def observed(self: PartitionAssignment, *claim: Any) -> bool:
        claiming.set()
        return await write(self, *claim)

    monkeypatch.setattr(PartitionAssignment, "_write", observed)
    joining = asyncio.create_task(db.watch(group="mailer").__aenter__())
    await claiming.wait()
    joining.cancel()
    await asyncio.wait([joining])
    assert joining.cancelled()
    rows = db.keyspace("watch-groups")
    async with asyncio.timeout(AsyncGroupWatch.lease_s * 0.8):
        members = 1
        while members:
            await asyncio.sleep(0.05)
            members = len([key async for key in rows.scan(keys_only=True) if b"/member/" in key])
    async with db.watch(group="mailer") as events:
        assert len(events._assignment.owned) == 8, "it need not wait for the lease"
