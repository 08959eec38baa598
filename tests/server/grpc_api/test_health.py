"""The standard health protocol, and its agreement with /readyz."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import grpc
import pytest
from grpc_health.v1 import health_pb2 as pb
from grpc_health.v1 import health_pb2_grpc

from kvstore.node.config import RaftConfig
from kvstore.v1 import admin_pb2
from tests.support.server.http_requests import fetch
from tests.support.server.real_nodes import TIMEOUT_S, InProcessCluster, running_cluster

SERVING, NOT_SERVING, UNKNOWN = (
    pb.HealthCheckResponse.ServingStatus.Value(name) for name in ("SERVING", "NOT_SERVING", "SERVICE_UNKNOWN")
)


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[InProcessCluster]:
    """Its groups quiesce soon: a quiesced leader must detect its isolation, too."""
    async with running_cluster(tmp_path, 3, raft=RaftConfig(quiesce_after_ms=100)) as cluster:
        yield cluster


class Watcher:
    """One Health/Watch, as clients with client-side health checking have it open."""

    def __init__(self, cluster: InProcessCluster, service: str) -> None:
        self._call = health_pb2_grpc.HealthStub(cluster.channel()).Watch(pb.HealthCheckRequest(service=service))

    async def until(self, status: int) -> None:
        async with asyncio.timeout(TIMEOUT_S):
            while (await self._call.read()).status != status:
                pass


async def test_a_node_that_is_cut_off_serves_only_what_needs_no_majority(cluster: InProcessCluster) -> None:
    for mode in ("leader", "leaderless", "multileader"):
        request = admin_pb2.CreateKeyspaceRequest(name=mode, mode=mode, partitions=2)
        await cluster.admin().CreateKeyspace(request)
    loose = admin_pb2.CreateKeyspaceRequest(
        name="loose", mode="leaderless", partitions=2, read_quorum=1, write_quorum=1
    )
    await cluster.admin().CreateKeyspace(loose)
    names = ["leader", "leaderless", "multileader", "loose"]
    watchers = {name: Watcher(cluster, f"kvstore.v1.Kv/{name}" if name else "") for name in ["", *names]}
    for watcher in watchers.values():
        await watcher.until(SERVING)
    await asyncio.sleep(0.5)  # until all groups are quiet
    for name in ("n2", "n3"):
        await cluster.stop(name)
    for name in ("", "leader", "leaderless"):
        await watchers[name].until(NOT_SERVING)
    health = health_pb2_grpc.HealthStub(cluster.channel())
    for name in ("multileader", "loose"):
        assert (await health.Check(pb.HealthCheckRequest(service=f"kvstore.v1.Kv/{name}"))).status == SERVING
    for path, status in [("", 503), ("?keyspace=leader", 503), ("?keyspace=multileader", 200), ("?keyspace=x", 404)]:
        assert (await fetch(cluster, "n1", f"/readyz{path}"))[0] == status, path
    await cluster.start("n2")
    for watcher in watchers.values():
        await watcher.until(SERVING) if watcher not in (watchers["multileader"], watchers["loose"]) else None


async def test_a_service_that_does_not_exist_is_unknown(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, 1) as cluster:
        health = health_pb2_grpc.HealthStub(cluster.channel())
        for name in ("nobody", "kvstore.v1.Kv/nobody"):
            await Watcher(cluster, name).until(UNKNOWN)
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await health.Check(pb.HealthCheckRequest(service=name))
            assert caught.value.code() is grpc.StatusCode.NOT_FOUND
        assert (await health.Check(pb.HealthCheckRequest(service="kvstore.v1.Admin"))).status == SERVING
