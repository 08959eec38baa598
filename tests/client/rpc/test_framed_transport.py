"""The default transport against real nodes: it moves to the framed endpoint, or stays with gRPC without an error."""

import asyncio
import logging
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from kvstore.client.api.client import AsyncClient
from kvstore.client.rpc import framed_transport, grpc_transport
from kvstore.client.rpc.framed_transport import FramedTransport
from kvstore.core.errors import MalformedFrame, NotConnected, RequestTooLarge
from kvstore.core.format_levels import CLIENT_LEVEL
from kvstore.node import config
from kvstore.v1 import kv_pb2 as pb
from kvstore.v1 import testing_pb2
from tests.support.client.listeners import RecordingListener, swallowing
from tests.support.server.real_nodes import TIMEOUT_S, InProcessCluster, get, running_cluster, until


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[InProcessCluster]:
    async with running_cluster(tmp_path, 1, testing=config.TestingConfig(faults=True)) as cluster:
        yield cluster


def client_of(address: str) -> tuple[AsyncClient, list[FramedTransport]]:
    """A client that dials only this address, and the transports that it has created."""
    transports: list[FramedTransport] = []

    def create(_: str) -> FramedTransport:
        transports.append(FramedTransport(address))
        return transports[-1]

    return AsyncClient(f"kv://{address}", timeout=TIMEOUT_S, link=create), transports


async def moved(cluster: InProcessCluster) -> tuple[FramedTransport, RecordingListener]:
    transport, received = FramedTransport(cluster.members[0].client), RecordingListener()
    transport.open(pb.SessionHello(level=CLIENT_LEVEL), received)
    await received.replies.get()
    await until(lambda: b"framed_sessions_total 1" in cluster.one.metrics.text(), "the session did not move")
    return transport, received


@pytest.mark.parametrize("library", ["grpcio", "python"])
async def test_a_client_moves_under_load_and_again_after_a_restart(
    cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch, library: str
) -> None:
    monkeypatch.setenv("KVSTORE_GRPC", library)
    db, transports = client_of(cluster.members[0].client)
    async with db:
        await asyncio.gather(*(db.put(f"key:{number}", b"%d" % number) for number in range(200)))
        await until(lambda: transports[0].is_framed, "the session did not move")
        large = {f"large:{number}": bytes([number]) * (1 << 20) for number in range(12)}
        await db.put_many(large)
        assert await asyncio.gather(*map(db.get, large)) == list(large.values())
        assert len(transports) == 1 and (await db.status()).healthy
        await cluster.stop("n1")
        await cluster.start("n1")
        assert await db.get("key:7") == b"7"
        await until(lambda: transports[-1].is_framed, "the new session did not move")
    await until(lambda: not cluster.listeners["n1"].framed.connections, "the connection outlived its client")


@pytest.mark.detects("early-rings-wait-for-their-base")
async def test_a_session_outlasts_a_ring_that_overtakes_another_during_the_move(
    cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The end of the session would leave an admin call in doubt, such as the one that has changed the ring."""
    monkeypatch.setattr(framed_transport, "MOVE_AFTER_S", TIMEOUT_S)
    db, transports = client_of(cluster.members[0].client)
    async with db:
        await db.connect()
        delayed: list[pb.SessionReply] = []
        with monkeypatch.context() as patch:
            patch.setattr(transports[0], "on_reply", delayed.append)  # only the messages of the gRPC stream
            await db.create_keyspace("first", partitions=1)
            await until(lambda: delayed, "the ring was not sent")

            transports[0]._is_busy.set()
            await until(lambda: b"framed_sessions_total 1" in cluster.one.metrics.text(), "the session did not move")
            await db.create_keyspace("second", partitions=1)
            await db.get("key")  # the next ring comes with this reply, or before it

        for reply in delayed:
            transports[0].on_reply(reply)
        assert len(transports) == 1
        await until(lambda: db._runtime.cluster_map.epoch == cluster.one.node.ring.epoch, "a ring was lost")


@pytest.mark.parametrize("there", ["nothing", "silence", "another node"])
async def test_a_client_stays_with_grpc_if_the_port_does_not_lead_to_its_node(
    cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, there: str
) -> None:
    monkeypatch.setattr(framed_transport, "CONNECT_S_MAX", 0.05 if there == "silence" else TIMEOUT_S)
    received: asyncio.Queue[bytes] = asyncio.Queue()

    async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"sixteen other by")
        received.put_nowait(await reader.read())
        writer.close()

    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        cluster.listeners["n1"].framed.port = other.getsockname()[1]
        if there == "silence":
            other.listen()
        server = await asyncio.start_server(greet, sock=other.dup()) if there == "another node" else None
        db, transports = client_of(cluster.members[0].client)
        async with db:
            await db.put("a", b"1")
            await transports[0]._connecting
            assert await db.get("a") == b"1" and len(transports) == 1 and not transports[0].is_framed
        if server is not None:
            assert await received.get() == b"", "another process got the ticket"
            server.close()
    assert not [record for record in caplog.records if record.levelno > logging.INFO]


async def test_a_client_on_grpc_alone_asks_for_no_offer(cluster: InProcessCluster) -> None:
    async with AsyncClient(f"kv://{cluster.members[0].client}?transport=grpc", timeout=TIMEOUT_S) as db:
        await db.put("a", b"1")
        assert await db.get("a") == b"1"
        assert not cluster.listeners["n1"].framed._direct_sessions


async def test_a_client_does_not_bypass_a_proxy(cluster: InProcessCluster) -> None:
    async with swallowing(cluster.members[0].client) as (proxy, _):
        db, transports = client_of(proxy)
        async with db:
            await db.put("a", b"1")
            await transports[0]._connecting
            assert not transports[0].is_framed and not cluster.listeners["n1"].framed.connections


async def test_a_node_that_stops_answering_pings_is_lost(
    cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The framed connection stays open and silent, as with a stopped process."""
    often = {"grpc.keepalive_time_ms": 100, "grpc.http2.ping_timeout_ms": 200}
    monkeypatch.setattr(grpc_transport, "OPTIONS", list((dict(grpc_transport.OPTIONS) | often).items()))
    cluster.listeners["n1"].framed._grpc_port = 0
    async with swallowing(cluster.members[0].client) as (proxy, vanish):
        transport, received = FramedTransport(proxy), RecordingListener()
        transport.open(pb.SessionHello(), received)
        await until(lambda: transport.is_framed or received.lost.done(), "the session did not move")
        for connection in cluster.listeners["n1"].framed.connections:
            monkeypatch.setattr(connection, "close", lambda broken: None)
        vanish.set()
        assert isinstance(await received.lost, NotConnected) and not transport.writable
        await transport.close()


@pytest.mark.parametrize(
    ("sent", "error"), [(b"", NotConnected), (b"\0\0\0\1\xff", MalformedFrame), (b"\xff" * 4, RequestTooLarge)]
)
async def test_a_broken_framed_connection_ends_the_transport(
    cluster: InProcessCluster, sent: bytes, error: type
) -> None:
    watchers = list(cluster.one._ring_watchers)
    transport, received = await moved(cluster)
    (connection,) = cluster.listeners["n1"].framed.connections
    connection._transport.write(sent) if sent else connection.abort()
    assert type(await received.lost) is error
    await until(
        lambda: transport._channel is None and cluster.one._ring_watchers == watchers, "the gRPC stream stayed open"
    )
    await transport.close()


async def test_replies_still_count_after_the_grpc_stream_has_ended(
    cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(framed_transport, "LAST_REPLIES_S", TIMEOUT_S)
    transport, received = await moved(cluster)
    (connection,) = cluster.listeners["n1"].framed.connections
    connection._session._streams.remove(connection)
    connection._session.close()
    await until(lambda: not transport.writable, "the gRPC stream did not end")
    connection.write(pb.SessionReply(replies=[pb.Reply(id=7)]))
    connection.close()
    await received.lost
    assert received.replies.get_nowait().replies[0].id == 7
    await transport.close()


async def test_injected_faults_reach_the_framed_connection(cluster: InProcessCluster) -> None:
    transport, received = await moved(cluster)
    injector, partition_id = cluster.listeners["n1"].fault_injector, cluster.partition_id_of(b"a")
    injector.set(testing_pb2.Faults(clients=testing_pb2.Weather(loss_per_mille=1_000)))
    transport.send(pb.SessionRequest(calls=[get(1, partition_id, b"a")]))
    await until(lambda: injector.counts["messages lost"] == 1, "nothing was lost")
    injector.set(testing_pb2.Faults(clients=testing_pb2.Weather(delay_us_min=20_000)))
    sent_at = asyncio.get_running_loop().time()
    transport.send(pb.SessionRequest(calls=[get(2, partition_id, b"a")]))
    assert [reply.id for reply in (await received.replies.get()).replies] == [2]
    assert asyncio.get_running_loop().time() - sent_at > 0.035 and injector.counts["messages delayed"] == 2
    injector.set(testing_pb2.Faults(clients=testing_pb2.Weather(reset_per_mille=1_000)))
    transport.send(pb.SessionRequest(calls=[get(3, partition_id, b"a")]))
    assert isinstance(await received.lost, NotConnected) and received.replies.empty()
    await transport.close()


async def test_writes_survive_the_loss_of_only_the_framed_connection(cluster: InProcessCluster) -> None:
    db, transports = client_of(cluster.members[0].client)
    async with db:
        await db.put("first", b"")
        for _ in range(5):
            await until(lambda: transports[-1].is_framed, "the session did not move")
            adding = asyncio.gather(*(db.counter("sum").add(1) for _ in range(50)))
            await asyncio.sleep(0.001)
            for connection in list(cluster.listeners["n1"].framed.connections):
                connection.abort()
            await adding
            await db.get("first")
            await until(lambda: len(cluster.listeners["n1"].framed.connections) == 1, "no new session")
        assert await db.counter("sum").value() == 250 and len(transports) > 1
