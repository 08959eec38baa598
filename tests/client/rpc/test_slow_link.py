"""A client behind a slow link sends and receives its data once, and its scans and watches end."""

import asyncio
import socket
from contextlib import suppress

import pytest

from kvstore.client.api.client import AsyncClient
from kvstore.client.rpc import framed_transport, long_polls, write_attempts
from kvstore.transport import python_channel
from tests.support.server.real_nodes import running_cluster, until

BYTES_PER_S = 500_000
PAIRS = {b"%03d" % number: bytes(4_000) for number in range(500)}
SIZE = 2_000_000


class SlowLink:
    """Relays the connections that carry the calls of all clients, which share one rate."""

    def __init__(self):
        self.relayed, self.servers, self.writers, self._busy = 0, [], [], asyncio.Lock()
        self._open = framed_transport.connect

    async def open(self, protocol, host, port, tls):
        async def relay(reader, writer):
            node_reader, node_writer = await asyncio.open_connection(host, port)
            self.writers += [writer, node_writer]
            await asyncio.gather(self._copy(reader, node_writer), self._copy(node_reader, writer))

        listener = socket.create_server(("127.0.0.1", 0))
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 << 10)  # the rest waits at the sender
        self.servers.append(await asyncio.start_server(relay, sock=listener, limit=8 << 10))
        return await self._open(protocol, *listener.getsockname(), tls)

    async def _copy(self, reader, writer):
        with suppress(OSError):
            while data := await reader.read(10_000):
                async with self._busy:
                    await asyncio.sleep(len(data) / BYTES_PER_S)
                self.relayed += len(data)
                writer.write(data)
        writer.close()


async def until_on_link(db):
    transports = [each.transport for each in db._runtime.pool.connections]
    moving = [each for each in transports if isinstance(each, framed_transport.FramedTransport)]
    await until(lambda: all(each.is_framed for each in moving), "sessions did not move")


@pytest.fixture(params=["auto", pytest.param("grpc", marks=pytest.mark.heavy)])
async def far(request, tmp_path, monkeypatch):
    """Yield a client behind the link, the link, and the cursor before PAIRS were written."""
    async with running_cluster(tmp_path, 3) as cluster:
        url, link = "kv://" + ",".join(member.client for member in cluster.members), SlowLink()
        async with AsyncClient(url, timeout=60) as near, near.watch() as watch:
            cursor = watch.cursor
            await near.put_many(PAIRS)
        monkeypatch.setattr(python_channel if request.param == "grpc" else framed_transport, "connect", link.open)
        async with AsyncClient(url, timeout=60, transport=request.param) as db:
            await db.get_many([str(number) for number in range(50)])
            await until_on_link(db)
            yield db, link, cursor
        for each in link.servers + link.writers:
            each.close()


async def test_large_calls_are_not_repeated_while_they_are_on_their_way(far):
    db, link, _ = far
    await db.put_many(PAIRS)
    assert await db.get_many(list(PAIRS)) == PAIRS
    assert 2 * SIZE < link.relayed < 2.3 * SIZE


async def test_each_page_of_a_scan_arrives_within_the_timeout(far):
    db, link, _ = far
    assert {key: value async for key, value in db.with_options(timeout=2.5).scan()} == PAIRS
    assert SIZE < link.relayed < 1.2 * SIZE


async def test_a_watch_catches_up(far, monkeypatch):
    db, link, cursor = far
    monkeypatch.setattr(long_polls, "TRANSFER_S_MAX", 1.0)
    async with asyncio.timeout(30), db.watch(since=cursor) as watch:
        assert {(await anext(watch)).key for _ in PAIRS} == PAIRS.keys()
    assert link.relayed < 1.2 * SIZE


async def test_a_write_without_a_leader_gets_more_time_after_it_has_expired_on_its_way(far, monkeypatch):
    db, link, _ = far
    await db.create_keyspace("carts", mode="leaderless", partitions=1)
    carts = db.keyspace("carts")
    for node in ("n1", "n2", "n3", None):  # only connections that have become framed use the link
        await db.route_to(node=node)
        await carts.get("k")
    await until_on_link(db)
    monkeypatch.setattr(write_attempts, "ATTEMPT_S_MAX", 0.3)
    await carts.put("k", bytes(BYTES_PER_S), timeout=30)
    assert link.relayed < 3.5 * BYTES_PER_S
