"""A node whose disk hangs lets other replicas serve its clients and watches."""

import asyncio

import pytest

from kvstore.faults import SlowDisk
from kvstore.testing import SimCluster

STALL_US = 40_000_000


@pytest.mark.each_value_once
@pytest.mark.parametrize("mode", ["leader", "multileader", "leaderless"])
@pytest.mark.parametrize("is_pinned", [False, True])
def test_calls_and_watches_continue_during_and_after_a_stall(mode, is_pinned):
    async def scenario():
        node = (await cluster.async_client().write("first", b"v")).receipt.node
        db = cluster.async_client(zone=cluster.zone_of(node))
        await db.route_to(node=node if is_pinned else "")
        async with db.watch(prefix="key:") as events:
            await db.put("key:", b"v")
            await anext(events)
            cluster.inject(SlowDisk(node, STALL_US, STALL_US + 1))
            other = cluster.async_client(near=min({*cluster.nodes} - {node}))
            await other.put("stalls", b"v", timeout=20)
            await asyncio.sleep(5)
            cluster.inject(SlowDisk(node, 100, 200))  # from the next fsync on
            session = db.session()
            for number in range(20):
                key = b"key:%d" % number
                async with asyncio.timeout(0.5):
                    await session.put(key, b"v")
                    assert await db.get(key) == await session.get(key) == b"v"
                    assert (await anext(events)).key in (key, key.decode())
                await asyncio.sleep(3)
        if mode != "leader":
            assert (await db.write("last", b"v")).receipt.node == node

    with SimCluster(mode=mode, partitions=1) as cluster:
        cluster.run(scenario())


@pytest.mark.parametrize("mode", ["multileader", "leaderless"])
def test_a_node_serves_reads_itself_if_all_disks_have_stalled(mode):
    with SimCluster(mode=mode, partitions=1) as cluster:
        db = cluster.client(near=1)
        db.put("key", b"v", write="all")
        for node in cluster.nodes:
            cluster.inject(SlowDisk(node, 3_000_000, 3_000_001))
        db.put("stalls", b"v", write="all", timeout=60)
        assert db.read("key").receipt.node == "n1"
