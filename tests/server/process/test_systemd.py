"""The messages that a node sends to its service manager."""

import asyncio
import socket

import pytest

from kvstore.server.process import systemd


@pytest.mark.parametrize("address", ["", "notify"], ids=["abstract", "file"])
async def test_a_node_has_started_before_it_is_ready(tmp_path, monkeypatch, address):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(systemd, "STATUS_INTERVAL_S", 0.001)
    ready = asyncio.Event()
    receive = asyncio.get_running_loop().sock_recv
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(address)
        manager.setblocking(False)
        monkeypatch.setenv("NOTIFY_SOCKET", address or f"@{manager.getsockname()[1:].decode()}")
        notifying = asyncio.create_task(systemd.notify_service_manager(ready.is_set))
        assert (await receive(manager, 999)).startswith(b"READY=1\nSTATUS=running, but not ready")
        ready.set()
        assert await receive(manager, 999) == b"READY=1\nSTATUS=serving\n"
    ready.clear()
    await notifying
