"""Clients inside a node: ordinary asynchronous clients whose transport is a session of this node.

The client opens one transport for each node that it wants to reach. All of them end at this node, which forwards the
requests over its peer connections. So a gateway needs no credentials for other nodes, and the client still treats a
silent leader as it does over the network.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from kvstore.client.aio.view import view_of
from kvstore.client.api.client import AsyncClient
from kvstore.client.rpc.transport import Listener
from kvstore.core.errors import Corruption, KvError, NotConnected, Overloaded, QuorumNotMet, QuorumUnreachable
from kvstore.gateway.commit_delay import CommitDelay
from kvstore.server.access.caller import Caller
from kvstore.server.access.fairness import Share
from kvstore.server.admin.api import AdminApi, InProcessAdmin
from kvstore.server.runtime import NodeRuntime
from kvstore.server.sessions.session import ServerSession
from kvstore.v1 import kv_pb2 as pb

URL = "kv://this-node:1/"
CLOSE_AFTER_S = 1.0
"""Seconds for which the client of an ended login stays open, so that its running calls fail with the reason."""
_NOT_AWAITED = (Corruption, Overloaded, QuorumNotMet, QuorumUnreachable)


class _Kind(NamedTuple):
    """What the users of one client have in common."""

    caller: Caller
    final_errors: tuple[type[KvError], ...] = ()


class _LocalClient(NamedTuple):
    client: AsyncClient
    delay: CommitDelay


class LocalClients:
    """The clients of a node's gateways. All connections of a caller share one, so that their requests share batches."""

    def __init__(self, runtime: NodeRuntime) -> None:
        self._runtime = runtime
        self._clients: dict[_Kind, _LocalClient] = {}
        self._closing: set[asyncio.Task[None]] = set()
        runtime.gate.watch(self._drop_refused)

    async def of(self, caller: Caller) -> AsyncClient:
        """Return the client with the rights of this caller. It connects at its first call; do not close it.

        Raises Unauthenticated if the caller's login has ended.
        """
        return self._find(_Kind(caller)).client

    def failing_fast(self, caller: Caller) -> AsyncClient:
        """Like `of`, but the client waits for no quorum, capacity or repair, so its caller can try another node."""
        return self._find(_Kind(caller, _NOT_AWAITED)).client

    def delay_of(self, caller: Caller) -> CommitDelay:
        """Return the `CommitDelay` of the client that `of` returns."""
        return self._find(_Kind(caller)).delay

    def _find(self, kind: _Kind) -> _LocalClient:
        if kind.caller.is_refused:
            raise kind.caller.refusal()
        found = self._clients.get(kind)
        if found is None:
            delay = CommitDelay(self._runtime)
            client = AsyncClient(URL, link=lambda address: LocalTransport(self._runtime, kind.caller, address, delay))
            view_of(client).runtime.final_errors = kind.final_errors
            view_of(client).runtime.dialler.host_node = self._runtime.node.me
            found = self._clients[kind] = _LocalClient(client, delay)
        return found

    def _drop_refused(self) -> None:
        """Close the clients of callers whose login has ended."""
        for kind in [kind for kind in self._clients if kind.caller.is_refused]:
            closing = self._runtime.loop.create_task(_close_later(self._clients.pop(kind).client))
            self._closing.add(closing)
            closing.add_done_callback(self._closing.discard)

    async def close(self) -> None:
        self._runtime.gate.unwatch(self._drop_refused)
        for closing in self._closing:
            closing.cancel()
        await asyncio.gather(*self._closing, return_exceptions=True)
        while self._clients:
            _, local = self._clients.popitem()
            await local.client.close()


async def _close_later(client: AsyncClient) -> None:
    try:
        await asyncio.sleep(CLOSE_AFTER_S)
    finally:
        await client.close()


class LocalTransport(InProcessAdmin):
    """See `kvstore.client.rpc.transport.Transport`."""

    def __init__(self, runtime: NodeRuntime, caller: Caller, address: str, delay: CommitDelay) -> None:
        self._runtime = runtime
        self._caller = caller
        self._address = address
        self._delay = delay
        self._session: ServerSession | None = None
        self._listener: Listener | None = None

    @property
    def writable(self) -> bool:
        return self._session is not None and self._session.is_reading and not self._delay.holds_back(self.on_writable)

    def open(self, hello: pb.SessionHello, listener: Listener) -> None:
        self._listener = listener
        share = Share(self._runtime.gate.scheduler, self._caller.name)
        self._session = ServerSession(self._runtime, _LocalStream(self), None, self._caller, share, is_gateway=True)
        self._runtime.loop.call_soon(self._session.receive, pb.SessionRequest(hello=hello))

    def send(self, request: pb.SessionRequest) -> None:
        assert self._session is not None, "allowed only while `writable`"
        self._session.receive(request)

    async def close(self) -> None:
        self._listener = None
        if self._session is not None:
            self._session.close()

    async def _run_admin[T](self, work: Callable[[AdminApi, int], Awaitable[T]], timeout_s: float) -> T:
        return await work(AdminApi(self._runtime, self._caller), int(timeout_s * 1000))

    # ── events of the session ──

    def post(self, handle: Callable[..., None], *arguments: object) -> None:
        """Handle an event in the next turn of the loop: the listener must not be called from `send` or from a step."""
        self._runtime.loop.call_soon(handle, *arguments)

    def on_message(self, message: pb.SessionReply) -> None:
        if self._listener is None:
            return
        if not message.HasField("welcome"):
            self._listener.on_reply(message)
            return
        ring = self._runtime.client_ring
        for node in ring.nodes.values() if ring is not None else ():
            if node.client_address == self._address:
                message.welcome.node = node.id  # the client files the connection under this name
        self._listener.on_reply(message)
        self.on_writable()

    def on_writable(self) -> None:
        if self._listener is not None and self.writable:
            self._listener.on_writable()

    def on_closed(self, reason: str) -> None:
        listener = self._listener
        self._listener = None
        self._session = None
        if listener is not None:
            listener.on_lost(NotConnected(reason or "the node has ended the session"))


class _LocalStream:
    """See `kvstore.server.sessions.session.SessionStream`."""

    writable = True

    def __init__(self, transport: LocalTransport) -> None:
        self._transport = transport

    def write(self, message: pb.SessionReply) -> None:
        self._transport.post(self._transport.on_message, message)

    def resume_reading(self) -> None:
        self._transport.on_writable()

    def close(self, broken: str = "") -> None:
        self._transport.post(self._transport.on_closed, broken)
