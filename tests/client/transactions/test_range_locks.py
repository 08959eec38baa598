"""Scans of a repeated pessimistic transaction lock their ranges; with the real client on simulated nodes."""

import asyncio
from functools import partial
from itertools import count

import pytest

from kvstore import independent
from kvstore.client.transactions.attempt import LOCKED_RANGES_MAX
from kvstore.errors import DeadlineExceeded, TransactionConflict
from kvstore.testing import SimCluster
from kvstore.transactions.locks import LockTable
from tests.support.client.steady_load import steadily


@pytest.fixture(params=[1, 8], ids=["one partition", "eight"])
def run(request):
    """Runs a function with two clients."""
    with SimCluster(seed=1) as cluster:
        db, other = cluster.async_client(), cluster.async_client()
        cluster.run(db.create_keyspace("k", partitions=request.param))
        yield lambda work: cluster.run(work(db.keyspace("k"), other.keyspace("k")))


async def second_attempt(db, work):
    """Runs `work` in the second attempt of a pessimistic transaction."""
    tries = count()

    async def attempt(tx):
        if not next(tries):
            await tx.get("elsewhere")
            raise TransactionConflict("once more")
        return await work(tx)

    return await db.run_transaction(attempt, strategy="pessimistic", retries=1)


async def keys_of(tx, prefix):
    return [key async for key in tx.scan(prefix, keys_only=True)]


def put_alone(db, key):
    return db.put(key, b"")


def put_in_batch(db, key):
    return db.put_many({key: b"", f"free:{key}": b""})


def put_with_locks(db, key):
    async def put(tx):
        await tx.put(key, b"")
        await tx.put(f"free:{key}", b"")

    return db.run_transaction(put, strategy="pessimistic")


@pytest.mark.parametrize("put", [put_alone, put_in_batch, put_with_locks])
def test_a_transaction_that_scans_and_writes_commits_beside_writers_of_its_range(run, put):
    async def work(db, other):
        tries = count(1)

        async def count_keys(tx):
            found = len(await keys_of(tx, "a:"))
            await tx.put("count", b"%d" % found)
            return next(tries)

        async with steadily(lambda number: put(other, f"a:{number}")):
            assert await db.run_transaction(count_keys) <= 3

    run(work)


def test_an_atomic_delete_of_a_range_ends_beside_its_writers(run):
    async def work(db, other):
        await db.put_many({f"a:old{number}": b"" for number in range(300)})
        async with steadily(lambda number: other.put(f"a:{number % 20}", b"")):
            assert await db.delete_range("a:", atomic=True) >= 300
        assert not await keys_of(db, "a:old")

    run(work)


def test_consumers_of_a_queue_take_each_item_once_while_it_is_filled(run):
    async def take(tx):
        async for key in tx.scan("job:", limit=1, keys_only=True):
            await tx.delete(key)
            return key

    async def work(db, other):
        await db.put_many({f"job:{number:04}": b"" for number in range(40)})
        async with steadily(lambda number: other.put(f"job:new{number}", b""), writers=1):
            taken = await asyncio.gather(*[db.run_transaction(take) for _ in range(40)])
        assert sorted(taken) == [b"job:%04d" % number for number in range(40)]

    run(work)


@pytest.mark.detects("repeated-scans-lock-their-ranges")
def test_only_writes_into_the_range_wait_and_only_until_the_transaction_ends(run):
    async def work(db, other):
        async def scan(tx):
            await keys_of(tx, "b:")
            inside = asyncio.ensure_future(other.put("b:new", b""))
            await other.put_many({"b9": b"", "b;": b""}, timeout=0.5)
            assert await other.get("b:new", timeout=0.5) is None
            await second_attempt(other, lambda tx: keys_of(tx, "c:"))
            await asyncio.sleep(0.5)
            assert not inside.done()
            return inside

        await asyncio.wait_for(await second_attempt(db, scan), 0.1)

    run(work)


def test_transactions_that_only_read_share_a_range(run):
    async def work(db, other):
        async def scan(tx):
            await keys_of(tx, "a:")
            await asyncio.wait_for(second_attempt(other, lambda inner: keys_of(inner, "a")), 0.5)
            await asyncio.wait_for(second_attempt(other, lambda inner: inner.get("a:1")), 0.5)

        await second_attempt(db, scan)

    run(work)


def test_a_first_attempt_locks_no_range(run):
    async def work(db, other):
        with pytest.raises(TransactionConflict):
            async with db.transaction(strategy="pessimistic") as tx:
                await keys_of(tx, "a:")
                await other.put("a:new", b"", timeout=0.5)
                await tx.put("count", b"0")

    run(work)


def test_a_scan_waits_for_an_older_transaction_until_its_deadline_and_keeps_no_lock(run):
    async def work(db, other):
        older = other.transaction(strategy="pessimistic")
        await older.put("a:1", b"")
        with pytest.raises(DeadlineExceeded, match="could not be locked"):
            await second_attempt(db, lambda tx: keys_of(tx, "a:"))
        await older.commit()
        await other.put_many({f"a:{number}": b"" for number in range(50)}, timeout=0.5)

    run(work)


def test_scans_beyond_the_limit_take_no_locks(run):
    async def work(db, other):
        async def scan(tx):
            for number in range(LOCKED_RANGES_MAX + 1):
                await keys_of(tx, f"{number}:")
            await other.delete(f"{LOCKED_RANGES_MAX}:", timeout=0.5)
            with pytest.raises(DeadlineExceeded):
                await other.delete(f"{LOCKED_RANGES_MAX - 1}:", timeout=0.5)

        await second_attempt(db, scan)

    run(work)


def test_the_release_of_a_range_retries_only_the_requests_of_each_partition(monkeypatch):
    partitions, acquire, tries = 64, LockTable.acquire, []

    def counted(table, *arguments):
        tries.append(table)
        return acquire(table, *arguments)

    async def work(db):
        await db.create_keyspace("k", partitions=partitions)
        space = db.keyspace("k")

        async def scan(tx):
            await keys_of(tx, "a:")
            with independent():
                waiting = [space.transaction(strategy="pessimistic") for _ in range(partitions)]
            puts = asyncio.gather(*[each.put(f"a:{number}", b"") for number, each in enumerate(waiting)])
            await asyncio.sleep(0.1)
            monkeypatch.setattr(LockTable, "acquire", counted)
            return puts

        await (await second_attempt(space, scan))

    with SimCluster(seed=1) as cluster:
        cluster.run(work(cluster.async_client()))
    assert len(tries) <= 4 * partitions


def test_transactions_that_wait_for_a_range_leave_room_in_the_queue_of_the_node():
    async def work(db):
        await db.create_keyspace("k", partitions=16)
        space = db.keyspace("k")

        async def write(tx, key, tries):
            if next(tries):
                await keys_of(tx, "a:")
                await asyncio.sleep(0.1)
                return await tx.put(key, b"")
            await tx.put(key, b"")
            raise TransactionConflict("once more")

        run = partial(space.run_transaction, write, strategy="pessimistic")
        await asyncio.gather(*[run(f"a:{number}", count()) for number in range(12)])

    with SimCluster(seed=1, settings={"limits": {"queue_requests_max": 100}}) as cluster:
        cluster.run(work(cluster.async_client()))


def test_the_lock_of_a_range_does_not_wait_for_writes_in_other_partitions():
    async def work(db, *others):
        await db.create_keyspace("k", partitions=8)

        async def put(number):
            await asyncio.sleep(number % 20 / 5000)  # so that an entry is always in progress
            await others[number % len(others)].keyspace("k").put(f"a:{number}", b"")

        async with steadily(put, writers=64):
            await asyncio.wait_for(second_attempt(db.keyspace("k"), lambda tx: keys_of(tx, "a:")), 0.1)

    with SimCluster(seed=1) as cluster:
        cluster.run(work(*[cluster.async_client() for _ in range(16)]))
