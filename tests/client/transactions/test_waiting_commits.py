"""Commits that wait for a prepared transaction; with the real client on simulated nodes."""

import asyncio

import pytest

from kvstore.core.errors import TransactionConflict
from kvstore.testing import SimCluster


def test_a_waiting_commit_of_several_partitions_gets_a_conflict_if_its_key_is_locked_meanwhile():
    async def work(cluster, db):
        for name, node in (("near", "n1"), ("far", "n2")):
            await db.create_keyspace(name, partitions=2)
            for partition in await db.keyspace(name).partitions():
                await db.hand_over(partition.group, node)
            await db.keyspace(name).put_many({f"k{number}": b"" for number in range(8)})
        near = db.keyspace("near")
        prepared, waiting, locking = near.transaction(), near.transaction(), near.transaction(strategy="pessimistic")
        await prepared.get("k0")
        await prepared.keyspace("far").put("k0", b"")
        for number in range(8):
            await waiting.put(f"k{number}", b"new")

        cluster.slow((await db.keyspace("far").partitions())[0].leader, 100)
        first = asyncio.ensure_future(prepared.commit())
        await asyncio.sleep(0.45)  # it is prepared in "near", and not decided yet
        second = asyncio.ensure_future(waiting.commit())
        await asyncio.sleep(0.02)
        assert not second.done()
        await locking.get("k0")
        with pytest.raises(TransactionConflict):
            await second
        await first
        assert await near.get("k1") == b""

    with SimCluster(seed=1) as cluster:
        cluster.run(work(cluster, cluster.async_client()))
