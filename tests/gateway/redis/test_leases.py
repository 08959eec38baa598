"""The short leases of the gateway's transactions, on simulated nodes."""

import asyncio

from kvstore.client.aio.transaction import AsyncTransaction, begin_attempt
from kvstore.client.transactions.attempt import Precedence
from kvstore.core.errors import DeadlineExceeded
from kvstore.gateway.redis.leases import LeasedAttempt
from kvstore.testing import SimCluster


def test_the_lock_of_a_range_is_renewed_until_the_transaction_ends():
    async def work(db):
        await db.create_keyspace("k", partitions=4)
        space, keys = db.keyspace("k"), [f"a:{number}" for number in range(20)]
        earlier = Precedence(1, frozenset({("k", b"a:1")}))
        attempt = begin_attempt(space._view, "pessimistic", "serializable", None, earlier, LeasedAttempt)
        async with AsyncTransaction(space._view, attempt) as tx:
            assert not [key async for key in tx.scan("a:")]
            await tx.put("a:1", b"")
            await asyncio.sleep(2 * LeasedAttempt.lease_s)
            puts = [space.put(key, b"", timeout=0.2) for key in keys]
            assert {type(each) for each in await asyncio.gather(*puts, return_exceptions=True)} == {DeadlineExceeded}
        await space.put_many(dict.fromkeys(keys, b""), timeout=0.2)

    with SimCluster(seed=1) as cluster:
        cluster.run(work(cluster.async_client()))
