"""Tells whether calls of a synchronous client stay on the calling thread."""

import socket
import time
from contextlib import suppress
from unittest.mock import patch

from kvstore.client.sync.loop_thread import LoopThread


def is_direct(calls):
    """Make the calls, and return whether none of them needed the event loop."""
    run, on_loop = LoopThread.run, []

    def counted(*arguments):
        on_loop.append(arguments)
        return run(*arguments)

    with patch.object(LoopThread, "run", counted):
        calls()
    return not on_loop


def until_direct(calls):
    """Repeat the calls until they are direct: the channel opens in the background, and a busy node answers late."""
    deadline = time.monotonic() + 30
    while not is_direct(calls):
        assert time.monotonic() < deadline, "the calls keep using the event loop"
        time.sleep(0.01)


def lose_reply(owned):
    """Break the socket of a direct call after the node has answered."""
    owned.socket.settimeout(30)
    with suppress(OSError):  # the node may have crashed
        owned.socket.recv(1 << 16)
        owned.socket.shutdown(socket.SHUT_RDWR)
