"""Acquisitions and releases of a lock that have little time."""

import asyncio

import pytest

from kvstore.client.rpc.request_batch import is_renewing
from kvstore.errors import LockLost
from kvstore.faults import SlowDisk
from kvstore.testing import SimCluster


def test_the_last_write_of_an_acquisition_is_not_cut_off_by_its_timeout():
    with SimCluster(1) as cluster:
        holder = cluster.async_client().lock("lock")
        waiter = cluster.async_client().lock("lock")

        async def main():
            await holder.acquire()
            cluster.inject(SlowDisk("n1", 400_000, 400_000))
            waiting = asyncio.create_task(waiter.acquire(timeout=3))
            await asyncio.sleep(2.3)
            await holder.release()
            assert await waiting > holder.fence

        cluster.run(main())


@pytest.mark.parametrize("renew", [False, True])
def test_an_acquisition_that_takes_longer_than_the_ttl_returns_a_lock_that_is_held(renew):
    async def main(lock, other):
        cluster.inject(SlowDisk("n1", 2_000_000, 2_000_000))
        acquiring = asyncio.create_task(lock.acquire(timeout=10))
        await asyncio.sleep(1)
        cluster.inject(SlowDisk("n1", 1_000, 1_000))
        await acquiring
        assert lock.remaining > 0.5
        assert not await other.acquire(blocking=False)

    with SimCluster(1) as cluster:
        cluster.run(main(*[cluster.async_client().lock("lock", ttl=1, renew=renew) for _ in range(2)]))


def test_a_ttl_that_is_shorter_than_every_write_is_reported():
    with SimCluster(1) as cluster:
        cluster.inject(SlowDisk("n1", 50_000, 50_000))
        with pytest.raises(LockLost, match="longer ttl"):
            cluster.client().lock("lock", ttl=0.01).acquire(timeout=2)


def test_the_priority_of_leases_outlasts_an_inner_block():
    with SimCluster(1) as cluster:
        db = cluster.async_client()
        cluster.run(db.get("connected"))
        priority = db._runtime.dispatcher.lease_priority
        with priority():
            with priority():
                pass
            assert is_renewing.get()
        assert not is_renewing.get()
