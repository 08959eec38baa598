"""Unresponsive nodes: requests go to others long before the deadline, are applied once, and cause no flood."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from kvstore.client.api.client import AsyncClient
from kvstore.client.rpc.request_timeouts import LEADER_TIMEOUT_S, TIMEOUT_S_MIN, WELCOME_TIMEOUT_S
from kvstore.client.rpc.retry_policy import BUDGET_MAX, BUDGET_PER_RESPONSE
from kvstore.core.errors import DeadlineExceeded
from kvstore.faults import NetworkFaults, Weather
from kvstore.testing import SimCluster
from kvstore.v1 import kv_pb2 as pb
from tests.support.client import virtual_client
from tests.support.client.fake_cluster import FakeCluster
from tests.support.client.fake_leaderless import FakeLeaderlessCluster
from tests.support.client.virtual_time import now

NOTICED_S = TIMEOUT_S_MIN + 0.05
"""By then the client has replaced an unresponsive replica by another one, which has answered."""


def play(scenario: Callable[[FakeLeaderlessCluster, AsyncClient], Awaitable[Any]], conflicts: str = "lww") -> None:
    """A keyspace in which any replica serves requests."""

    async def with_cluster(cluster: FakeCluster, db: AsyncClient) -> None:
        assert isinstance(cluster, FakeLeaderlessCluster)
        await scenario(cluster, db)

    virtual_client.play(with_cluster, FakeLeaderlessCluster(conflicts))


def test_an_unresponsive_coordinator_is_replaced_at_once_except_for_the_writes_that_it_has() -> None:
    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        cluster.coordinator_of(b"a").paused = True
        began = now()
        write = asyncio.create_task(db.put("a", b"1", timeout=4))
        await db.get("a")
        assert TIMEOUT_S_MIN <= now() - began < NOTICED_S
        began = now()
        await db.put("a", b"2")
        assert now() - began < 0.01, "it is not asked while it is silent"
        await write
        assert now() - began == pytest.approx(2, abs=NOTICED_S)
        executed = cluster.partition(b"a").executed
        assert len(executed) == len(set(executed)) == 3

    play(scenario)


def test_a_node_is_used_again_after_any_message_from_it() -> None:
    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        first = cluster.coordinator_of(b"a")
        first.paused = True
        await db.put("a", b"1")
        first.paused = False
        await asyncio.sleep(1.1)
        first.requests.clear()
        await db.put("a", b"2")
        assert len(first.requests) == 1

    play(scenario)


def test_the_first_answer_counts_even_from_a_node_that_timed_out() -> None:
    """This holds even if another operation of the same call was cancelled meanwhile."""

    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        slow, *others = cluster.requested(b"a")
        cluster.nodes[slow].latency_s = 0.2
        for name in others:
            cluster.nodes[name].paused = True
        began = now()
        left, written = await asyncio.gather(
            db.put("a", b"1", timeout=0.3), db.put("a", b"2", timeout=0.5), return_exceptions=True
        )
        assert now() - began == pytest.approx(0.4, abs=0.02)
        assert isinstance(left, DeadlineExceeded) and written == (await db.read("a")).version
        assert not db._runtime.dispatcher.pending and db._runtime.in_flight_limit.operations_free == 10_000

    play(scenario)


def test_a_write_that_was_sent_to_several_nodes_is_reported_as_repeated() -> None:
    """Also if the first node answers: both may have applied it, which gives two siblings in leaderless mode."""

    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        assert not (await db.write("a", b"0")).receipt.repeated
        slow, *others = cluster.requested(b"a")
        cluster.nodes[slow].latency_s = 0.2
        for name in others:
            cluster.nodes[name].latency_s = 1.0
        written = await db.write("a", b"1", timeout=0.5)
        assert written.receipt.node == slow and written.receipt.repeated

    play(scenario)


def test_a_leaderless_counter_update_is_never_sent_twice() -> None:
    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        await db.counter("a").add()
        cluster.coordinator_of(b"a").paused = True
        with pytest.raises(DeadlineExceeded) as caught:
            await db.counter("a").add(timeout=3)
        assert caught.value.maybe_applied
        began = now()
        await db.counter("a").add()
        assert now() - began < 0.01, "but the next one goes elsewhere"

    play(scenario, "crdt:counter")


def test_a_request_that_a_node_never_accepted_goes_to_another_node() -> None:
    """A stopped process accepts connections, and never sends a welcome."""

    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        first = cluster.coordinator_of(b"a")
        first.paused = True
        await db.connect()
        began = now()
        await db.counter("a").add()
        assert now() - began < WELCOME_TIMEOUT_S + 2 * TIMEOUT_S_MIN

    play(scenario, "crdt:counter")


def test_a_lost_call_is_sent_again_although_its_node_responds() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        leader = cluster.leader_of(b"a")
        leader.before = [lambda call: None]
        write = asyncio.create_task(db.put("a", b"1"))
        began = now()
        while not write.done():
            await db.get("a")
            await asyncio.sleep(0.01)
        assert LEADER_TIMEOUT_S <= now() - began < LEADER_TIMEOUT_S + 0.3
        assert cluster.partition_of(b"a").rows[b"a"][1] == b"1"

    virtual_client.play(scenario)


def test_few_requests_are_repeated_if_all_nodes_are_slow() -> None:
    """Nodes keep getting slower, so the latency estimate is always too low."""

    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        count = 1_000
        for number in range(count):
            for node in cluster.nodes.values():
                node.latency_s = 0.001 + number / count
            asyncio.get_running_loop().create_task(db.get(f"key:{number}"))
            await asyncio.sleep(0.01)
        await asyncio.sleep(5)
        calls: list[pb.Call] = [call for name in cluster.nodes for call in cluster.calls(name)]
        assert count < len(calls) <= count * (1 + BUDGET_PER_RESPONSE) + BUDGET_MAX + 1

    play(scenario)


def test_a_large_write_stays_at_a_leader_that_answers_and_leaves_one_that_does_not():
    settings = {"raft": {"election_timeout_ms_min": 6_000, "election_timeout_ms_max": 7_000}}
    with SimCluster(seed=1, partitions=1, settings=settings) as cluster:
        db = cluster.client()
        leader = db.write("key", b"").receipt.node
        cluster.inject(Weather(NetworkFaults(bytes_per_s=100_000)))
        assert not db.write("key", bytes(400_000)).receipt.repeated

        cluster.heal()
        cluster.pause(leader)
        assert db.write("key", bytes(400_000), timeout=30).receipt.node != leader
