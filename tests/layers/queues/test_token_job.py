"""The token of a job leads any client to it, whichever answers were lost, until another worker has taken the job."""

import asyncio

import pytest

from kvstore import JobCounts, errors
from kvstore.layers.queues.token_job import TokenJob, token_of
from kvstore.testing import SimCluster


@pytest.fixture
def cluster():
    with SimCluster(partitions=2) as cluster:
        yield cluster


async def take_new(db, **settings):
    queue = db.queue("q", visibility=10, **settings)
    await queue.put(b"work")
    return queue, token_of(await queue.take())


def test_the_first_token_outlasts_all_extensions(cluster):
    async def scenario():
        queue, token = await take_new(cluster.async_client())
        job = TokenJob(cluster.async_client().queue("q"), token)
        for pause in (0, 0.1, 3, 9.5, 9.5, 0, 9.5):
            assert await queue.take(timeout=pause) is None
            await asyncio.gather(job.extend(), job.extend())
        assert await job.finish()
        assert await queue.counts() == JobCounts()

    cluster.run(scenario())


def test_an_extension_is_little_longer_than_the_visibility(cluster):
    async def scenario():
        db = cluster.async_client()
        queue, token = await take_new(db)
        for _ in range(20):
            token = await TokenJob(db.queue("q"), token).extend()
        assert (await queue.take(timeout=12)).attempt == 2

    cluster.run(scenario())


def test_an_expired_job_can_be_finished_until_another_worker_takes_it(cluster):
    async def scenario():
        db = cluster.async_client()
        _, token = await take_new(db)
        job = TokenJob(db.queue("q"), await TokenJob(db.queue("q"), token).extend())
        await asyncio.sleep(60)
        assert await job.finish()
        with pytest.raises(errors.LockLost, match="Unless an earlier call"):
            await job.finish()

    cluster.run(scenario())


def test_a_token_does_not_reach_its_job_after_a_requeue(cluster):
    async def scenario():
        db = cluster.async_client()
        queue, token = await take_new(db, attempts=1)
        old = TokenJob(db.queue("q"), token)
        assert await old.retry(None, "failed")
        await queue.requeue_all()
        assert (await queue.take()).attempt == 1
        assert not await old.finish()
        assert await queue.counts() == JobCounts(running=1)

    cluster.run(scenario())


def test_a_finish_that_races_with_extensions_removes_the_job(cluster):
    async def scenario():
        db = cluster.async_client()
        for _ in range(10):
            queue, token = await take_new(db)
            extending, finishing = (TokenJob(cluster.async_client().queue("q"), token) for _ in range(2))
            _, was_held = await asyncio.gather(extending.extend(), finishing.finish(), return_exceptions=True)
            assert was_held is True
            assert await queue.counts() == JobCounts()

    cluster.run(scenario())


def test_a_token_belongs_to_its_keyspace(cluster):
    async def scenario():
        db = cluster.async_client()
        _, token = await take_new(db)
        with pytest.raises(errors.InvalidRequest, match="not the token of a job of this queue"):
            TokenJob(db.keyspace("other").queue("q"), token)

    cluster.run(scenario())
