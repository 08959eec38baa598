"""Writes that wait for the locks of transactions, with the real client on simulated nodes."""

import asyncio

import pytest

from kvstore.testing import SimCluster


@pytest.fixture(params=[1, 8], ids=["one partition", "eight"])
def run(request):
    """Runs a function with a client."""
    with SimCluster(seed=1) as cluster:
        db = cluster.async_client()
        cluster.run(db.create_keyspace("k", partitions=request.param))
        yield lambda work: cluster.run(work(db.keyspace("k")))


async def holder_of(db, key):
    tx = db.transaction(strategy="pessimistic")
    await tx.get_for_update(key)
    return tx


async def neighbour_of(db, key):
    group = (await db.where(key)).group
    for other in map(str, range(100)):
        if (await db.where(other)).group == group:
            return other


@pytest.mark.parametrize(("count", "size"), [(10_100, 1), (70, 1_000_000)], ids=["operations", "bytes"])
@pytest.mark.parametrize("writes", [False, True])
def test_a_transaction_ends_although_the_puts_that_wait_for_it_fill_the_in_flight_limit(run, count, size, writes):
    async def work(db):
        tx = await holder_of(db, "hot")
        puts = asyncio.gather(*[db.put("hot", bytes(size)) for _ in range(count)])
        await asyncio.sleep(0.1)
        await tx.get("other", timeout=1)
        if writes:
            await tx.put("hot", b"")
        await tx.commit(timeout=1)
        await puts

    run(work)


def test_a_put_waits_only_for_the_lock_of_its_own_key(run):
    async def work(db):
        other = await neighbour_of(db, "key")
        short, long = await holder_of(db, "key"), await holder_of(db, other)
        puts = [asyncio.ensure_future(db.put(key, b"", timeout=30)) for key in ("key", other)]
        await asyncio.sleep(8)  # the client has repeated the call by now, with growing pauses
        await short.commit()
        await asyncio.wait_for(puts[0], 0.3)
        await long.commit()
        await puts[1]

    run(work)
