"""Reads of a client that does not read its replies."""

import asyncio
from pathlib import Path

import grpc
import pytest

from kvstore.gateway.grpc_services import unread_replies
from kvstore.gateway.grpc_services.unread_replies import UnreadReplies
from kvstore.node.config import LimitsConfig
from kvstore.v1 import kv_pb2 as pb
from kvstore.v1 import kv_pb2_grpc
from tests.support.server.real_nodes import running_cluster, until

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


@pytest.mark.parametrize(("method", "read"), [("Scan", pb.ScanRequest()), ("Watch", pb.WatchRequest(snapshot=True))])
async def test_stalled_streams_beyond_the_limit_end_and_the_others_continue(tmp_path, monkeypatch, method, read):
    monkeypatch.setattr(unread_replies, "STALL_S", 0.05)
    keys = [b"%02d" % number for number in range(30)]

    async def keys_of(call):
        found = []
        async for reply in call:
            found += [each.key for each in reply.records] if method == "Scan" else [e.record.key for e in reply.events]
            if len(found) == len(keys):
                break
        return found

    async with running_cluster(tmp_path, 1, limits=LimitsConfig(queue_bytes_max=40 * MIB)) as cluster:
        for key in keys:
            await cluster.kv().Put(pb.PutRequest(key=key, value=bytes(500_000)))
        options = [("grpc.http2.bdp_probe", 0), ("grpc.use_local_subchannel_pool", 1)]
        async with grpc.aio.insecure_channel(cluster.members[0].client, options=options) as channel:
            begin, has_room, fits = getattr(kv_pb2_grpc.KvStub(channel), method), UnreadReplies._has_room, []
            monkeypatch.setattr(UnreadReplies, "_has_room", lambda *given: fits.append(has_room(*given)) or fits[-1])
            calls = [begin(read) for _ in range(4)]
            await until(lambda: fits.count(False) == 2, "the streams never stalled")
            monkeypatch.setattr(unread_replies, "STALL_S", 60)
            results = await asyncio.gather(*map(keys_of, calls), return_exceptions=True)
            assert results.count(keys) == 2
            assert [each.code() for each in results if each != keys] == [grpc.StatusCode.RESOURCE_EXHAUSTED] * 2
