"""Fault injection in real nodes: each fault is applied, observed and removed; other nodes refuse it."""

import asyncio
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from kvstore.client.api.client import AsyncClient
from kvstore.core.errors import ConfigError, InvalidRequest
from kvstore.core.ids import NodeId
from kvstore.node import config
from kvstore.server.fault_injection import disk
from kvstore.server.fault_injection.injector import FILE, NodeFaultInjector
from kvstore.v1 import testing_pb2 as pb
from kvstore.v1 import testing_pb2_grpc
from tests.support.server.real_nodes import (
    TIMEOUT_S,
    InProcessCluster,
    RawSession,
    get,
    put,
    refused,
    running_cluster,
    until,
    values_of,
)
from tests.support.server.real_nodes import pb as kv

FAULTS = config.TestingConfig(faults=True)
KEY = b"key"


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[InProcessCluster]:
    """Three nodes that accept injected faults."""
    async with running_cluster(tmp_path, 3, testing=FAULTS) as cluster:
        yield cluster


async def hurt(cluster: InProcessCluster, name: str, **faults: Any) -> dict[str, int]:
    """Set the faults of a node; return the counts of what was injected so far."""
    stub = testing_pb2_grpc.TestingStub(cluster.channel(name))
    return dict((await stub.SetFaults(pb.Faults(**faults))).counts)


async def conversation(cluster: InProcessCluster, name: str) -> RawSession:
    session = RawSession(cluster.kv(name))
    await session.send(kv.SessionHello(cluster="stage", level=8))
    return session


async def test_a_node_that_was_not_started_for_it_refuses_faults(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, 1) as cluster:
        with pytest.raises(grpc.aio.AioRpcError) as error:
            await hurt(cluster, "n1")
        assert error.value.code() is grpc.StatusCode.UNIMPLEMENTED


async def test_an_isolated_node_receives_nothing_until_the_network_is_healed(cluster: InProcessCluster) -> None:
    peers = cluster.runtimes["n1"].node.liveness.peers
    await hurt(cluster, "n1", links=[pb.LinkFaults(peer=peer, is_cut=True, is_deaf=True) for peer in ("n2", "n3")])
    await until(lambda: not any(peer.up for peer in peers.values()), "n1 still hears somebody")
    await until(lambda: not cluster.runtimes["n2"].node.liveness.peers[NodeId("n1")].up, "n2 still hears n1")
    counts = await hurt(cluster, "n1")
    assert counts["frames cut"] > 0 and counts["frames unheard"] > 0
    await until(lambda: all(peer.up for peer in peers.values()), "n1 still counts a peer as down")


async def test_a_cut_may_be_one_way(cluster: InProcessCluster) -> None:
    there, here = cluster.runtimes["n2"].node.liveness.peers, cluster.runtimes["n1"].node.liveness.peers
    await hurt(cluster, "n1", links=[pb.LinkFaults(peer="n2", is_cut=True)])
    await until(lambda: not there[NodeId("n1")].up, "n2 still hears n1")
    assert here[NodeId("n2")].up


async def test_a_flipped_bit_fails_the_checksum(cluster: InProcessCluster) -> None:
    def malformed() -> float:
        value = cluster.runtimes["n2"].metrics.registry.get_sample_value("kvstore_peer_frames_malformed_total")
        assert value is not None
        return value

    await hurt(cluster, "n1", links=[pb.LinkFaults(peer="n2", weather=pb.Weather(corrupt_per_mille=1_000))])
    await until(lambda: malformed() > 0, "n2 saw nothing")
    assert (await hurt(cluster, "n1"))["frames corrupted"] > 0
    assert b'kvstore_testing_faults_total{kind="frames corrupted"}' in cluster.runtimes["n1"].metrics.text()


async def test_unknown_failpoints_are_refused_and_nothing_is_changed(cluster: InProcessCluster) -> None:
    async with refused(InvalidRequest, grpc.StatusCode.INVALID_ARGUMENT):
        await hurt(
            cluster,
            "n1",
            disk_full=True,
            failpoints=[
                pb.Failpoint(number=2, point="before-send", visits=1),
                pb.Failpoint(number=1, point="nowhere", visits=1),
            ],
        )
    assert not cluster.runtimes["n1"].engine.is_full()


async def test_a_lost_message_of_a_client_is_never_answered_and_a_broken_connection_ends(
    cluster: InProcessCluster,
) -> None:
    leader, partition_id = cluster.leader_of(KEY), cluster.partition_id_of(KEY)
    await hurt(cluster, leader, clients=pb.Weather(loss_per_mille=1_000))
    session = await conversation(cluster, leader)
    await session.send(calls=[put(1, partition_id, KEY, b"lost", 1)])
    await until(lambda: _injector(cluster, leader).counts["messages lost"] == 1, "nothing was lost")
    await hurt(cluster, leader)
    await session.send(calls=[get(2, partition_id, KEY)])
    (reply,) = await session.answers(2)
    assert values_of(reply) == [None] and 1 not in session.replies
    await hurt(cluster, leader, clients=pb.Weather(reset_per_mille=1_000))
    await session.send(calls=[get(3, partition_id, KEY)])
    with pytest.raises(grpc.aio.AioRpcError) as error:
        await session.answers(3)
    assert error.value.code() is grpc.StatusCode.UNAVAILABLE


async def test_a_client_tolerates_repeated_and_late_messages(cluster: InProcessCluster) -> None:
    rough = pb.Weather(repeat_per_mille=1_000, repeat_us_max=30_000, delay_us_max=5_000, overtakes=True)
    for member in cluster.members:
        await hurt(cluster, member.id, clients=rough)
    async with AsyncClient(f"kv://{cluster.members[0].client}", timeout=TIMEOUT_S) as client:
        for number in range(20):
            version = await client.put(KEY, b"%d" % number)
            assert await client.put(KEY, b"again", if_version=version), "it was written twice"
        assert await client.get(KEY) == b"again"
    assert sum(_injector(cluster, member.id).counts["messages repeated"] for member in cluster.members) >= 80


async def test_unary_calls_have_the_same_faults(cluster: InProcessCluster) -> None:
    await hurt(cluster, "n1", clients=pb.Weather(loss_per_mille=1_000))
    with pytest.raises(grpc.aio.AioRpcError) as error:
        await cluster.kv("n1").Get(kv.GetRequest(key=KEY), timeout=0.3)
    assert error.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED
    await hurt(cluster, "n1", clients=pb.Weather(delay_us_min=1_000, delay_us_max=2_000))
    await cluster.kv("n1").Put(kv.PutRequest(key=KEY, value=b"late"))
    assert (await hurt(cluster, "n1"))["messages delayed"] == 2


def _injector(cluster: InProcessCluster, name: str) -> NodeFaultInjector:
    injector = cluster.listeners[name].fault_injector
    assert injector is not None
    return injector


async def test_clocks_jump_and_are_corrected_and_never_go_back(cluster: InProcessCluster) -> None:
    runtime = cluster.runtimes["n1"]
    await hurt(cluster, "n1", wall_offset_ms=60_000, clock_rate=3_000_000)
    before = runtime.now()
    true = time.monotonic()
    assert before.wall - time.time() * 1_000 == pytest.approx(60_000, abs=5_000)
    await asyncio.sleep(0.2)
    passed_ms = (time.monotonic() - true) * 1_000
    assert runtime.now().monotonic - before.monotonic == pytest.approx(3 * passed_ms, rel=0.2, abs=20)
    assert runtime.clock.seconds_until(type(before.monotonic)(runtime.now().monotonic + 3_000)) <= 1
    fast = runtime.now().monotonic
    await hurt(cluster, "n1")
    assert fast <= runtime.now().monotonic and abs(runtime.now().wall - time.time() * 1_000) < 5_000


async def test_stored_faults_apply_from_the_first_step_of_a_node(tmp_path: Path) -> None:
    (tmp_path / FILE).write_bytes(pb.Faults(disk_full=True).SerializeToString())
    cluster = InProcessCluster(tmp_path, 1, testing=FAULTS)
    try:
        assert (await cluster.start("n1")).engine.is_full()
    finally:
        await cluster.close()
    (tmp_path / FILE).write_bytes(b"\xff")
    with pytest.raises(ConfigError, match="is not a valid faults file"):
        await cluster.start("n1")
    await cluster.one.close()


def test_a_failpoint_fires_once_at_its_visit_also_if_it_is_set_again() -> None:
    died: list[int] = []
    points = disk.Failpoints(lambda: died.append(1))
    failpoint = pb.Failpoint(number=7, point="before-send", visits=2)
    for _ in range(3):
        points.set_failpoints([failpoint])
        points.visit("before-send")
        points.visit("after-send")
    assert died == [1]
    points.set_failpoints([pb.Failpoint(number=8, point="before-send", visits=1)])
    points.set_failpoints([])
    points.visit("before-send")
    assert died == [1] and not points
