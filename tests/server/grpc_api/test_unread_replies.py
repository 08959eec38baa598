"""Unary reads of a client that does not read its replies."""

import asyncio
from pathlib import Path

import grpc
import pytest

from kvstore.node.config import LimitsConfig
from kvstore.server.grpc_api import unread_replies
from kvstore.v1 import kv_pb2 as pb
from kvstore.v1 import kv_pb2_grpc
from tests.server.real_nodes import running_cluster, until

MIB = 1 << 20
CALLS = 12


@pytest.mark.parametrize(
    ("method", "read"), [("Get", pb.GetRequest(key=b"key")), ("GetMany", pb.GetManyRequest(keys=[b"key"]))]
)
async def test_unread_replies_are_limited_and_other_clients_are_served(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, method: str, read: pb.GetRequest | pb.GetManyRequest
) -> None:
    monkeypatch.setattr(unread_replies, "CONNECTION_BYTES", MIB)
    async with running_cluster(tmp_path, 1, limits=LimitsConfig(queue_bytes_max=4 * MIB)) as cluster:
        await cluster.kv().Put(pb.PutRequest(key=b"key", value=bytes(1_000_000)))
        options = [("grpc.http2.bdp_probe", 0), ("grpc.use_local_subchannel_pool", 1)]
        async with grpc.aio.insecure_channel(cluster.members[0].client, options=options) as channel:
            # as a stream, a reply leaves the node only when it is read
            begin = channel.unary_stream(f"/kvstore.v1.Kv/{method}")
            calls = [begin(read.SerializeToString()) for _ in range(CALLS)]
            await until(lambda: cluster.one.node.operations["read"] == CALLS, "the reads never arrived")
            assert (await getattr(cluster.kv(), method)(read)).ByteSize() > 1_000_000
            await asyncio.gather(*(call.read() for call in calls), return_exceptions=True)
            codes = [await call.code() for call in calls]
            assert codes.count(grpc.StatusCode.OK) == 4
            assert codes.count(grpc.StatusCode.RESOURCE_EXHAUSTED) == CALLS - 4
            for _ in range(CALLS):
                await getattr(kv_pb2_grpc.KvStub(channel), method)(read)
