"""Transactions that only read, beside writers, with the real client on simulated nodes."""

import asyncio

import pytest

from kvstore.core.errors import TransactionConflict
from kvstore.sim.faults import ClockJump
from kvstore.testing import SimCluster

KEYS = [b"key:%d" % i for i in range(12)]


@pytest.fixture
def db():
    with SimCluster(seed=1) as cluster:
        db = cluster.client()
        db.put_many(dict.fromkeys(KEYS, b"old"))
        yield db


def read_during_write(db, *, scans=False, also=None):
    with db.transaction() as tx:
        tx.get(KEYS[0])
        db.put_many(dict.fromkeys(KEYS, b"new"))
        if also is not None:
            tx.keyspace(also).get("other")
        return {value for _, value in tx.scan("key:")} if scans else {tx.get(key) for key in KEYS}


@pytest.mark.parametrize("scans", [False, True])
def test_reads_in_a_keyspace_of_one_group_do_not_conflict(db, scans):
    assert read_during_write(db, scans=scans) == {b"old"}


def test_reads_in_two_keyspaces_are_validated(db):
    db.create_keyspace("second")
    with pytest.raises(TransactionConflict):
        read_during_write(db, also="second")


def test_reads_in_two_groups_are_validated(db):
    moved = db.where(KEYS[1])
    db.hand_over(moved.group, moved.replicas[1].id)
    with pytest.raises(TransactionConflict):
        read_during_write(db)


@pytest.mark.parametrize("partitions", [1, 8])
def test_reads_whose_locks_were_lost_are_validated_although_the_transaction_has_a_snapshot(partitions):
    async def work(client):
        await client.create_keyspace("k", partitions=partitions)
        db = client.keyspace("k")
        await db.put_many(dict.fromkeys(KEYS, b"old"))
        async with db.transaction(strategy="pessimistic") as tx:
            attempt, deadline = tx._attempt, tx._deadline(None)
            await attempt.now_ms(await db._route(deadline), KEYS[0], deadline)
            await tx.get(KEYS[0])
            place = await db.where(KEYS[0])
            await client.transfer_leader(place.group, place.replicas[1].id)
            await db.put_many(dict.fromkeys(KEYS, b"new"))
            await tx.get(KEYS[1])

    with SimCluster(seed=1) as cluster, pytest.raises(TransactionConflict):
        cluster.run(work(cluster.async_client()))


@pytest.mark.parametrize("how", ["get", "spanning", "scan"])
def test_a_value_that_a_snapshot_found_expired_does_not_return_with_a_slower_clock(how):
    async def work(cluster):
        db = cluster.async_client()
        await db.put("lease", b"mine", ttl=1)
        place = await db.where("lease")
        slow = next(name for name in cluster.nodes if name != place.leader)
        cluster.inject(ClockJump(slow, -3_000))
        await asyncio.sleep(0.9)
        async with db.transaction() as tx:  # the log is closed beyond the expiry
            await tx.get(KEYS[0])
        await db.put("short", b"", ttl=0.05)  # after its expiry, the next entry for the time is not due at once
        await asyncio.sleep(0.11)
        async with db.transaction() as tx:
            if how == "scan":
                assert [key async for key, _ in tx.scan("lease", limit=1)] == []
            else:
                await tx.get(KEYS[0])
                assert not any(await asyncio.gather(*map(tx.get, ["lease", *(KEYS if how == "spanning" else ())])))
        await db.transfer_leader(place.group, slow)
        return await db.get("lease")

    with SimCluster(seed=1) as cluster:
        assert cluster.run(work(cluster)) is None
