"""Many transactions at once, with the real client on simulated nodes: all succeed, and each costs the same."""

import asyncio

import pytest
from kvstore.errors import TransactionConflict

from kvstore.testing import SimCluster
from kvstore.txn.locks import LockTable


@pytest.fixture
def cluster():
    with SimCluster(seed=1) as cluster:
        cluster.db = cluster.async_client()
        yield cluster


def count_calls(monkeypatch, owner, name):
    calls, original = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *args, **named: calls.append(args) or original(*args, **named))
    return calls


async def increment(tx):
    await tx.put("hot", b"%d" % (int(await tx.get("hot", b"0")) + 1))


@pytest.mark.parametrize("strategy", [None, "pessimistic"])
def test_increments_of_one_key_succeed_with_the_default_retries(cluster, monkeypatch, strategy):
    acquired = count_calls(monkeypatch, LockTable, "acquire")

    async def main():
        await asyncio.gather(*[cluster.db.run_transaction(increment, strategy=strategy) for _ in range(200)])
        return await cluster.db.get("hot")

    assert cluster.run(main()) == b"200"
    assert len(acquired) < 20 * 200


def test_waiting_transactions_cost_other_writes_nothing(cluster, monkeypatch):
    async def wait_and_read(db):
        async with db.transaction(strategy="pessimistic") as tx:
            return await tx.get("hot")

    async def main():
        async with cluster.db.transaction(strategy="pessimistic") as holder:
            await holder.put("hot", b"new")
            waiting = asyncio.gather(*[wait_and_read(cluster.db) for _ in range(100)])
            await asyncio.sleep(0.2)
            acquired = count_calls(monkeypatch, LockTable, "acquire")
            for number in range(20):
                await cluster.db.put(f"other:{number}", b"")
            assert len(acquired) < 50 and not waiting.done()
        return await waiting

    assert cluster.run(main()) == [b"new"] * 100


def test_a_read_of_the_past_passes_a_limited_number_of_versions(cluster, monkeypatch):
    monkeypatch.setattr("kvstore.node.leader.mvcc_store.NEWER_VERSIONS_MAX", 20)

    async def main():
        await cluster.db.put_many({"warm": b"old", "hot": b"old"})
        tx = cluster.db.transaction(level="snapshot")
        await tx.get("other")
        await asyncio.gather(*[cluster.db.put(key, b"new") for key in ["warm"] * 19 + ["hot"] * 20])
        assert await tx.get("warm") == b"old"
        with pytest.raises(TransactionConflict, match="history_versions"):
            await tx.get("hot")

    cluster.run(main())
