"""Counters that return their sum and that expire, on simulated clusters in virtual time."""

import asyncio
from datetime import timedelta

import pytest

from kvstore import AsyncClient
from kvstore.core.errors import InvalidRequest, PreconditionFailed, WrongMode, WrongType
from kvstore.testing import SimCluster


def test_an_addition_returns_its_sum() -> None:
    with SimCluster(seed=1) as cluster:
        db = cluster.client()
        hits = db.counter("hits")
        assert [hits.increment(), hits.increment(4), hits.increment(-2)] == [1, 5, 3]
        hits.add()
        assert hits.increment(at_most=5) == 5 == hits.value() and db.get("hits") == b"5"
        with pytest.raises(PreconditionFailed, match="would leave the range"):
            hits.increment(at_most=5)
        assert db.map("user").counter("visits").increment() == 1 == db.map("user").value()["visits"]
        assert db.session().counter("hits").increment() == 6
        db.put("plain", b"1")
        with pytest.raises(WrongType):
            db.counter("plain").increment()
        db.create_keyspace("carts", mode="leaderless", conflicts="crdt")
        carts = db.keyspace("carts")
        assert carts.counter("hits").increment() == 1 and carts.read("hits").expires is None
        assert carts.counter("hits", ttl="1h").increment() == 2 and carts.read("hits").expires is not None
        with pytest.raises(WrongMode, match="in leader mode"):
            carts.counter("hits", ttl="1h").increment(at_most=5)


@pytest.mark.parametrize("seed", range(3))
def test_no_sum_is_returned_twice_while_a_leader_fails(seed: int) -> None:
    with SimCluster(seed=seed) as cluster:
        leader = cluster.client().where("hits").leader

        async def add(db: AsyncClient) -> list[int]:
            return [await db.counter("hits").increment(timeout=60) for _ in range(10)]

        async def all_clients() -> list[list[int]]:
            clients = [cluster.async_client(near=node) for node in cluster.nodes if node != leader]
            adding = [asyncio.create_task(add(db)) for db in clients * 3]
            await asyncio.sleep(0.02)
            cluster.kill(str(leader))
            return await asyncio.gather(*adding)

        sums = cluster.run(all_clients())
        assert sorted(each for some in sums for each in some) == list(range(1, 61))
        assert all(some == sorted(some) for some in sums)


def test_a_counter_expires_after_its_first_addition() -> None:
    with SimCluster(seed=1) as cluster:
        db = cluster.client()
        hits = db.counter("hits", ttl="10s")
        hits.add()
        first = db.read("hits")
        assert first.expires is not None and first.written is not None
        assert timedelta(seconds=10) <= first.expires - first.written <= timedelta(seconds=11.1)
        for expected in range(2, 81):  # the time of an addition does not add up
            assert hits.increment() == expected
            cluster.sleep(0.1)
        assert db.counter("hits").increment() == 81
        last = db.read("hits").expires
        assert last is not None and abs(last - first.expires) < timedelta(milliseconds=50)
        cluster.sleep(4)
        assert not db.exists("hits") and hits.value() == 0
        assert hits.increment() == 1


def test_a_counter_without_an_expiry_gets_one() -> None:
    with SimCluster(seed=1) as cluster:
        db = cluster.client()
        db.counter("hits").add(2)
        assert db.read("hits").expires is None
        assert db.counter("hits", ttl=10).increment() == 3 and db.read("hits").expires is not None
        with pytest.raises(InvalidRequest, match="expires only as a whole"):
            db.map("user").counter("visits", ttl=10)
