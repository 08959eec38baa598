"""A value that a prepared transaction has read does not expire visibly before the decision."""

import asyncio

import pytest

from kvstore.faults import NetworkFaults, Weather
from kvstore.testing import SimCluster


async def get(space):
    return await space.get("lease")


async def scan(space):
    return [key async for key in space.scan()]


async def get_with_lock(space):
    async with space.transaction(strategy="pessimistic") as tx:
        return await tx.get("lease")


@pytest.mark.parametrize(("check", "observe"), [(get, get), (get, scan), (scan, get), (get, get_with_lock)])
@pytest.mark.detects("expired-reads-wait")
def test_a_reader_that_finds_the_value_expired_also_finds_the_commit(check, observe):
    async def write_under_lease():
        async with writer.transaction() as tx:
            await tx.keyspace("work").put("result", b"done")
            assert await check(tx.keyspace("leases"))

    async def scenario():
        await reader.keyspace("leases").put("lease", b"mine", ttl=0.2)
        commit = asyncio.create_task(write_under_lease())
        await asyncio.sleep(0.3)
        assert not commit.done()
        assert not await observe(reader.keyspace("leases"))
        found = await reader.keyspace("work").get("result")
        await commit
        assert found == b"done"

    with SimCluster(3) as cluster:
        db = cluster.client()
        for name in ("work", "leases"):
            db.create_keyspace(name, partitions=1, replicas=1)
        cluster.sleep(1)
        primary, participant = (db.keyspace(name).partitions()[0].leader for name in ("work", "leases"))
        cluster.inject(Weather(NetworkFaults(delay_us_min=600_000, delay_us_max=601_000), ((participant, primary),)))
        writer, reader = cluster.async_client(), cluster.async_client()
        cluster.run(scenario())
