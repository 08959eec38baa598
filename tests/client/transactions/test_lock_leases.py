"""The leases of the locks of transactions, on simulated nodes."""

import asyncio

import pytest

from kvstore import independent
from kvstore.client.aio.transaction import AsyncTransaction, begin_attempt
from kvstore.client.transactions.attempt import FIRST_ATTEMPT, Precedence
from kvstore.client.transactions.leases import FIRST_LEASE_S, LeasedAttempt
from kvstore.core.errors import DeadlineExceeded
from kvstore.testing import SimCluster


def test_the_lock_of_a_range_is_renewed_until_the_transaction_ends():
    async def work(db):
        await db.create_keyspace("k", partitions=4)
        space, keys = db.keyspace("k"), [f"a:{number}" for number in range(20)]
        earlier = Precedence(1, frozenset({("k", b"a:1")}))
        attempt = begin_attempt(space._view, "pessimistic", "serializable", None, earlier)
        async with AsyncTransaction(space._view, attempt) as tx:
            with independent():
                assert not [key async for key in tx.scan("a:")]
                await tx.put("a:1", b"")
                await asyncio.sleep(2 * attempt.lease_s)
                puts = [space.put(key, b"", timeout=0.2) for key in keys]
                assert {type(each) for each in await asyncio.gather(*puts, return_exceptions=True)} == {
                    DeadlineExceeded
                }
        await space.put_many(dict.fromkeys(keys, b""), timeout=0.2)

    with SimCluster(seed=1) as cluster:
        cluster.run(work(cluster.async_client()))


def follower_of(cluster, key):
    db = cluster.client()
    db.put(key, b"0")
    return next(node for node in cluster.nodes if node != str(db.where(key).leader))


@pytest.mark.parametrize(("earlier", "seconds"), [(FIRST_ATTEMPT, FIRST_LEASE_S + 1), (Precedence(), 4)])
def test_the_locks_of_a_vanished_client_end(earlier, seconds):
    with SimCluster(seed=1) as cluster:
        home = follower_of(cluster, "a")
        tx = cluster.async_client(near=home).begin_transaction("pessimistic", "serializable", None, earlier)
        cluster.run(tx.get_for_update("a"))
        cluster.partition([home])
        cluster.client().put("a", b"1", timeout=seconds)


def test_a_slow_transaction_keeps_its_lock_after_a_lost_renewal():
    with SimCluster(seed=1) as cluster:
        home = follower_of(cluster, "a")
        with cluster.client(near=home).transaction(strategy="pessimistic") as tx:
            tx.increment("a")
            cluster.partition([home])
            cluster.sleep(6)
            cluster.heal()
            with pytest.raises(DeadlineExceeded):
                cluster.client().put("a", b"7", timeout=2 * FIRST_LEASE_S)


def test_a_function_that_blocks_its_event_loop_succeeds_in_its_first_attempt_with_locks(monkeypatch):
    monkeypatch.setattr(LeasedAttempt, "_renew", lambda self: None)
    with SimCluster(1) as cluster:
        db = cluster.client()
        results = []

        @db.transactional(retries=2)
        def slow(tx):
            tx.increment("a")
            cluster.sleep(20)

        def rival():
            while not results and cluster.now < 100:
                db.increment("a", timeout=30)
                cluster.sleep(1)

        cluster.concurrently(lambda: results.append(slow()), rival)
        assert results
