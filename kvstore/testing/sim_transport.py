"""SimTransport: a client's transport to a simulated node. Messages take virtual time and can fail as in a network.

It has an `_OrderedChannel` for each direction, which preserves order, as TCP does. A message that meets a partition or
a stopped process waits and is retried; after 25 seconds the connection breaks. Other faults come from the simulated
client network (`kvstore.sim.network`).
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from random import Random
from typing import Generic, TypeVar

from kvstore.client.rpc.transport import Listener
from kvstore.core.errors import DeadlineExceeded, KvError, NotConnected
from kvstore.core.ids import NodeId
from kvstore.server.grpc_api.admin import AdminApi, InProcessAdmin
from kvstore.sim.cluster import SimCluster
from kvstore.sim.network import NO_DELAY
from kvstore.sim.scheduler import MILLI, SECOND, Micros, between
from kvstore.testing.sim_session_stream import SimHost, SimSession
from kvstore.testing.virtual_loop import PLAIN_TEST_HINT, VirtualLoop
from kvstore.v1 import kv_pb2 as pb

_T = TypeVar("_T")
_RETRY_INTERVAL: Micros = 50 * MILLI
"""Interval between retries of blocked messages."""
_BREAK_TIMEOUT: Micros = 25 * SECOND
"""The connection breaks after this time without a delivered message."""
_WELCOME_S_MAX = 2.0
"""Timeout for the response to the hello, as over gRPC."""


class SimTransport(InProcessAdmin):
    """Implements `kvstore.client.rpc.transport.Transport`. A partition between the client's home node and the node
    blocks it, too.
    """

    def __init__(
        self, cluster: SimCluster, loop: VirtualLoop, rng: Random, name: str, home: NodeId, address: str
    ) -> None:
        if asyncio.get_running_loop() is not loop:
            raise RuntimeError(f"this client cannot work in another event loop: {PLAIN_TEST_HINT}")
        self._cluster, self._loop, self._rng = cluster, loop, rng
        self._home, self._node = home, NodeId(address.partition(":")[0])
        self._machine = cluster.machine(self._node)
        self._listener: Listener | None = None
        self._writable = False
        self._welcome_timer: asyncio.TimerHandle | None = None
        there, back = (name, self._node), (self._node, name)
        self._from_node = _OrderedChannel(
            cluster, rng, self._node, back, self._is_cut_from_node, self._on_message, self._on_break
        )
        self._session = SimSession(cluster, self._machine, self._send_reply)
        self._to_node = _OrderedChannel(
            cluster, rng, self._node, there, self._is_cut_to_node, self._session.on_request, self._on_break
        )

    def _send_reply(self, message: pb.SessionReply | KvError) -> None:
        """Send a message of the node. The welcome and the ring are exempt from faults, since no session works
        without them.
        """
        size = message.ByteSize if isinstance(message, pb.SessionReply) and message.replies else None
        self._from_node.send(message, size)

    def _is_cut_to_node(self) -> bool:
        """Return whether messages cannot reach the node; a stopped process does not read."""
        return self._machine.paused or self._cluster.network.is_cut(self._home, self._node)

    def _is_cut_from_node(self) -> bool:
        return self._cluster.network.is_cut(self._node, self._home)

    @property
    def writable(self) -> bool:
        return self._writable

    def open(self, hello: pb.SessionHello, listener: Listener) -> None:
        self._listener = listener
        self._to_node.send(pb.SessionRequest(hello=hello))
        self._welcome_timer = self._loop.call_later(_WELCOME_S_MAX, self._on_welcome_timeout)

    def _on_welcome_timeout(self) -> None:
        self._fail(NotConnected(f"{self._node} did not respond within {_WELCOME_S_MAX:g} s"))

    def send(self, request: pb.SessionRequest) -> None:
        self._to_node.send(request, request.ByteSize)
        self._writable = False
        self._loop.call_soon(self._on_sent)

    def _on_sent(self) -> None:
        if self._listener is not None:
            self._writable = True
            self._listener.on_writable()

    def _on_message(self, message: pb.SessionReply | KvError) -> None:
        self._loop.call_from_simulation(self._fail if isinstance(message, KvError) else self._on_reply, message)

    def _on_reply(self, reply: pb.SessionReply) -> None:
        if self._listener is None:
            return
        if reply.HasField("welcome"):
            self._writable = True
            self._cancel_welcome_timer()
        self._listener.on_reply(reply)

    def _on_break(self) -> None:
        self._loop.call_from_simulation(self._fail, NotConnected(f"the connection to {self._node} broke"))

    def _fail(self, error: KvError) -> None:
        listener = self._listener
        self._disconnect()
        if listener is not None:
            listener.on_lost(error)

    def _cancel_welcome_timer(self) -> None:
        if self._welcome_timer is not None:
            self._welcome_timer.cancel()
            self._welcome_timer = None

    def _disconnect(self) -> None:
        self._listener, self._writable = None, False
        self._cancel_welcome_timer()
        self._session.quit()
        self._to_node.close()
        self._from_node.close()

    async def close(self) -> None:
        self._disconnect()

    # Admin requests.

    async def _run_admin(self, work: Callable[[AdminApi, int], Awaitable[_T]], timeout_s: float) -> _T:
        """Simulate an admin request: the delay to the node, its response, and the delay back."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._cross_network(self._is_cut_to_node)
                host = SimHost(self._cluster, self._machine, self._loop)
                try:
                    answer = await work(AdminApi(host), int(timeout_s * 1000))
                except KvError:
                    await self._cross_network(self._is_cut_from_node)
                    raise
                await self._cross_network(self._is_cut_from_node)
                return answer
        except TimeoutError as error:
            if isinstance(error, KvError):
                raise
            raise DeadlineExceeded(f"{self._node} did not answer within {timeout_s:g} s") from None

    async def _cross_network(self, is_blocked: Callable[[], bool]) -> None:
        wait = self._cluster.network.faults.delay_us_min + self._rng.randint(0, MILLI)
        while wait:
            await asyncio.sleep(wait / SECOND)
            wait = _RETRY_INTERVAL if is_blocked() else 0


class _OrderedChannel(Generic[_T]):
    """Sends messages to the other side. `on_message(message)` is called on arrival, `on_break()` when the connection
    breaks.
    """

    def __init__(
        self,
        cluster: SimCluster,
        rng: Random,
        node: NodeId,
        endpoints: tuple[str, str],
        is_blocked: Callable[[], bool],
        on_message: Callable[[_T], None],
        on_break: Callable[[], None],
    ) -> None:
        self._cluster, self._rng, self._node, self._endpoints = cluster, rng, node, endpoints
        self._is_blocked, self._on_message, self._on_break = is_blocked, on_message, on_break
        self._latest: Micros = 0
        self._blocked: deque[_T] = deque()
        """Blocked messages, in order."""
        self._blocked_since: Micros = 0
        self._is_closed = False

    def send(self, message: _T, size: Callable[[], int] | None = None) -> None:
        """Send a message; returns at once. `size` returns its bytes, for limited bandwidth; without it no faults
        apply to the message.
        """
        if self._is_closed:
            return
        simulation = self._cluster.scheduler
        arrival = simulation.now + self._cluster.network.faults.delay_us_min + between(self._rng, 0, MILLI)
        connections = self._cluster.client_network
        delays = NO_DELAY if size is None else connections.delays_of_copies(self._node, self._endpoints, size)
        if delays is None:
            simulation.post(arrival, self._break)
            return
        for number, later in enumerate(delays):
            at = max(arrival + later, self._latest)
            if number == 0:
                self._latest = at
            simulation.post(at, self._arrive, message)

    def _arrive(self, message: _T) -> None:
        if self._is_closed:
            return
        if not self._blocked and not self._is_blocked():
            self._on_message(message)
            return
        if not self._blocked:
            self._blocked_since = self._cluster.now
            self._cluster.scheduler.after(_RETRY_INTERVAL, self._retry)
        self._blocked.append(message)

    def _retry(self) -> None:
        """Deliver blocked messages, in order."""
        while self._blocked and not self._is_blocked():
            self._on_message(self._blocked.popleft())
            self._blocked_since = self._cluster.now
        if not self._blocked:
            return
        if self._cluster.now - self._blocked_since >= _BREAK_TIMEOUT:
            self._break()
        else:
            self._cluster.scheduler.after(_RETRY_INTERVAL, self._retry)

    def _break(self) -> None:
        if not self._is_closed:
            self.close()
            self._on_break()

    def close(self) -> None:
        """Stop all deliveries."""
        self._is_closed = True
        self._blocked.clear()
