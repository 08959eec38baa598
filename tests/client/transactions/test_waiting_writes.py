"""Writes that wait for the locks of transactions, with the real client on simulated nodes."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial
from random import Random

import pytest

from kvstore.errors import DeadlineExceeded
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
    partition_id = (await db.where(key)).group
    for other in map(str, range(100)):
        if (await db.where(other)).group == partition_id:
            return other


@pytest.mark.each_value_once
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


async def put_atomically(db, keys):
    async with db.batch(atomic=True) as batch:
        for key in keys:
            batch.put(key, b"new")


async def put_in_transaction(db, keys):
    async with db.transaction() as tx:
        for key in keys:
            await tx.put(key, b"new")


async def put_each(db, keys):
    await db.put_many(dict.fromkeys(keys, b"new"))


@pytest.mark.parametrize("write", [put_each, put_atomically, put_in_transaction])
@pytest.mark.parametrize("exclusive", [False, True])
@pytest.mark.detects("waiting-writes-reserve-their-keys")
def test_a_write_succeeds_although_transactions_always_hold_one_of_its_keys(run, write, exclusive):
    async def work(db):
        keys = ["key", await neighbour_of(db, "key")]

        async def hold(tx, key):
            await (tx.get_for_update(key) if exclusive else tx.get(key))
            await asyncio.sleep(0.04)

        async def keep_holding(number):
            await asyncio.sleep(number * 0.01)
            while not written.done():
                await db.run_transaction(hold, keys[number % 2], strategy="pessimistic")

        written = asyncio.get_running_loop().create_future()
        holders = asyncio.gather(*map(keep_holding, range(4)))
        await asyncio.sleep(0.2)
        try:
            await asyncio.wait_for(write(db, keys), 0.5)
        finally:
            written.set_result(None)
            await holders

    run(work)


def test_a_transaction_that_a_write_waits_for_does_not_wait_for_that_write(run):
    async def work(db):
        keys = ["key", await neighbour_of(db, "key")]
        older = await holder_of(db, "elsewhere")
        holder = await holder_of(db, "key")
        write = asyncio.ensure_future(put_atomically(db, keys))
        await asyncio.sleep(0.1)
        for tx in (holder, older):
            await tx.put(keys[1], b"old", timeout=0.1)
            await tx.commit()
        await write

    run(work)


def test_a_reader_waits_behind_a_write_only_until_that_expires(run):
    async def work(db):
        holder, reader = (db.transaction(strategy="pessimistic") for _ in range(2))
        await holder.get("key")
        write = asyncio.ensure_future(db.put("key", b"", timeout=0.5))
        await asyncio.sleep(0.1)
        assert await reader.get("key", timeout=0.8) is None
        with pytest.raises(DeadlineExceeded):
            await write

    run(work)


def test_a_holder_whose_first_read_was_cancelled_does_not_wait_for_the_write_that_waits_for_it(run):
    async def work(db):
        earlier, tx = await holder_of(db, "key"), db.transaction(strategy="pessimistic")
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(tx.get("key"), 0.05)
        await earlier.commit()  # it gets the lock, and does not learn its age
        await tx.keyspace("default").get("elsewhere")
        write = asyncio.ensure_future(db.put("key", b""))
        await asyncio.sleep(0.05)
        assert await tx.get("key", timeout=0.1) is None
        await tx.commit()
        await write

    run(work)


@asynccontextmanager
async def overlapping_readers(db, keys, seconds):
    """Three pessimistic transactions at a time hold each key, for about `seconds`."""
    rng, is_over = Random(1), False

    async def hold(tx, key):
        await tx.get(key)
        await asyncio.sleep(seconds * rng.uniform(0.8, 1.2))

    async def keep_holding(number):
        await asyncio.sleep(number * seconds / (3 * len(keys)))
        while not is_over:
            await db.run_transaction(hold, keys[number % len(keys)], strategy="pessimistic")

    readers = asyncio.gather(*map(keep_holding, range(3 * len(keys))))
    try:
        yield
    finally:
        is_over = True
        await readers


@pytest.mark.parametrize("delay_s", [0.004, 0.006])
def test_a_write_that_first_waits_for_a_two_phase_commit_reserves_its_key(delay_s):
    async def commit(db):
        async with db.transaction() as tx:
            await tx.keyspace("far").put("key", b"")
            await tx.put("key", b"")

    async def work(db):
        await db.create_keyspace("far", partitions=1)
        await asyncio.gather(db.keyspace("far").get("key"), db.get("key"))
        committed = asyncio.ensure_future(commit(db))
        await asyncio.sleep(delay_s)
        write = asyncio.ensure_future(asyncio.wait_for(db.put("key", b""), 0.2))
        await asyncio.sleep(0.001)
        async with overlapping_readers(db, ["key"], 0.04):
            await asyncio.gather(committed, write)

    with SimCluster(seed=1, partitions=1) as cluster:
        cluster.run(work(cluster.async_client()))


def test_a_write_keeps_its_turn_while_its_free_keys_are_sent_apart(run):
    async def work(db):
        keys = [f"key{number}" for number in range(32)]
        async with overlapping_readers(db, [*keys, "not written"], 1):
            await asyncio.sleep(1.5)
            await db.put_many(dict.fromkeys(keys, b""), timeout=1.5)

    run(work)


def test_a_read_with_a_lock_waits_for_a_write_that_has_passed_the_locks_before_it(run):
    async def work(db):
        until = asyncio.get_running_loop().time() + 0.4

        async def repeat(call):
            rng = Random(1)
            while asyncio.get_running_loop().time() < until:
                await call()
                await asyncio.sleep(rng.random() * 0.004)

        async def replace():  # a conflict fails the test
            async with db.transaction(strategy="pessimistic") as tx:
                await tx.get_for_update("hot")
                await tx.put("hot", b"")

        puts = [partial(db.put, key, b"") for key in ("hot", "a", "b", "c")]
        await asyncio.gather(*map(repeat, [replace, replace, replace, *puts]))

    run(work)


def test_repetitions_of_waiting_puts_do_not_fill_the_queue_of_the_leader():
    async def work(db):
        await db.get("connect")
        tx, puts = await holder_of(db, "hot"), []
        for number in range(10):
            puts.append(asyncio.ensure_future(db.put("hot", bytes([number]) * 100_000, timeout=30)))
            await asyncio.sleep(0.01)
        await asyncio.sleep(16)
        await db.put("free", bytes(200_000), timeout=0.5)
        await tx.put("hot", bytes(200_000))
        await tx.commit(timeout=0.5)
        timestamps = [version.stamp for version in await asyncio.gather(*puts)]
        assert timestamps == sorted(timestamps) and len(await db.history("hot")) == 11

    with SimCluster(seed=1, settings={"limits": {"queue_bytes_max": 4 << 20}}) as cluster:
        cluster.run(work(cluster.async_client()))
