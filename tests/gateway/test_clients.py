"""The clients inside a node reach every partition through that node."""

import asyncio

import pytest

from kvstore.core.errors import KvError
from kvstore.core.ids import OperationId
from tests.support.server.real_nodes import running_cluster


async def test_a_client_inside_a_follower_writes_reads_and_watches_in_every_mode(tmp_path):
    async with running_cluster(tmp_path, 3) as cluster:
        leader = cluster.leader_of(b"k")
        name = next(name for name in cluster.runtimes if name != leader)
        clients, caller = cluster.listeners[name].frontend.clients, cluster.runtimes[name].gate.anonymous
        db = await clients.of(caller)
        assert await clients.of(caller) is db
        for mode in ("leader", "leaderless", "multileader"):
            await db.create_keyspace(mode, mode=mode)
            space = db.keyspace(mode)
            await asyncio.gather(*(space.put(f"k{i}", b"%d" % i) for i in range(20)))
            seen = set()
            async with asyncio.timeout(30), space.watch(prefix="k", snapshot=True) as events:
                async for event in events:
                    seen.add(event.value)
                    if len(seen - {None}) == 20:
                        break
        await db.put("k", b"before")
        await cluster.stop(leader)
        await db.put("k", b"after", timeout=30)
        assert await db.get("k") == b"after"


async def test_requests_for_one_replica_reach_that_replica(tmp_path):
    async with running_cluster(tmp_path, 3) as cluster:
        first, second, _ = [
            await cluster.listeners[name].frontend.clients.of(runtime.gate.anonymous)
            for name, runtime in cluster.runtimes.items()
        ]
        await first.create_keyspace("carts", mode="leaderless")
        await first.keyspace("carts").put("before", b"1", write="all")
        await second.list_keyspaces()
        async with asyncio.timeout(30):
            async with first.keyspace("carts").watch() as events:
                await first.keyspace("carts").put("after", b"2")
                cursor = events.cursor
            async with second.keyspace("carts").watch(since=cursor) as events:
                assert (await anext(events)).key == b"after"
        await cluster.stop(list(cluster.runtimes)[2])
        with pytest.raises(KvError, match="may have"):
            await first.keyspace("carts").outcome(OperationId(7, 1), key="after", timeout=0.5)
