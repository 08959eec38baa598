"""The effect of unresponsive nodes and lost messages on clients."""

import asyncio
from itertools import pairwise

import pytest

from kvstore.core.errors import DeadlineExceeded
from kvstore.faults import ClientWeather, NetworkFaults
from kvstore.testing import SimCluster

ELECTION_S_MAX = 0.9


@pytest.mark.parametrize("seed", [1, 5, 6])
def test_a_lost_request_is_retried_and_applied_once(seed: int) -> None:
    """In the end every node has been unresponsive once, and the client still finds one."""
    with SimCluster(seed=seed) as cluster:
        db = cluster.client()
        conditions = NetworkFaults(loss_per_mille=100, reset_per_mille=50, repeat_per_mille=200)
        cluster.inject(ClientWeather(conditions))
        for _ in range(30):
            db.counter("sum").add()
        cluster.heal()
        assert db.counter("sum").value() == 30


def test_without_any_response_the_outcome_is_unknown() -> None:
    with SimCluster(seed=1) as cluster:
        db = cluster.client()
        db.put("a", b"0")
        cluster.inject(ClientWeather(NetworkFaults(loss_per_mille=1_000)))
        with pytest.raises(DeadlineExceeded) as caught:
            db.put("a", b"1", timeout=4)
        assert caught.value.maybe_applied
        cluster.heal()
        assert db.outcome(caught.value).verdict is not None
        db.put("a", b"2", timeout=0.5)


def longest_silence(cluster: SimCluster) -> float:
    """Of a client that writes all the time, while the node that served it is stopped."""

    async def outage() -> float:
        db, result = cluster.async_client(), list[float]()
        node = (await db.write("a", b"x")).receipt.node
        stopped_at = cluster.now + 0.5
        asyncio.get_running_loop().call_at(stopped_at, cluster.pause, node)
        while cluster.now < stopped_at + ELECTION_S_MAX:
            await db.put("a", b"x")
            result.append(cluster.now)
            await asyncio.sleep(0.01)
        return max(later - earlier for earlier, later in pairwise(result))

    return cluster.run(outage())


@pytest.mark.parametrize("seed", range(4))
def test_a_paused_replica_delays_only_the_leaderless_writes_of_the_first_moments(seed: int) -> None:
    """These wait for half of their timeout, because the replica may still execute them."""

    async def durations() -> list[float]:
        async def put_after(delay_s: float) -> float:
            await asyncio.sleep(delay_s)
            began = cluster.now
            await db.put("a", b"x", timeout=2)
            return cluster.now - began

        db = cluster.async_client()
        cluster.pause((await db.write("a", b"x")).receipt.node)
        return await asyncio.gather(*map(put_after, (0, 0.12, 0.5, 1.5)))

    with SimCluster(nodes=5, seed=seed, mode="leaderless", conflicts="lww") as cluster:
        first, *later = cluster.run(durations())
        assert 1 < first < 1.15 and max(later) < 0.05


def test_a_paused_leader_delays_requests_until_the_next_election() -> None:
    with SimCluster(nodes=5, seed=0) as cluster:  # a seed without a split vote
        assert 0.4 < longest_silence(cluster) < ELECTION_S_MAX + 0.1
