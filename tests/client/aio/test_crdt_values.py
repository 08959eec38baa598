"""CRDTs in the client: which updates are retried, and the contexts of removals."""

from collections.abc import Callable
from typing import Any

import pytest

from kvstore.client.aio.client import AsyncClient
from kvstore.clocks.causality import merged
from kvstore.core.errors import InvalidRequest, KvError, NotConnected, NotReady, OutcomeUnknown, QuorumNotMet
from kvstore.data_model.commands import Kind, decode_batch
from kvstore.v1 import kv_pb2 as pb
from tests.support.client.fake_cluster import Answer, FakeCluster
from tests.support.client.fake_leaderless import FakeLeaderlessCluster
from tests.support.client.virtual_client import play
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


@pytest.mark.detects("counts-are-not-repeated")
def test_an_increment_that_may_have_been_applied_is_not_retried() -> None:
    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        visits = db.counter(KEY)
        await visits.add(1)
        node = cluster.coordinator_of(KEY)
        node.before = [lost(cluster, node.name)]
        with pytest.raises(OutcomeUnknown) as caught:
            await visits.add(10)
        assert caught.value.maybe_applied and (await db.outcome(caught.value)).written
        assert await visits.value() == 11 and len(cluster.partition(KEY).executed) == 2

    played(scenario)


@pytest.mark.parametrize(("error", "again"), [(NotReady(), True), (QuorumNotMet(needed=2, got=1), False)])
def test_an_increment_is_retried_only_after_a_definite_failure(error: KvError, again: bool) -> None:
    async def scenario(cluster: FakeLeaderlessCluster, db: AsyncClient) -> None:
        await db.counter(KEY).add(1)
        cluster.coordinator_of(KEY).before = [lambda call: error]
        if again:
            await db.counter(KEY).add(10)
        else:
            with pytest.raises(type(error)):
                await db.counter(KEY).add(10)
        assert len(cluster.partition(KEY).executed) == 1 + again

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
        partition.known = {KEY: merged(received[KEY], partition.known[KEY])}
        assert len(partition.known[KEY].siblings) == 2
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
