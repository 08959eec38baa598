"""Clients and nodes that reach only some of the others, on real sockets."""

import asyncio
import gc
import socket

import pytest

from kvstore.client.aio.client import AsyncClient
from kvstore.client.rpc import grpc_transport
from kvstore.client.rpc.framed_transport import FramedTransport
from kvstore.v1 import kv_pb2 as pb
from tests.client.rpc.test_grpc_transport import RecordingListener
from tests.server.real_nodes import TIMEOUT_S, running_cluster, until


@pytest.fixture
async def cluster(tmp_path):
    async with running_cluster(tmp_path, 3) as cluster:
        yield cluster


async def test_the_only_reachable_node_forwards_the_polls_of_a_leaderless_watch(cluster):
    near = cluster.members[0].client
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        refusing = f"127.0.0.1:{closed.getsockname()[1]}"
        db = AsyncClient(
            f"kv://{near}", timeout=20, link=lambda address: FramedTransport(near if address == near else refusing)
        )
        async with db, asyncio.timeout(TIMEOUT_S):
            await db.create_keyspace("spread", mode="leaderless", replicas=1, partitions=4)
            spread, keys = db.keyspace("spread"), {b"%d" % number for number in range(20)}
            async with spread.watch() as watch:
                await spread.put_many(dict.fromkeys(keys, b""))
                assert {(await anext(watch)).key for _ in keys} == keys


async def test_status_blames_the_node_that_cannot_connect_to_its_peers(cluster, monkeypatch, caplog):
    async def refuse(*_):
        raise ConnectionRefusedError(111, "Connection refused")

    for link in cluster.runtimes["n1"].peer_connections._links.values():
        monkeypatch.setattr(link, "_dial", refuse)
        link.abort()
    await until(lambda: "cannot connect to n2 at" in caplog.text, "nothing was logged")
    async with AsyncClient(f"kv://{cluster.members[0].client}", timeout=20) as db:
        status = await db.status()
    assert [report["node"] for report in status.nodes if "groups" not in report] == ["n1"]


async def test_an_abandoned_attempt_to_connect_leaves_no_socket(monkeypatch):
    listener, accepted = RecordingListener(), set()

    async def answer_late(reader, writer):
        accepted.add(writer)
        await asyncio.sleep(1)
        writer.write(b"\0\0\0\4\0\0\0\0\0")  # the settings of HTTP/2
        await asyncio.gather(reader.read(), return_exceptions=True)
        writer.close()
        accepted.remove(writer)

    monkeypatch.setattr(grpc_transport, "WELCOME_TIMEOUT_S", 0.5)
    gc.disable()
    try:
        async with await asyncio.start_server(answer_late, "127.0.0.1", 0) as server:
            FramedTransport(f"127.0.0.1:{server.sockets[0].getsockname()[1]}").open(pb.SessionHello(), listener)
            await asyncio.sleep(1)
            await until(lambda: not accepted, "the socket stays open")
    finally:
        gc.enable()
