"""Clients and nodes that reach only some of the others, on real sockets."""

import asyncio
import gc
import socket

import pytest

from kvstore.client.api.client import AsyncClient
from kvstore.client.rpc import grpc_transport
from kvstore.client.rpc.framed_transport import FramedTransport
from kvstore.node.peers.forwards import Forwards
from kvstore.testing import SimCluster
from kvstore.v1 import kv_pb2 as pb
from tests.support.client.listeners import RecordingListener
from tests.support.server.real_nodes import TIMEOUT_S, running_cluster, until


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
        monkeypatch.setattr(link.main, "_dial", refuse)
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


def test_polls_for_a_replica_that_is_down_do_not_load_the_others(monkeypatch):
    forward, forwarded = Forwards.forward, []
    monkeypatch.setattr(Forwards, "forward", lambda *all, **more: forwarded.append(1) or forward(*all, **more))
    with SimCluster(seed=1, mode="leaderless", partitions=16) as cluster, cluster.client().watch(progress=30) as watch:
        cluster.kill(3)
        next(watch)
    assert 0 < len(forwarded) < 60


async def test_the_lock_requests_of_a_lost_connection_leave_the_queue(cluster):
    url = f"kv://{cluster.members[0].client}"
    async with AsyncClient(url, timeout=60) as db:
        lost = [AsyncClient(url, timeout=60) for _ in range(10)]
        async with db.lock("jobs"):
            waiters = [asyncio.create_task(each.lock("jobs").acquire()) for each in lost]
            leader = cluster.runtimes[cluster.leader_of(b"jobs")].node.open_requests
            await until(lambda: leader.requests_open >= 9, "they do not wait")
            for each in lost:
                each._runtime.tasks._releases.clear()  # as if its process were killed
                await each.close()
            await asyncio.gather(*waiters, return_exceptions=True)
        async with asyncio.timeout(5):  # each request would take a second
            await db.lock("jobs").acquire()
