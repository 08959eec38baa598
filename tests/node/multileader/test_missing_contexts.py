"""Writes whose contexts have not reached the leader."""

import asyncio

from kvstore.testing import SimCluster


def test_a_write_does_not_wait_for_the_context_of_another_one_in_its_call():
    with SimCluster(seed=1, mode="multileader", partitions=1) as cluster:
        far = cluster.client(near=3)
        far.put("warm", b"")
        cluster.partition([3])
        version = far.put("early", b"1")

        async def write():
            db = cluster.async_client(near=1)
            await db.get("free")
            early = asyncio.ensure_future(db.put("early", b"2", context=version, timeout=30))
            await asyncio.ensure_future(db.put("free", b"v", timeout=0.5))
            assert not early.done()
            cluster.heal()
            await early

        cluster.run(write())
        cluster.sleep(2)
        assert far.get_many(["early", "free"]) == {"early": b"2", "free": b"v"}
