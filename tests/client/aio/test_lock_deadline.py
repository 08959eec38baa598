"""A lock that becomes free just before the timeout of a waiting client."""

import asyncio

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
