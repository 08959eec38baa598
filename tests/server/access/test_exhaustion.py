"""One host or one reader cannot use up the connections, the memory or the disk of a node. These use real sockets."""

import asyncio
import socket
import ssl
import tracemalloc
from contextlib import AsyncExitStack, suppress

import grpc
import pytest

from kvstore.core.errors import Overloaded
from kvstore.node.config import LimitsConfig
from kvstore.server.access import limits
from kvstore.server.http import bodies
from kvstore.server.http import connection as http_connection
from kvstore.v1 import kv_pb2 as pb
from tests.support.certificate_files import Authority
from tests.support.gateway.api_client import api_of
from tests.support.server.locked_cluster import add_user, locked_cluster, may
from tests.support.server.real_nodes import refused, running_cluster, until

pytestmark = [pytest.mark.asyncio]
MIB = 1 << 20


async def connect(stack, address, **options):
    reader, writer = await asyncio.open_connection(*address.split(":"), **options)
    stack.callback(lambda: writer.transport.abort())
    return reader, writer


async def closed(reader):
    with suppress(OSError):
        await reader.read()


@pytest.mark.parametrize("port", ["http", "client", "framed"])
async def test_a_host_has_only_some_connections_without_a_login(tmp_path, monkeypatch, port):
    authority = Authority(tmp_path)
    tls = ssl.create_default_context(cafile=authority.ca)
    monkeypatch.setattr(http_connection, "OVER_LIMIT_CONNECTIONS", 0)
    monkeypatch.setattr(limits, "LOGIN_GRACE_S", 60)
    parts = {"tls": authority.config(), "limits": LimitsConfig(host_strangers_max=2)}
    async with locked_cluster(tmp_path, 1, **parts) as cluster, AsyncExitStack() as stack:
        listen = cluster.config("n1").listen
        address = f"127.0.0.1:{cluster.listeners['n1'].framed.port}" if port == "framed" else getattr(listen, port)
        first, second, third = [asyncio.create_task(closed((await connect(stack, address, ssl=tls))[0])) for _ in "123"]
        await asyncio.wait_for(third, 5)
        assert not first.done()
        monkeypatch.setattr(limits, "LOGIN_GRACE_S", 0)
        await connect(stack, address, ssl=tls)
        await asyncio.wait_for(first, 5)
        assert not second.done()
        await stack.aclose()
        await second
        await until(lambda: not cluster.one.gate.connections.strangers.by_host, "a closed connection still counts")


async def test_a_host_has_only_its_number_of_connections(tmp_path):
    async with locked_cluster(tmp_path, 1, limits=LimitsConfig(host_connections_max=1)) as cluster:
        user, connections = await add_user(cluster, *may("r")), cluster.one.gate.connections
        request, other = pb.GetRequest(keyspace="leader", key=b"k"), connections.open("redis", "127.0.0.1:1")
        connections.open("redis", "10.0.0.2:1")
        async with refused(Overloaded, grpc.StatusCode.RESOURCE_EXHAUSTED) as errors:
            await user.kv.Get(request)
        assert "limits.host_connections_max" in str(errors[0])
        other.close()
        await user.kv.Get(request)


async def stalled_request(stack, api, path):
    """Send a request from a socket with small buffers, and read nothing."""
    client = stack.enter_context(socket.socket())
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    host, port = api.address.split(":")
    client.connect((host, int(port)))
    client.sendall(f"GET /v1/keyspaces/default/{path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    await asyncio.sleep(0.03)


@pytest.mark.parametrize("path", ["keys/k", "watch"])
async def test_stalled_http_readers_stay_within_the_memory_for_bodies(tmp_path, monkeypatch, path):
    monkeypatch.setattr(bodies, "STALL_S", 0.1)
    async with (
        running_cluster(tmp_path, 1, limits=LimitsConfig(queue_bytes_max=20 * MIB)) as cluster,
        api_of(cluster) as api,
        AsyncExitStack() as stack,
    ):
        server = cluster.listeners["n1"]._http
        for listening in server._server.sockets:
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        await api.db.put("k", bytes(MIB // 2))
        await api.get("default/keys/k")
        tracemalloc.start()
        stack.callback(tracemalloc.stop)
        for _ in range(45 if path == "keys/k" else 8):
            await stalled_request(stack, api, path)
        if path == "watch":
            await api.db.put_many({f"k{number}": b"v" * (MIB // 2) for number in range(10)})
            await asyncio.sleep(1)
        assert tracemalloc.get_traced_memory()[0] < (23 if path == "keys/k" else 35) * MIB
        await stack.aclose()
        await until(lambda: server._limits.free_bytes == 20 * MIB, "the memory was not released")
