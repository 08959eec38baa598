"""Clients get a distributed lock in the order of their arrival, and a fault of the queue does not block it."""

import asyncio

import pytest

from kvstore import codecs
from kvstore.client.foundation.turn import Turn
from kvstore.core.errors import LockHeld
from kvstore.testing import SimCluster


@pytest.fixture
def cluster():
    with SimCluster(seed=1) as cluster:
        yield cluster


def contend(cluster, clients, callers, hold_s, seconds, meanwhile=None):
    """Return the callers in the order in which they had the lock. Each asks for it again at once."""
    dbs, holders, end = [cluster.async_client() for _ in range(clients)], [], cluster.now + seconds

    async def work(caller):
        while cluster.now < end:
            async with dbs[caller % clients].lock("jobs", timeout=20):
                holders.append(caller)
                await asyncio.sleep(hold_s)
                assert holders[-1] == caller

    async def main():
        await asyncio.gather(*map(work, range(callers)), *([meanwhile()] if meanwhile else []))

    cluster.run(main())
    return holders


@pytest.mark.parametrize(("clients", "callers", "hold_s"), [(2, 2, 3), (3, 3, 0.1), (1, 4, 0.1), (4, 40, 0.02)])
@pytest.mark.detects("lock-holders-take-turns")
def test_a_holder_that_asks_again_waits_for_the_others(cluster, clients, callers, hold_s):
    holders = contend(cluster, clients, callers, hold_s, seconds=3 * callers * hold_s)
    assert len(holders) > 2 * callers
    # The callers of a client share one place, so those of a client that connects first are a turn ahead.
    gap = callers - clients if 1 < clients < callers else callers
    assert all(len(set(holders[at : at + gap])) == gap for at in range(len(holders) - gap))


def test_the_next_client_gets_the_lock_without_polling(cluster):
    assert len(contend(cluster, 3, 3, 0.2, seconds=4)) >= 20


def test_the_queue_forms_again_at_a_new_leader(cluster):
    leaders = {each.leader for each in cluster.client().partitions()}

    async def kill_leader():
        await asyncio.sleep(1)
        cluster.kill(leaders.pop())

    last = contend(cluster, 3, 3, 0.1, seconds=6, meanwhile=kill_leader)[-12:]
    assert [last.count(caller) for caller in range(3)] == [4, 4, 4]


@pytest.mark.parametrize("after_s", [1.1, 1.4])
def test_requests_that_are_repeated_at_a_new_leader_keep_one_place(cluster, after_s):
    (leader,) = {each.leader for each in cluster.client().partitions()}

    async def drain():
        await asyncio.sleep(after_s)
        await cluster.async_client().cluster.drain(leader)

    assert len(contend(cluster, 4, 4, 0.2, seconds=5, meanwhile=drain)) >= 24


def test_a_client_that_stops_in_the_queue_delays_others_once(cluster, monkeypatch):
    stopped, other = cluster.async_client(), cluster.async_client()
    request = Turn._request

    async def stop_after_grant(self, deadline):
        await request(self, deadline)
        if self._runtime is stopped._runtime:
            await asyncio.sleep(100)

    async def main():
        waiters = [asyncio.create_task(stopped.lock("jobs", timeout=60).acquire()) for _ in range(20)]
        await asyncio.sleep(0.1)
        began = cluster.now
        await other.lock("jobs", timeout=60).acquire()
        for waiter in waiters:
            waiter.cancel()
        return cluster.now - began

    monkeypatch.setattr(Turn, "_request", stop_after_grant)
    assert 0.5 < cluster.run(main()) < 1.5


def test_a_cancelled_waiter_leaves_the_queue(cluster):
    first, cancelled, last = (cluster.async_client().lock("jobs") for _ in range(3))

    async def main():
        await first.acquire()
        waiters = []
        for lock in (cancelled, last):
            waiters.append(asyncio.create_task(lock.acquire()))
            await asyncio.sleep(0.05)
        waiters[0].cancel()
        began = cluster.now
        await first.release()
        await waiters[1]
        return cluster.now - began

    assert cluster.run(main()) < 0.1


def test_closed_clients_leave_the_queue(cluster):
    holder, *closed = (cluster.async_client() for _ in range(6))

    async def main():
        async with holder.lock("jobs"):
            waiters = [asyncio.create_task(db.lock("jobs", timeout=60).acquire()) for db in closed for _ in range(2)]
            await asyncio.sleep(0.1)
            await asyncio.gather(*[db.close() for db in closed], *waiters, return_exceptions=True)
        began = cluster.now
        await holder.lock("jobs", timeout=60).acquire()
        return cluster.now - began

    assert cluster.run(main()) < 0.1


def test_the_queue_is_in_the_partition_of_the_lock(cluster):
    db = cluster.async_client()
    route = cluster.run(db._view.route(cluster.now + 5))
    names = [b"%d" % number for number in range(20)]
    assert all(
        route.partition_id_of(Turn(db._runtime, route, name, 1)._key) == route.partition_id_of(name) for name in names
    )


@pytest.mark.parametrize("timeout", [0.1, 1.1, 3])
def test_a_waiter_behind_others_names_the_holder_at_its_timeout(cluster, timeout):
    holder, head, late = (cluster.async_client() for _ in range(3))

    async def main():
        await holder.lock("jobs").acquire()
        waiter = asyncio.create_task(head.lock("jobs", timeout=20).acquire())
        await asyncio.sleep(0.1)
        with pytest.raises(LockHeld, match="is held by client"):
            await late.lock("jobs", timeout=timeout).acquire()
        waiter.cancel()

    cluster.run(main())


def test_the_queue_writes_no_key_and_allows_the_longest_name(cluster):
    db = cluster.client()
    with db.lock("jobs"), db.lock("j" * 480):
        assert set(db.space(codec=codecs.stored).scan(keys_only=True)) == {b"jobs", b"j" * 480}
