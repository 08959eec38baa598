"""Real nodes: three nodes become six, and the 8 partitions of a leader keyspace 32, under a checked load."""

import asyncio
from itertools import count

import pytest

from kvstore import AsyncClient
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology

pytestmark = [pytest.mark.cluster, pytest.mark.heavy]

TIMEOUT_S = 300.0
ACCOUNTS = [f"account:{number}" for number in range(6)]
ROWS = {f"row:{number}".encode(): b"%d" % number for number in range(5_000)}
PAUSE_S = 0.02


class Load:
    """Every call must succeed, and every result is known beforehand."""

    def __init__(self, db):
        self.db = db
        self.is_over = False
        self.sent = []

    async def rounds(self):
        for number in count(1):
            if self.is_over:
                return
            yield number
            await asyncio.sleep(PAUSE_S)

    async def increment(self):
        async for number in self.rounds():
            assert await self.db.increment("hits") == number

    async def compare_and_set(self):
        version = await self.db.put("held", b"0")
        async for number in self.rounds():
            version = await self.db.put("held", b"%d" % number, if_version=version)

    async def transfer(self):
        async def add_to_all(tx):
            found = {int(await tx.get(key) or 0) for key in ACCOUNTS}
            for key in ACCOUNTS:
                await tx.put(key, b"%d" % (max(found) + 1))
            return found

        async for number in self.rounds():
            assert await self.db.run_transaction(add_to_all) == {number - 1}

    async def send(self):
        async for number in self.rounds():
            await self.db.put(f"mail:{number}", b"x")
            self.sent.append(b"mail:%d" % number)


async def grow(cluster):
    async with AsyncClient(cluster.url, timeout=TIMEOUT_S) as db, AsyncClient(cluster.url) as operator:
        assert (await db.info()).partitions == 8
        await db.put_many(ROWS)
        load = Load(db)
        received = set()

        async def receive(events):
            async for event in events:
                received.add(event.key)

        async with db.watch(prefix="mail:") as events, db.lock("lock", ttl=60, renew=True) as held:
            receiving = asyncio.create_task(receive(events))
            async with asyncio.TaskGroup() as tasks:
                for work in (load.increment, load.compare_and_set, load.transfer, load.send):
                    tasks.create_task(work())
                for _ in range(3):
                    await asyncio.to_thread(cluster.add_node)
                await operator.cluster.spread("default", timeout=TIMEOUT_S)
                await operator.cluster.wait(timeout=TIMEOUT_S)
                await operator.alter_keyspace("default", partitions=32)
                await operator.cluster.wait(timeout=TIMEOUT_S)
                load.is_over = True

            async with asyncio.timeout(TIMEOUT_S):
                while received != set(load.sent) and not receiving.done():  # noqa: ASYNC110
                    await asyncio.sleep(PAUSE_S)
            assert not receiving.done(), receiving.result()
            receiving.cancel()

        async with db.lock("lock") as later:
            assert later.fence > held.fence
        assert await db.get_many(ROWS) == ROWS
        partitions = await db.partitions()
        assert len(partitions) == 32
        assert len({node for each in partitions for node in each.replicas}) == 6


def test_no_call_fails_while_the_nodes_double_and_the_partitions_quadruple(tmp_path):
    with ProcessCluster.create(Topology.plain(3, name="grow"), folder=tmp_path / "grow") as cluster:
        asyncio.run(grow(cluster))
