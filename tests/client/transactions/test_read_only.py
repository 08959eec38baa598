"""Transactions that only read, beside writers, with the real client on simulated nodes."""

import pytest

from kvstore.core.errors import TransactionConflict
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
