"""A restarted leader gives new clients no old values, and serves them again when it has caught up."""

import asyncio

import pytest

from kvstore.testing import SimCluster


@pytest.mark.parametrize("nodes", [3, pytest.param(9, marks=pytest.mark.heavy)])
def test_new_clients_read_what_a_restarted_leader_has_missed(nodes):
    with SimCluster(nodes, seed=1, mode="multileader", conflicts="lww", partitions=1) as cluster:
        db = cluster.client()
        node = db.write("price", b"old", write="all").receipt.node
        cluster.stop(node)
        db.put("price", b"new", write=2)
        cluster.sleep(5)

        async def read(after_s):
            await asyncio.sleep(after_s)
            async with cluster.async_client(near=node) as new_client:
                return await new_client.read("price")

        async def restart_and_read():
            cluster.start(node)
            return await asyncio.gather(*(read(number / 10) for number in range(25)))

        records = cluster.run(restart_and_read())
        assert [record.value for record in records] == [b"new"] * 25
        assert records[-1].receipt.node == node
