"""Channels of an ordinary gRPC library: bursts, idle connections, and the service config of the guide."""

import asyncio
import re
from contextlib import ExitStack
from pathlib import Path

import grpc
import pytest

from kvstore.local.process import wait_until
from kvstore.server.grpc_api.options import SPARE_CONNECTIONS
from kvstore.testing import LocalCluster
from kvstore.v1 import kv_pb2 as pb
from kvstore.v1.kv_pb2_grpc import KvStub

pytestmark = pytest.mark.cluster

GUIDE = (Path(__file__).parents[3] / "docs" / "guides" / "grpc.md").read_text(encoding="utf-8")
OWN_CONNECTION = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]


def is_served(channel):
    try:
        KvStub(channel).Get(pb.GetRequest(key=b"k"), timeout=30)
    except grpc.RpcError:
        return False
    return True


def channel_of_guide(cluster):
    (config,) = re.findall(r"```json\n(.*?)```", GUIDE, re.DOTALL)
    keepalive = [(name, int(value)) for name, value in re.findall(r"`(grpc\.[\w.]+)` \| (\d+)", GUIDE)]
    assert keepalive
    options = [("grpc.service_config", config), *keepalive, *OWN_CONNECTION]
    return grpc.insecure_channel(f"ipv4:{cluster.url.removeprefix('kv://')}", options)


def test_no_call_of_a_burst_is_cancelled():
    async def burst(cluster):
        async with grpc.aio.insecure_channel(cluster.processes.node(1).client, OWN_CONNECTION) as channel:
            await channel.channel_ready()
            cluster.processes.pause("n1")
            calls = [KvStub(channel).Get(pb.GetRequest(key=b"k"), timeout=100) for _ in range(2_000)]
            await asyncio.sleep(0.5)
            cluster.processes.resume("n1")
            return {await call.code() for call in calls}

    with LocalCluster(1) as cluster:
        assert asyncio.run(burst(cluster)) - {grpc.StatusCode.RESOURCE_EXHAUSTED} == {grpc.StatusCode.OK}


def test_idle_channels_are_limited_and_give_their_places_back():
    with LocalCluster(1, settings={"limits": {"connections_max": 5}}) as cluster, ExitStack() as channels:

        def is_admitted():
            channel = grpc.insecure_channel(cluster.processes.node(1).client, OWN_CONNECTION)
            return is_served(channels.enter_context(channel))

        assert all(is_admitted() for _ in range(5))
        assert not all(is_admitted() for _ in range(SPARE_CONNECTIONS + 1))
        channels.close()
        assert wait_until(is_admitted, 30)


@pytest.mark.heavy
def test_the_service_config_of_the_guide_avoids_failed_nodes():
    def all_succeed():
        """Writes are not retried, so they show whether the channel still uses the failed node."""
        try:
            return all(KvStub(channel).Put(pb.PutRequest(key=b"k"), timeout=2) for _ in range(9))
        except grpc.RpcError:
            return False

    with LocalCluster(3) as cluster, channel_of_guide(cluster) as channel:
        assert wait_until(all_succeed, 30)
        cluster.partition([1], [2, 3])
        assert wait_until(all_succeed, 30), "the health check finds a node that is cut off"
        cluster.heal()

        cluster.pause(2)
        assert wait_until(all_succeed, 45), "the keepalive finds a node that is silent"
        cluster.resume(2)

        cluster.kill(3)
        assert wait_until(all_succeed, 30) and is_served(channel)
