"""All recipes that wait continue after a restore, and end if their keyspace is gone for good."""

import asyncio
from math import inf

import pytest

from kvstore.client.foundation.retries import RESTORE_GAP_S
from kvstore.errors import UnknownKeyspace
from kvstore.layers.queues.queue import JobCounts
from kvstore.testing import SimCluster


@pytest.fixture
def cluster():
    with SimCluster(1) as cluster:
        cluster.client().create_keyspace("app", partitions=2)
        yield cluster


def start_waiters(cluster, keyspace="app"):
    def space():
        return cluster.async_client().keyspace(keyspace)

    async def poll(queue):
        while (job := await queue.take(timeout=1)) is None:
            pass
        return job

    async def observe():
        async for leader in space().election("boss").observe():
            if leader is not None and leader.value == b"second":
                return leader

    waits = [
        space().queue("a").take(),
        poll(space().queue("b")),
        observe(),
        space().election("boss").campaign(b"second"),
        space().lock("lock").acquire(timeout=inf),
        space().lock("limited").acquire(timeout=100),
    ]
    return [asyncio.create_task(each) for each in waits]


async def hold_all(space):
    await space.election("boss").campaign(b"first")
    await space.lock("lock", 600).acquire()
    await space.lock("limited", 600).acquire()


@pytest.mark.parametrize("drop_first", [False, True])
def test_they_continue_in_the_restored_keyspace(cluster, tmp_path, drop_first):
    async def scenario():
        db = cluster.async_client()
        app = db.keyspace("app")
        await db.backup(tmp_path, keyspaces=["app"])
        await hold_all(app)
        lease = app.lease(3, reregister=True)
        await lease.put("api", b"host")
        waiters = start_waiters(cluster)
        await asyncio.sleep(2)
        assert not any(each.done() for each in waiters)

        await db.restore(tmp_path, replace=True, drop_first=drop_first)
        await asyncio.sleep(2)
        await app.queue("a").put(b"")
        await app.queue("b").put(b"")
        assert all(await asyncio.wait_for(asyncio.gather(*waiters), 3))
        assert await app.get("api") == b"host"

    cluster.run(scenario())


async def job_in_backup(db, folder):
    """Return a running job, whose first renewal is due after two seconds, and back it up."""
    queue = db.keyspace("app").queue("a", visibility=6)
    await queue.put(b"")
    job = await queue.take()
    await db.backup(folder, keyspaces=["app"])
    return queue, job


def test_a_job_is_renewed_in_the_restored_keyspace(cluster, tmp_path, caplog):
    async def scenario():
        db = cluster.async_client()
        queue, job = await job_in_backup(db, tmp_path)
        async with job:
            await db.drop_keyspace("app")
            await asyncio.sleep(3)
            await db.restore(tmp_path)
            assert await queue.take(timeout=10) is None
        assert await queue.counts() == JobCounts()

    cluster.run(scenario())
    assert "delivered again" not in caplog.text


def test_a_job_that_ends_during_a_restore_is_finished_afterwards(cluster, tmp_path):
    async def scenario():
        db = cluster.async_client()
        queue, job = await job_in_backup(db, tmp_path)
        async with job:
            await db.drop_keyspace("app")
        await db.restore(tmp_path)
        assert await queue.take(timeout=10) is None

    cluster.run(scenario())


def test_the_renewal_of_a_job_ends_some_time_after_a_drop(cluster, tmp_path, caplog):
    async def scenario():
        db = cluster.async_client()
        _, job = await job_in_backup(db, tmp_path)
        async with job:
            await db.drop_keyspace("app")
            await asyncio.sleep(RESTORE_GAP_S + 5)
            assert "delivered again" in caplog.text
            assert not db._runtime.tasks._releases, "its timer has stopped"

    cluster.run(scenario())


def test_they_end_some_time_after_a_drop(cluster):
    async def scenario():
        db = cluster.async_client()
        await hold_all(db.keyspace("app"))
        waiters = start_waiters(cluster)
        await asyncio.sleep(1)
        await db.drop_keyspace("app")
        await asyncio.sleep(RESTORE_GAP_S + 5)
        assert {type(each.exception()) for each in waiters} == {UnknownKeyspace}

    cluster.run(scenario())


def test_a_misspelled_keyspace_is_reported_at_once(cluster):
    async def scenario():
        waiters = start_waiters(cluster, "ap")
        await asyncio.sleep(0.3)
        assert {type(each.exception()) for each in waiters} == {UnknownKeyspace}

    cluster.run(scenario())
