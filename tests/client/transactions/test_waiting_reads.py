"""Reads beside a prepared transaction whose primary is down."""

import asyncio

import pytest

from kvstore.testing import SimCluster

FREE = [f"k{number}" for number in range(16)]


async def prepare_without_decision(cluster, db, partitions):
    """Leave a write of "locked" prepared. Return its keyspace and the primary's node, which is paused."""
    await db.create_keyspace("data", partitions=partitions)
    await db.create_keyspace("primary", partitions=1, replicas=1)
    await asyncio.sleep(1)
    data, primary = db.keyspace("data"), (await db.keyspace("primary").partitions())[0].leader
    for partition in await data.partitions():
        await db.hand_over(partition.group, next(node for node in cluster.nodes if node != primary))
    await data.put_many(dict.fromkeys(["locked", *FREE], b"old"))
    await db.keyspace("primary").get("key")
    transaction = db.keyspace("primary").transaction()
    await transaction.put("key", b"new")
    await transaction.keyspace("data").put("locked", b"new")
    cluster.slow(primary, 100)
    commit = asyncio.ensure_future(transaction.commit())
    await asyncio.sleep(0.15)
    cluster.pause(primary)
    await asyncio.sleep(0.2)
    commit.cancel()
    return data, primary


@pytest.mark.parametrize("partitions", [1, 2])
def test_a_get_waits_only_for_its_own_key(partitions):
    async def work(db):
        data, primary = await prepare_without_decision(cluster, db, partitions)
        locked = asyncio.ensure_future(data.get("locked"))
        assert await asyncio.gather(*(data.get(key, timeout=0.5) for key in FREE)) == [b"old"] * len(FREE)
        assert not locked.done()
        cluster.resume(primary)
        assert await locked == b"new"

    with SimCluster(seed=1) as cluster:
        cluster.run(work(cluster.async_client()))


@pytest.mark.parametrize("partitions", [1, 2])
def test_get_many_still_reads_a_partition_at_one_instant(partitions):
    async def work(db):
        data, primary = await prepare_without_decision(cluster, db, partitions)
        route = db._runtime.cluster_map.route("data")
        free = next(key for key in FREE if route.partition_id_of(key.encode()) == route.partition_id_of(b"locked"))
        single, many = asyncio.ensure_future(data.get(free)), asyncio.ensure_future(data.get_many([free, "locked"]))
        assert await single == b"old"
        await data.put(free, b"new")
        cluster.resume(primary)
        assert await many == {free: b"new", "locked": b"new"}

    with SimCluster(seed=1) as cluster:
        cluster.run(work(cluster.async_client()))
