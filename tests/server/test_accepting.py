"""A flood of connections to the HTTP or Redis port is refused, and a burst is served."""

import asyncio
import socket
import sys
import time
from types import SimpleNamespace

import pytest

from kvstore.server import accepting
from kvstore.server.accepting import SheddingListener
from kvstore.system.sockets import waited_s


class Echo(asyncio.Protocol):
    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.transport.write(data)
        self.transport.close()


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
def test_the_kernel_tells_how_long_a_connection_has_waited():
    began = time.monotonic()
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        time.sleep(0.1)
        client.send(b"request")
        with server.accept()[0] as accepted:
            assert 0.05 < waited_s(accepted) < time.monotonic() - began + 0.05


@pytest.mark.parametrize(("wait_s", "gap_s", "refused"), [(0.5, 0.25, 13), (0.1, 0.25, 0), (5, 0.01, 0), (0.5, 2, 0)])
async def test_only_a_queue_that_stays_long_is_refused_and_probes_pass(wait_s, gap_s, refused, monkeypatch):
    async def call(request):
        clock.now += gap_s
        reader, writer = await asyncio.open_connection(sock=sent(request))
        answer = await reader.read()
        writer.close()
        return answer

    def sent(request):
        client = socket.create_connection(server.getsockname())
        client.sendall(request)
        return client

    clock = SimpleNamespace(now=0)
    monkeypatch.setattr(accepting, "monotonic", lambda: clock.now)
    monkeypatch.setattr(accepting, "waited_s", lambda _: wait_s)
    server = socket.create_server(("127.0.0.1", 0))
    listener = SheddingListener([server], Echo, lambda request: None if request == b"probe" else b"no")

    assert [await call(b"put") for _ in range(20)] == [b"put"] * (20 - refused) + [b"no"] * refused
    assert await call(b"probe") == b"probe"
    listener.close()
