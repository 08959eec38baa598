"""A lock is renewed, except that of `acquire()` with a chosen ttl, unless `renew` says otherwise."""

import asyncio

import pytest

from kvstore.errors import InvalidRequest, LockLost
from kvstore.testing import SimCluster


@pytest.fixture
def cluster():
    with SimCluster(1) as cluster:
        yield cluster


def is_free(cluster):
    return not cluster.client().exists("report")


def test_a_block_keeps_its_lock_beyond_the_ttl(cluster):
    with cluster.client().lock("report") as lock:
        cluster.sleep(70)
        assert not cluster.client().lock("report").acquire(blocking=False)
        assert not lock.wait_lost(1)
    assert is_free(cluster)


def test_an_asyncio_block_keeps_its_lock_while_other_tasks_wait_for_the_same_object(cluster):
    db = cluster.async_client()
    lock = db.lock("report", ttl=3, timeout=60)
    steps = []

    async def work():
        async with lock:
            steps.append("enter")
            await asyncio.sleep(10)
            steps.append("leave")

    async def main():
        await asyncio.gather(work(), work(), lock.acquire())
        await asyncio.sleep(4)
        assert lock.lost and not await db.exists("report")

    cluster.run(main())
    assert steps == ["enter", "leave"] * 2


def test_a_bare_acquire_ends_with_its_ttl_even_after_a_block(cluster):
    lock = cluster.client().lock("report", ttl=3)
    with lock:
        pass
    assert lock.acquire()
    with pytest.raises(InvalidRequest, match="renew=True"):
        lock.wait_lost(1)
    cluster.sleep(4)
    assert lock.lost and is_free(cluster)


def test_a_lock_without_a_ttl_lasts_until_its_release_or_the_end_of_its_client(cluster):
    db = cluster.client()
    lock = db.lock("report")
    lock.acquire()
    cluster.sleep(100)
    assert not (lock.lost or is_free(cluster))
    lock.release()

    assert db.lock("report").acquire(blocking=False)
    db.close()
    cluster.sleep(31)
    assert is_free(cluster)


def test_a_block_that_acquires_its_lock_again_still_renews_it(cluster):
    with cluster.client().lock("report", ttl=3) as lock:
        lock.release()
        lock.acquire()
        cluster.sleep(10)
        assert not is_free(cluster)


def test_the_option_overrides_both_defaults(cluster):
    db = cluster.client()
    with pytest.raises(LockLost), db.lock("report", ttl=3, renew=False):
        cluster.sleep(4)

    db.lock("report", ttl=3, renew=True).acquire()
    cluster.sleep(10)
    assert not is_free(cluster)


def test_the_lock_of_a_block_expires_when_its_client_is_gone(cluster):
    db = cluster.client()
    db.lock("report", ttl=3).__enter__()
    db.close()
    cluster.sleep(4)
    assert is_free(cluster)
