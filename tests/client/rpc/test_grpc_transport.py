"""GrpcTransport against a real gRPC server in this process."""

import asyncio
import socket

import pytest

from kvstore.client.api.client import AsyncClient
from kvstore.client.rpc import grpc_transport
from kvstore.client.rpc.grpc_transport import GrpcTransport, call_error, session_error
from kvstore.core.errors import (
    DeadlineExceeded,
    KeyspaceExists,
    NotConnected,
    NotYetAvailable,
    OutcomeUnknown,
    RequestTooLarge,
    ValueTooLarge,
    WrongCluster,
)
from kvstore.transport.call_status import CallFailed, StatusCode
from kvstore.transport.http2 import Http2Connection
from kvstore.transport.http2_frames import GOAWAY_HEAD, ErrorCode
from kvstore.v1 import admin_pb2
from kvstore.v1 import kv_pb2 as pb
from tests.support.client import grpc_node
from tests.support.client.fake_cluster import FakeCluster
from tests.support.client.grpc_node import serving
from tests.support.client.listeners import RecordingListener, swallowing


@pytest.fixture(params=["grpcio", "python"], autouse=True)
def transport(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setenv("KVSTORE_GRPC", request.param)
    return str(request.param)


def unused_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
        return port


async def test_a_whole_client_over_grpc() -> None:
    cluster = FakeCluster()
    async with serving(cluster), AsyncClient(f"kv://{cluster.addresses[0]}", timeout=30) as db:
        await asyncio.gather(*(db.put(f"key:{i}", b"%d" % i) for i in range(300)))
        values = await asyncio.gather(*(db.get(f"key:{i}") for i in range(300)))
        assert values == [b"%d" % i for i in range(300)]
        assert all(node.requests for node in cluster.nodes.values())
        assert len([key async for key in db.scan("key:", keys_only=True)]) == 300
        large = b"x" * (15 << 20)
        await db.create_keyspace("large")
        big = db.keyspace("large")
        with pytest.raises(ValueTooLarge):
            await big.put("a", large)
        cluster.keyspaces["large"].value_bytes_max = len(large)
        cluster.drop_keyspace("large")
        cluster.add_keyspace("larger", value_bytes_max=len(large))
        bigger = db.keyspace("larger")
        await bigger.put("a", large)
        assert await bigger.get("a") == large, "a message of the largest value passes both ways"
        assert (await db.status()).healthy
        await db.drop_keyspace("larger")


async def test_the_messages_of_a_session() -> None:
    cluster = FakeCluster(nodes=1)
    async with serving(cluster):
        transport, received = GrpcTransport(cluster.addresses[0]), RecordingListener()
        assert not transport.writable
        transport.open(pb.SessionHello(client=7, software="test"), received)
        welcome = await received.replies.get()
        assert welcome.welcome.node == "n1" and welcome.ring.epoch == cluster.epoch
        assert cluster.nodes["n1"].hellos[0].client == 7
        await received.writable.wait()
        assert transport.writable
        received.writable.clear()
        request = pb.SessionRequest()
        call = request.calls.add(id=5, group=1)
        call.read.keys.append(b"a")
        transport.send(request)
        if not transport.writable:  # the Python channel writes at once
            await received.writable.wait()
        assert (await received.replies.get()).replies[0].id == 5
        assert (await transport.get_ring(5)).cluster == cluster.cluster
        await transport.close()
        await transport.close()
        assert not transport.writable and not received.lost.done(), "a closed transport reports nothing more"
        with pytest.raises(NotConnected):
            await transport.get_ring(5)
        assert repr(transport).endswith("(closed)>")


async def test_an_idle_session_detects_that_a_node_vanished(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also after a long idle time: the connection does not break, and nothing arrives any more."""
    often = {"grpc.keepalive_time_ms": 100, "grpc.http2.ping_timeout_ms": 1_000}
    monkeypatch.setattr(
        grpc_transport, "OPTIONS", [(name, often.get(name, value)) for name, value in grpc_transport.OPTIONS]
    )
    monkeypatch.setattr(grpc_node, "OPTIONS", [("grpc.http2.min_ping_interval_without_data_ms", 10)])
    cluster = FakeCluster(nodes=1)
    async with serving(cluster), swallowing(cluster.addresses[0]) as (address, vanish):
        transport, received = GrpcTransport(address), RecordingListener()
        transport.open(pb.SessionHello(), received)
        await received.replies.get()
        await asyncio.sleep(1)
        assert not received.lost.done()
        vanish.set()
        async with asyncio.timeout(20):
            assert isinstance(await received.lost, NotConnected)


@pytest.mark.detects("failed-reader-loses-its-connection")
@pytest.mark.parametrize("event", ["on_reply", "on_writable"])
async def test_an_exception_in_a_task_of_a_session_counts_as_a_lost_connection(event: str) -> None:
    cluster = FakeCluster(nodes=1)
    async with serving(cluster):
        transport, received = GrpcTransport(cluster.addresses[0]), RecordingListener()
        setattr(received, event, lambda *_: 1 / 0)
        transport.open(pb.SessionHello(), received)
        await asyncio.wait([received.lost], timeout=20)
        await transport.close()
        assert received.lost.done(), "nothing has reported the loss"
        assert isinstance(received.lost.result(), NotConnected) and "ZeroDivisionError" in str(received.lost.result())


async def test_a_closed_port() -> None:
    transport, received = GrpcTransport(f"127.0.0.1:{unused_port()}"), RecordingListener()
    transport.open(pb.SessionHello(), received)
    assert isinstance(await received.lost, NotConnected)
    await transport.close()


async def test_a_node_that_gives_no_welcome(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(grpc_transport, "WELCOME_TIMEOUT_S", 0.1)
    cluster = FakeCluster(nodes=1)
    cluster.nodes["n1"].paused = True
    async with serving(cluster):
        transport, received = GrpcTransport(cluster.addresses[0]), RecordingListener()
        transport.open(pb.SessionHello(), received)
        assert "did not respond" in str(await received.lost)


async def test_the_welcome_may_take_longer_after_failures(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(grpc_transport, "WELCOME_TIMEOUT_S", 0.02)
    cluster = FakeCluster(nodes=1)
    cluster.nodes["n1"].paused = True
    async with serving(cluster):
        transport, received = GrpcTransport(cluster.addresses[0]), RecordingListener()
        transport.follow_attempt(0.1)
        transport.open(pb.SessionHello(), received)
        assert "did not respond within 0.2 s" in str(await received.lost)


async def test_connect_waits_for_a_slow_node_until_its_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(grpc_transport, "WELCOME_TIMEOUT_S", 0.05)
    cluster = FakeCluster(nodes=1)
    cluster.nodes["n1"].paused = True
    async with serving(cluster):
        db = AsyncClient(f"kv://{cluster.addresses[0]}")
        try:
            with pytest.raises(NotConnected):
                await db.connect(timeout=0.2)
            asyncio.get_running_loop().call_later(0.5, setattr, cluster.nodes["n1"], "paused", False)
            await db.connect(timeout=30)
        finally:
            await db.close()


async def test_a_server_that_goes_away() -> None:
    cluster = FakeCluster(nodes=1)
    async with serving(cluster):
        transport, received = GrpcTransport(cluster.addresses[0]), RecordingListener()
        transport.open(pb.SessionHello(), received)
        await received.replies.get()
    assert isinstance(await received.lost, NotConnected)
    assert not transport.writable


async def test_a_refusal_reaches_the_caller() -> None:
    cluster = FakeCluster(nodes=1)
    cluster.nodes["n1"].refusal = WrongCluster("another cluster")
    async with serving(cluster), AsyncClient(cluster.url, timeout=30) as db:
        with pytest.raises(WrongCluster, match="another cluster"):
            await db.connect()


async def test_a_request_without_a_connection_fails_definitely() -> None:
    """The first request detects that the node is gone; gRPC then has no connection for later ones."""
    transport, received = GrpcTransport(f"127.0.0.1:{unused_port()}"), RecordingListener()
    transport.open(pb.SessionHello(), received)
    with pytest.raises(NotConnected) as caught:
        await transport.call_admin(admin_pb2.CreateKeyspaceRequest(name="carts"), 30.0)
    assert not caught.value.maybe_applied
    await transport.close()


async def test_closing_a_transport_cancels_no_caller() -> None:
    """gRPC cancels the calls of a closed channel. The caller gets a connection error, not a cancellation."""
    async with serving(FakeCluster()) as servicers:
        servicer = next(iter(servicers.values()))
        transport, received = GrpcTransport(servicer.node.address), RecordingListener()
        transport.open(pb.SessionHello(), received)
        await received.replies.get()
        servicer.node.paused = True
        asking = asyncio.create_task(transport.call_admin(admin_pb2.StatusRequest(), 60.0))
        other = asyncio.create_task(transport.call_admin(admin_pb2.StatusRequest(), 60.0))
        await servicer.requested.wait()
        other.cancel()
        with pytest.raises(asyncio.CancelledError):
            await other
        await transport.close()
        with pytest.raises(OutcomeUnknown, match="closed before the response"):
            await asking


async def test_errors_about_the_cluster_keep_their_names() -> None:
    cluster = FakeCluster(nodes=1)
    async with serving(cluster) as servicers, AsyncClient(cluster.url, timeout=30) as db:
        servicers["n1"].abort = KeyspaceExists("there is one", name="carts")
        with pytest.raises(KeyspaceExists, match="there is one") as caught:
            await db.create_keyspace("carts")
        assert caught.value.facts["name"] == "carts"
        servicers["n1"].abort = None
        with pytest.raises(NotYetAvailable):
            await db.transfer_leader(1)
        with pytest.raises(OutcomeUnknown):
            await db.drop_keyspace("never", timeout=30)  # the servant raises something unforeseen


async def test_a_client_survives_a_restart_of_everything() -> None:
    cluster = FakeCluster()
    async with serving(cluster):
        db = AsyncClient(f"kv://{cluster.addresses[0]}", timeout=60)
        await db.put("a", b"1")
        before = cluster.addresses
    write = asyncio.create_task(db.put("a", b"2"))
    async with serving(cluster, stay="n1"):
        await write
        assert cluster.partition_of(b"a").rows[b"a"][1] == b"2"
        assert [now == then for now, then in zip(cluster.addresses, before, strict=True)] == [True, False, False]
        await db.close()


async def test_closing_while_connecting() -> None:
    cluster = FakeCluster(nodes=1)
    cluster.nodes["n1"].paused = True
    async with serving(cluster):
        transport, received = GrpcTransport(cluster.addresses[0]), RecordingListener()
        transport.open(pb.SessionHello(), received)
        await transport.close()
        assert not received.lost.done()


def broken(code: StatusCode, details: str = "words", failure: bytes | None = None) -> CallFailed:
    return CallFailed(code, details, [] if failure is None else [("kvstore-failure-bin", failure)])


def test_grpc_errors_are_translated() -> None:
    named = pb.Failure(code="NoLeader", message="p01").SerializeToString()
    assert str(session_error(broken(StatusCode.UNKNOWN, failure=named), "h")) == "p01"
    assert isinstance(session_error(broken(StatusCode.UNAVAILABLE, failure=b"\xff"), "h"), NotConnected)
    assert isinstance(session_error(broken(StatusCode.RESOURCE_EXHAUSTED), "h"), RequestTooLarge)
    assert isinstance(call_error(broken(StatusCode.DEADLINE_EXCEEDED), "h"), DeadlineExceeded)
    assert isinstance(call_error(broken(StatusCode.UNIMPLEMENTED), "h"), NotYetAvailable)
    assert call_error(broken(StatusCode.UNAVAILABLE), "h").maybe_applied
    never_sent = broken(StatusCode.UNAVAILABLE, "failed to connect to all addresses; last error: refused")
    assert isinstance(call_error(never_sent, "h"), NotConnected)
    assert str(call_error(broken(StatusCode.UNKNOWN, details=""), "h")) == "h: unknown"


@pytest.mark.parametrize(
    ("details", "reason"),
    [
        (
            "last error: UNKNOWN: ipv4:1.2.3.4:1: Failed to connect to remote host: Connection refused",
            "connection refused",
        ),
        ("[Errno 111] Connect call failed ('1.2.3.4', 1)", "connection refused"),
        ("last error: UNKNOWN: ipv4:1.2.3.4:1: connect: No route to host", "No route to host"),
        (
            "last error: INTERNAL: ipv4:1.2.3.4:1: Failed parsing HTTP/2 (…)",
            "this is not the client port of a node, or a proxy with HTTP/2",
        ),
    ],
)
def test_a_failed_connection_is_described_without_grpc_terms(details: str, reason: str) -> None:
    error = broken(StatusCode.UNAVAILABLE, f"failed to connect to all addresses; {details}")
    assert str(session_error(error, "h:1")) == str(call_error(error, "h:1")) == f"h:1: {reason}"


async def test_a_status_of_a_dead_node_is_not_connected() -> None:
    transport = GrpcTransport("127.0.0.1:1")
    with pytest.raises(NotConnected):
        await transport.call_admin(admin_pb2.StatusRequest(), 1)


@pytest.mark.detects("refused-pings-slow-down")
async def test_a_client_pings_less_often_after_each_refusal(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each connection gets a GOAWAY at its first ping. On a busy machine, that may come before the session."""
    often = dict(grpc_transport.OPTIONS) | {"grpc.keepalive_time_ms": 10}
    monkeypatch.setattr(grpc_transport, "OPTIONS", list(often.items()))
    intervals_s = []

    def refuse(connection: Http2Connection) -> None:
        intervals_s.append(connection._keepalive.interval_s)
        connection._on_goaway(GOAWAY_HEAD.pack(1, ErrorCode.ENHANCE_YOUR_CALM) + b"too_many_pings")
        connection.transport.abort()

    monkeypatch.setattr(Http2Connection, "_ping", refuse)
    monkeypatch.delenv("KVSTORE_GRPC", raising=False)
    cluster = FakeCluster(nodes=1)
    async with serving(cluster), AsyncClient(f"kv://{cluster.addresses[0]}", timeout=60) as db:
        while len(set(intervals_s)) < 4 and len(intervals_s) < 20:
            await db.get("key")
            await asyncio.sleep(0.01)
    assert sorted(set(intervals_s))[:4] == [0.01, 0.02, 0.04, 0.08]
