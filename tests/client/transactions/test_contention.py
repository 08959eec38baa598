"""With default settings, every caller finishes under contention; with the real client on simulated nodes."""

import asyncio
from collections import Counter
from contextlib import nullcontext
from contextvars import Context
from itertools import count

import pytest

from kvstore.client.aio.locked_update import LOCK_AFTER_CONFLICTS
from kvstore.core.errors import DeadlineExceeded
from kvstore.testing import SimCluster
from tests.support.client.steady_load import steadily


@pytest.fixture
def cluster():
    with SimCluster(seed=1) as cluster:
        yield cluster


def plus_one(value):
    return b"%d" % (int(value or 0) + 1)


async def add_with_lock(db):
    async def add(tx):
        await tx.put("n", plus_one(await tx.get_for_update("n")))

    await db.run_transaction(add, strategy="pessimistic")


def add_by_edit(db):
    return db.increment("n")


@pytest.mark.parametrize("add", [add_with_lock, add_by_edit])
def test_updates_finish_beside_steady_writers(cluster, add):
    db, other, added = cluster.async_client(), cluster.async_client(), count()

    async def write(_):
        await add(other)
        next(added)

    async def scenario():
        async with steadily(write):
            await asyncio.gather(*[db.update("n", plus_one, timeout=0.3) for _ in range(4)])
        assert int(await db.get("n")) == next(added) + 4

    cluster.run(scenario())


def test_no_update_is_lost_when_many_change_the_same_key(cluster):
    db, seen = cluster.async_client(), []

    def change(value):
        seen.append(value)
        return plus_one(value)

    async def scenario():
        await asyncio.gather(*[db.update("n", change) for _ in range(20)])
        assert await db.get("n") == b"20"
        assert 20 < len(seen) < 100, "some were called again, but not all after each success"

    cluster.run(scenario())


def disturbed(other, last):
    """Returns a change that causes conflicts until the key is locked, and then calls `last`."""
    calls = count()

    def change(value):
        if next(calls) >= LOCK_AFTER_CONFLICTS:
            return last(value)
        other.increment("n")
        return b"lost"

    return change


def test_a_locked_update_has_its_prefix_and_ttl(cluster):
    db, other = cluster.client().space("p:"), cluster.client().space("p:")
    assert db.update("n", disturbed(other, plus_one), ttl=60, acks="all") == b"5" == db.get("n")
    assert db.read("n").expires is not None


def test_an_exception_releases_the_lock_of_an_update(cluster):
    db, other = cluster.client(), cluster.client()
    with pytest.raises(ZeroDivisionError):
        db.update("n", disturbed(other, lambda _: 1 // 0))
    assert other.increment("n", timeout=0.2) == 5


def test_a_slow_update_loses_its_lock_but_no_write(cluster):
    db, other = cluster.client(), cluster.client()

    def slow(value):
        if value == b"4":
            other.increment("n", timeout=2)
        return plus_one(value)

    assert db.update("n", disturbed(other, slow)) == b"6" == db.get("n")


@pytest.mark.parametrize("is_changed", [False, True])
def test_a_change_may_take_longer_than_a_transaction(cluster, monkeypatch, is_changed):
    monkeypatch.setattr("kvstore.client.aio.transaction.DURATION_S_MAX", 0.2)
    db, other = cluster.client(), cluster.client()

    def slow(value):
        cluster.sleep(0.3)
        if is_changed and value == b"4":
            other.increment("n")
        return plus_one(value)

    assert db.update("n", disturbed(other, slow), timeout=2) == (b"6" if is_changed else b"5") == db.get("n")


def test_an_update_in_a_session_takes_no_lock(cluster):
    db, other = cluster.client(), cluster.client()
    with db.session() as session:
        assert session.update("n", disturbed(other, plus_one)) == b"5"


@pytest.mark.parametrize("in_session", [False, True])
def test_an_update_ends_at_its_deadline_under_constant_conflicts(cluster, in_session):
    db, other, seen = cluster.client(), cluster.client(), []

    def overtaken(value):
        seen.append(value)
        assert len(seen) < 200, "the update has outlasted its deadline"
        Context().run(other.increment, "n")  # a context of its own, so that the deadline does not end this call
        return b"lost"

    with db.session() if in_session else nullcontext(db) as space, pytest.raises(DeadlineExceeded):
        space.update("n", overtaken, timeout=2)
    assert len(seen) > LOCK_AFTER_CONFLICTS
    assert db.get("n") == b"%d" % len(seen)


def test_the_default_retries_outlast_a_queue_of_older_transactions(cluster):
    db, attempts = cluster.async_client(), Counter()

    async def add(tx, number):
        attempts[number] += 1
        for step in range(6):
            key = f"n:{(number + step * (1 if number % 2 else -1)) % 6}"
            await tx.put(key, plus_one(await tx.get(key)))
        await asyncio.sleep(0.02)

    async def scenario():
        await asyncio.gather(*[db.run_transaction(add, number) for number in range(80)])
        assert [value async for _, value in db.scan("n:")] == [b"80"] * 6

    cluster.run(scenario())
    assert max(attempts.values()) > 11, "older transactions took its locks again and again"


@pytest.mark.parametrize("acks", ["majority", "leader"])
def test_a_locked_update_waits_for_no_replica_that_its_acks_do_not_need(cluster, acks):
    cluster.client().create_keyspace("safe", acks="all")
    cluster.kill(3)
    db, other = cluster.client().keyspace("safe"), cluster.client().keyspace("safe").with_options(acks=acks)
    assert db.update("n", disturbed(other, plus_one), acks=acks) == b"5"
