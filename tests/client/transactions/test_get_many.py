"""`get_many` of a transaction reads one snapshot in few requests, with the real client on simulated nodes."""

import asyncio

import pytest

from kvstore import independent
from kvstore.errors import DeadlineExceeded, TransactionConflict
from kvstore.testing import SimCluster
from tests.support.costs.counting import counting_steps

KEYS = [b"key:%d" % number for number in range(40)]
OLD = dict.fromkeys(KEYS, b"old")


@pytest.fixture
def cluster():
    with SimCluster(seed=1) as cluster:
        yield cluster


def filled(cluster):
    """Return a client that knows the size of the values."""
    db = cluster.client()
    db.put_many(OLD)
    db.get_many(KEYS)
    return db


def test_the_first_keys_of_a_transaction_take_one_request(cluster):
    with filled(cluster).transaction() as tx, counting_steps() as counts:
        assert tx.get_many([*KEYS, b"missing"]) == OLD
        assert counts.requests == 1


@pytest.mark.parametrize("earlier", [KEYS[:1], KEYS], ids=["some", "all"])
def test_keys_that_were_read_before_take_no_request_each(cluster, earlier):
    with filled(cluster).transaction() as tx:
        tx.get_many(earlier)
        with counting_steps() as counts:
            assert tx.get_many(KEYS + KEYS) == OLD
        assert counts.requests == 1


@pytest.mark.parametrize("nodes", [3, 6])
@pytest.mark.parametrize("level", ["serializable", "snapshot"])
def test_later_keys_are_of_the_same_snapshot(nodes, level):
    with SimCluster(nodes, seed=1) as cluster:
        db = filled(cluster)
        tx = db.transaction(level=level)
        first = tx.get_many(KEYS[:20])
        db.put_many(dict.fromkeys(KEYS, b"new"))
        assert first | tx.get_many(KEYS[20:]) == OLD
        tx.rollback()


def test_the_commit_validates_every_key(cluster):
    db = filled(cluster)
    with pytest.raises(TransactionConflict), db.transaction() as tx, independent():
        tx.get_many(KEYS)
        db.put(KEYS[-1], b"new")
        tx.put("sum", b"40")


def test_all_keys_share_the_timeout_and_can_be_read_again(cluster):
    with filled(cluster).transaction(timeout=60) as tx:
        cluster.partition(["n1"], ["n2"], ["n3"])
        began = cluster.now
        with pytest.raises(DeadlineExceeded):
            tx.get_many(KEYS, timeout=0.2)
        assert cluster.now - began < 0.3

        cluster.heal()
        with counting_steps() as counts:
            assert tx.get_many(KEYS) == OLD
        assert counts.requests < len(KEYS) / 2


def test_concurrent_calls_see_a_write_between_them(cluster):
    filled(cluster)
    db = cluster.async_client()

    async def work():
        await db.get_many(KEYS)
        async with db.transaction() as tx:
            return await asyncio.gather(tx.get_many(KEYS), tx.put(KEYS[1], b"own"), tx.get_many(KEYS))

    first, _, second = cluster.run(work())
    assert first == second == OLD | {KEYS[1]: b"own"}
