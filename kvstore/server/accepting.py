"""Accepts the connections of a port, one in each turn of the event loop, so that they cannot crowd out the node's work.

Under a flood, the pools of HTTP and Redis clients open connections faster than that. The calls on them would time out
in the kernel's queue, and their callers could not tell whether they were executed. So a `SheddingListener` refuses the
connections of a queue that stays long, as CoDel drops packets (Nichols and Jacobson, 2012).
"""

import asyncio
import logging
import socket
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from math import inf
from time import monotonic
from typing import Any, Final

from kvstore.core.errors import Overloaded
from kvstore.system.sockets import waited_s

ACCEPT_RETRY_S: Final = 0.1
LATE_S: Final = 0.3
FLOOD_S: Final = 1.0
LATE_CONNECTIONS_MIN: Final = 8
"""A flood has begun when at least so many connections were late over this time. A burst or a pause ends sooner."""
REFUSING_S_MAX: Final = 0.015
"""The time for refusals in one turn. Without a limit, they could leave none for the connections that are open."""
REQUEST_BYTES: Final = 64 << 10

FLOODED: Final = Overloaded("the node gets more connections than it can serve; nothing was done", retry_after_ms=1_000)

ProtocolFactory = Callable[[], asyncio.BaseProtocol]
Refusal = Callable[[bytes], bytes | None]
"""Returns the answer to the first bytes of a connection during a flood; None if it must be served in any case."""

log = logging.getLogger("kvstore.server")


class Listener(ABC):
    """Accepts connections on listening sockets, which it owns."""

    def __init__(self, sockets: list[socket.socket]) -> None:
        self.sockets = sockets
        self._loop = asyncio.get_running_loop()
        for listening in sockets:
            listening.setblocking(False)
            self._resume(listening)

    @abstractmethod
    def _on_readable(self, listening: socket.socket) -> None: ...

    @abstractmethod
    def _on_accept_failed(self, error: OSError) -> None: ...

    def _resume(self, listening: socket.socket) -> None:
        if listening in self.sockets:
            self._loop.add_reader(listening.fileno(), self._on_readable, listening)

    def _accept(self, listening: socket.socket) -> tuple[socket.socket, Any] | None:
        """Return the next connection and its address, if there is one."""
        try:
            return listening.accept()
        except (BlockingIOError, ConnectionAbortedError):
            return None
        except OSError as error:  # no file descriptor is left
            self._on_accept_failed(error)
            self._loop.remove_reader(listening.fileno())
            self._loop.call_later(ACCEPT_RETRY_S, self._resume, listening)
            return None

    def close(self) -> None:
        sockets = self.sockets
        self.sockets = []
        for listening in sockets:
            self._loop.remove_reader(listening.fileno())
            listening.close()


class SheddingListener(Listener):
    """A port without TLS. With TLS, a refusal would cost a handshake."""

    def __init__(self, sockets: list[socket.socket], factory: ProtocolFactory, refusal: Refusal) -> None:
        super().__init__(sockets)
        self._factory = factory
        self._refusal = refusal
        self._opening: set[asyncio.Task[None]] = set()
        self._first_late_at = self._last_late_at = -inf
        self._late_connections = 0

    def _on_readable(self, listening: socket.socket) -> None:
        refuses_until = monotonic() + REFUSING_S_MAX
        while (accepted := self._accept(listening)) is not None:
            connection, _ = accepted
            connection.setblocking(False)

            may_refuse = self._is_late_in_flood(connection) and monotonic() < refuses_until
            if not (may_refuse and self._refuse(connection)):
                task = self._loop.create_task(self._open(connection))
                self._opening.add(task)
                task.add_done_callback(self._opening.discard)
                return

    def _on_accept_failed(self, error: OSError) -> None:
        log.debug("cannot accept a client: %s", error.strerror)

    def _is_late_in_flood(self, connection: socket.socket) -> bool:
        if waited_s(connection) < LATE_S:
            return False

        now = monotonic()
        if now - self._last_late_at > FLOOD_S:
            self._first_late_at = now
            self._late_connections = 0
        self._last_late_at = now
        self._late_connections += 1
        return now - self._first_late_at >= FLOOD_S and self._late_connections >= LATE_CONNECTIONS_MIN

    def _refuse(self, connection: socket.socket) -> bool:
        """Answer a connection and close it, unless it has to be served. Return whether it is closed."""
        try:
            answer = self._refusal(connection.recv(REQUEST_BYTES, socket.MSG_PEEK))
        except BlockingIOError:
            return False  # no call waits on it
        except OSError:
            answer = b""
        if answer is None:
            return False

        with connection, suppress(OSError):
            connection.recv(REQUEST_BYTES)  # unread input would reset the connection, and the answer might be lost
            connection.send(answer)
        return True

    async def _open(self, connection: socket.socket) -> None:
        with connection, suppress(OSError):
            if self.sockets:  # or the port was closed meanwhile
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                await self._loop.connect_accepted_socket(self._factory, connection.dup())
