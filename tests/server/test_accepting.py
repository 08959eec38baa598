"""A TLS port shakes hands with its newest connections first, and keeps a limited number waiting."""

import asyncio
import socket
from unittest.mock import Mock

import pytest

from kvstore.server.tls import listener
from kvstore.server.tls.listener import TlsListener


@pytest.mark.parametrize(("waiting_s_max", "opened"), [(0, [4, 3]), (3_600, [2, 3, 4, 1, 0])])
async def test_the_newest_connection_is_first_and_only_late_ones_make_room(waiting_s_max, opened, monkeypatch):
    async def note(self, connection, address):
        order.put_nowait(addresses.index(address))

    order = asyncio.Queue()
    monkeypatch.setattr(listener, "WAITING_MAX", 3)
    monkeypatch.setattr(listener, "WAITING_S_MAX", waiting_s_max)
    monkeypatch.setattr(TlsListener, "_open", note)

    server = socket.create_server(("127.0.0.1", 0))
    clients = [socket.create_connection(server.getsockname()) for _ in range(5)]
    addresses = [f"127.0.0.1:{client.getsockname()[1]}" for client in clients]
    observer = Mock()
    port = TlsListener([server], asyncio.Protocol, Mock(), observer, b"")

    assert [await order.get() for _ in opened] == opened
    assert observer.on_refused.call_count == len(clients) - len(opened)
    for each in (port, *clients):
        each.close()
