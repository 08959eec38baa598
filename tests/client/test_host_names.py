"""A slow or absent name server keeps neither a client nor a node from connecting."""

import asyncio
import socket
from queue import SimpleQueue

import pytest

from kvstore.client.api import client
from kvstore.client.sync.loop_thread import fast_loop
from kvstore.core.errors import NotConnected
from kvstore.system import host_names
from kvstore.system.host_names import connect, resolve
from kvstore.tls.certificates import TlsFiles
from tests.support.certificate_files import Authority
from tests.support.client.fake_cluster import FakeCluster
from tests.support.client.grpc_node import serving

HOST = "db.test"


@pytest.fixture
def name_server(monkeypatch):
    """Yield a queue: each lookup takes its addresses or its error from there."""
    answers = SimpleQueue()
    real = socket.getaddrinfo

    def getaddrinfo(host, *arguments, **options):
        if host != HOST:
            return real(host, *arguments, **options)
        if isinstance(answer := answers.get(), OSError):
            raise answer
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (each, 0)) for each in answer]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(host_names, "WAIT_S", 60)
    yield answers
    answers.put([])
    host_names._lookups.pop(HOST).result()
    del host_names._answers[HOST]


async def test_a_lookup_outlasts_the_attempt_that_began_it(name_server, monkeypatch):
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(resolve(HOST), 0.01)
    asyncio.get_running_loop().call_soon(name_server.put, ["first"])
    assert await resolve(HOST) == ["first"]
    name_server.put(["moved"])
    assert await resolve(HOST) == ["moved"]
    monkeypatch.setattr(host_names, "WAIT_S", 0.01)
    assert await resolve(HOST) == ["moved"], "the name server is silent"


async def test_only_a_final_error_replaces_the_last_answer(name_server):
    for answer in (["first"], socket.gaierror(socket.EAI_AGAIN, "try again")):
        name_server.put(answer)
        assert await resolve(HOST) == ["first"]
    name_server.put(socket.gaierror(socket.EAI_NONAME, "unknown"))
    with pytest.raises(NotConnected, match="unknown host name"):
        async with client.AsyncClient(f"kv://{HOST}", timeout=60) as db:
            await db.connect()


async def test_an_address_that_does_not_answer_does_not_hide_the_next(name_server, monkeypatch):
    async def create_connection(create, address, *_, **__):
        if address == "silent":
            await asyncio.Event().wait()
        if address == "refusing":
            raise ConnectionRefusedError
        return None, address

    monkeypatch.setattr(asyncio.get_running_loop(), "create_connection", create_connection)
    name_server.put(["silent", "refusing", "working"])
    assert await connect(asyncio.Protocol, HOST, 1, None) == "working"


def test_a_connection_that_is_cancelled_at_the_end_of_its_handshake_does_not_wait_for_the_peer(tmp_path):
    authority = Authority(tmp_path)
    certificates = TlsFiles(authority.ca, authority.node()).load()

    async def is_closed_after_cancellation(server):
        lost = asyncio.get_running_loop().create_future()

        class Cancelling(asyncio.Protocol):
            def connection_made(self, transport):
                self.transport = transport
                connecting.cancel()

            def connection_lost(self, error):
                lost.set_result(None)

        connecting = asyncio.create_task(connect(Cancelling, *server.getsockname(), certificates.client_context()))
        silent_peer, _ = await asyncio.to_thread(server.accept)
        with silent_peer:
            closed, _ = await asyncio.wait([lost], timeout=20)  # a TLS shutdown waits for 30 seconds
        await lost
        return bool(closed)

    listener = socket.create_server(("127.0.0.1", 0))
    with (
        certificates.server_context().wrap_socket(listener, server_side=True) as server,
        asyncio.Runner(loop_factory=fast_loop) as runner,
    ):
        assert runner.run(is_closed_after_cancellation(server))


async def test_a_slow_lookup_is_named_and_extends_only_the_default_timeout(name_server, monkeypatch):
    monkeypatch.setattr(client, "TIMEOUT_DEFAULT_S", 0.1)
    monkeypatch.setattr(client, "SLOW_LOOKUP_S", 0.05)
    monkeypatch.setattr(host_names, "WAIT_S", 0.01)
    cluster = FakeCluster(nodes=1)
    async with serving(cluster), client.AsyncClient(cluster.url.replace("127.0.0.1", HOST), timeout=0.1) as db:
        with pytest.raises(NotConnected, match="the name server"):
            await db.connect(timeout=0.5)
        asyncio.get_running_loop().call_later(0.5, name_server.put, ["127.0.0.1"])
        await db.connect()
