"""CRDTs in the client: which updates are retried, and the contexts of removals."""

from collections.abc import Callable
from typing import Any

import pytest

from kvstore.client.api.client import AsyncClient
from kvstore.clocks.causality import merged
from kvstore.clocks.encoding import decode
from kvstore.core.errors import InvalidRequest, KvError, NotConnected, NotReady, OutcomeUnknown, QuorumNotMet
from kvstore.data_model.commands import Kind, decode_batch
from kvstore.v1 import kv_pb2 as pb
from tests.support.client.fake_cluster import Answer, FakeCluster, FakeNode
from tests.support.client.fake_leaderless import FakeLeaderlessCluster
from tests.support.client.virtual_client import client_of, play
from tests.support.client.virtual_time import now

KEY = b"k"


def played(scenario: Callable[[Any, AsyncClient], Any]) -> None:
    play(scenario, FakeLeaderlessCluster("crdt"))


def lost(cluster: FakeCluster, name: str, *, happens: bool = True) -> Callable[[pb.Call], Answer | bool]:
    """The node applies the call, or does not, and its connection breaks."""

    def serve(call: pb.Call) -> Answer:
        if happens:
            cluster.execute(cluster.nodes[name], cluster.partitions[call.group], call)
        for link in list(cluster.nodes[name].links):
            link.disconnect_abruptly(NotConnected("connection reset"))
        return None

    return serve


def attempts(cluster: FakeLeaderlessCluster) -> list[tuple[str, str]]:
    """Return for each write the node that received it, and the only node that may execute it."""
    calls = [(name, call) for name in cluster.nodes for call in cluster.calls(name)]
    return [(name, call.write.only_node) for name, call in calls if call.HasField("write")]


@pytest.mark.parametrize("happens", [True, False])
def test_an_increment_that_may_have_been_applied_is_retried_on_the_same_replica(happens: bool) -> None:
    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        visits = db.counter(KEY)
        await visits.add(1)
        node = cluster.coordinator_of(KEY)
        node.before = [lost(cluster, node.name, happens=happens)]
        await visits.add(10)
        assert attempts(cluster) == [(node.name, node.name)] * 3
        assert await visits.value() == 11 and len(cluster.partition(KEY).executed) == 2

    played(scenario)


def test_an_increment_that_may_have_been_applied_goes_to_no_other_replica() -> None:
    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        visits = db.counter(KEY)
        await visits.add(1)
        node = cluster.coordinator_of(KEY)

        def crash(call: pb.Call) -> Answer:
            cluster.execute(node, cluster.partitions[call.group], call)
            cluster.kill(node.name)
            return None

        node.before = [crash]
        with pytest.raises(KvError) as caught:
            await visits.add(10)
        assert attempts(cluster) == [(node.name, node.name)] * 2
        assert caught.value.maybe_applied and (await db.outcome(caught.value)).written
        assert await visits.value() == 11

    played(scenario)


@pytest.mark.detects("counts-are-not-repeated")
def test_a_forwarded_increment_that_may_have_been_applied_is_not_retried() -> None:
    """The client does not know which replica has received it."""

    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        replicas = cluster.requested(KEY)
        gateway = cluster.nodes["n4"] = FakeNode("n4", "10.0.0.4:7401")
        for name in replicas:
            cluster.kill(name)

        async with client_of(cluster) as remote:
            visits = remote.counter(KEY)
            await visits.add(1)
            gateway.before = [lost(cluster, gateway.name)]
            with pytest.raises(OutcomeUnknown) as caught:
                await visits.add(10)
            assert attempts(cluster) == [(gateway.name, "")] * 2
            assert caught.value.maybe_applied and await visits.value() == 11

    played(scenario)


@pytest.mark.parametrize(("error", "may_move"), [(NotReady(), True), (QuorumNotMet(needed=2, got=1), False)])
def test_an_increment_changes_its_replica_only_after_a_definite_failure(error: KvError, may_move: bool) -> None:
    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        await db.counter(KEY).add(1)
        node = cluster.coordinator_of(KEY)
        node.before = [lambda call: error]
        await db.counter(KEY).add(10)
        assert any(name != node.name for name, _ in attempts(cluster)) == may_move
        assert await db.counter(KEY).value() == 11

    played(scenario)


def test_an_increment_waits_for_an_unresponsive_node() -> None:
    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        await db.counter(KEY).add(1)
        cluster.coordinator_of(KEY).latency_s = 1.7
        began = now()
        await db.counter(KEY).add(1)
        assert now() - began > 3 and await db.counter(KEY).value() == 2

    played(scenario)


def test_all_other_updates_are_retried() -> None:
    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        await db.set(KEY).add("a")
        node = cluster.coordinator_of(KEY)
        node.before = [lost(cluster, node.name, happens=False)]
        assert (await db.set(KEY).add_in_full("b")).receipt.repeated
        assert not (await db.set(KEY).add_in_full("c")).receipt.repeated
        assert await db.set(KEY).value() == {"a", "b", "c"}

    played(scenario)


def test_the_full_form_of_add_returns_the_sum_and_a_receipt() -> None:
    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        written = await db.space("carts:").set(KEY).add_in_full("milk", "tea")
        assert written.found and written.key == KEY and (await db.outcome(written.operation)).written
        assert written.receipt.node == cluster.coordinator_of(b"carts:" + KEY).name

    played(scenario)


def test_a_removal_carries_its_context_and_is_not_sent_for_a_missing_value() -> None:
    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        cart = db.set(KEY)
        await cart.add("milk", "tea")
        assert not await cart.remove("salt")
        assert await cart.remove("milk", "salt")
        calls = cluster.calls(cluster.coordinator_of(KEY).name)
        written = [decode_batch(call.write.commands).commands[0] for call in calls if call.HasField("write")]
        assert [bool(command.context) for command in written] == [False, True]
        assert {command.kind for command in written} == {Kind.UPDATE}
        assert await db.delete(KEY) and not await db.delete(KEY) and not await db.exists(KEY)

    played(scenario)


def test_several_siblings_are_one_value() -> None:
    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        await db.set(KEY).add("milk")
        partition, lone = cluster.partition(KEY), dict(cluster.partition(KEY).known)
        await db.set(KEY).add("tea")
        received, partition.known = partition.known, lone
        cluster.starts += 1  # an actor that has not seen the tea
        await db.set(KEY).add("salt")
        # A node leaves the merge to the client only if the records have no metadata, as those of early releases.
        records = [decode(partition.for_reader(known[KEY], "crdt")) for known in (received, partition.known)]
        partition.known = {KEY: merged(*records)}
        assert len(decode(partition.for_reader(partition.known[KEY], "crdt")).siblings) == 2
        record = await db.read(KEY)
        assert record.value == b'["milk","salt","tea"]' == await db.get(KEY) and len(record.siblings) == 1
        assert [pair async for pair in db.scan()] == [(KEY, b'["milk","salt","tea"]')]
        assert await db.get_many([KEY]) == {KEY: b'["milk","salt","tea"]'}

    played(scenario)


def test_invalid_updates_are_refused_before_anything_is_sent() -> None:
    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        await db.counter(KEY).value()
        before = sum(len(node.requests) for node in cluster.nodes.values())
        for nonsense in (
            db.counter(KEY).add(1.5),  # type: ignore[arg-type]
            db.set(KEY).add(),
            db.set(KEY).add(True),
            db.register(KEY).assign(None),  # type: ignore[arg-type]
            db.counter("").add(1),
        ):
            with pytest.raises(InvalidRequest):
                await nonsense
        with pytest.raises(InvalidRequest):
            db.map(KEY)[7]  # type: ignore[index]
        assert sum(len(node.requests) for node in cluster.nodes.values()) == before

    played(scenario)
