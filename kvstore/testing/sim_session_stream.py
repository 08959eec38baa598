"""The node's side of a simulated client connection: the counterpart of `kvstore/server/sessions/session.py`."""

import asyncio
from collections.abc import Callable
from functools import partial

from kvstore.core.errors import InvalidRequest, KvError, NotConnected, OutcomeUnknown
from kvstore.node.config import NodeConfig
from kvstore.node.node import Node
from kvstore.node.requests import Answer, Failure, Request
from kvstore.server.sessions.session import check_hello
from kvstore.sim.cluster import SimCluster
from kvstore.sim.machine import Machine
from kvstore.sim.scheduler import MILLI, Micros
from kvstore.testing.virtual_loop import VirtualLoop
from kvstore.v1 import kv_pb2 as pb
from kvstore.wire.client_messages import decode_request, encode_reply
from kvstore.wire.rings import RingFeed

RING_INTERVAL: Micros = 50 * MILLI
"""Leaders may change in bursts; a client receives the ring at most this often."""

SendReply = Callable[[pb.SessionReply | KvError], None]
"""Sends a message to the client, or the error with which the session ends."""


class SimSession:
    """One client session: passes requests to the node and sends its responses. The machine notifies it as a client
    connection.
    """

    def __init__(self, cluster: SimCluster, machine: Machine, send: SendReply) -> None:
        self._cluster, self._machine, self._send = cluster, machine, send
        self._is_open = False
        self._is_closed = False
        self._rings = RingFeed(wants_deltas=False)
        self._replies: list[pb.Reply] = []
        self._ring_due = False

    def on_request(self, request: pb.SessionRequest) -> None:
        """Handle a message from the client."""
        if self._is_closed:
            return
        if not self._is_open:
            self._open(request)
        for call in request.calls:
            try:
                decoded = decode_request(call)
                if not call.deadline_ms:
                    raise InvalidRequest("a call needs a deadline (deadline_ms)")
            except KvError as error:
                self._send_response(call.id, Failure.of(error))
                continue
            handle = self._cluster.new_handle()
            self._machine.request(handle, decoded, call.deadline_ms, partial(self._send_response, call.id))

    def _open(self, request: pb.SessionRequest) -> None:
        node = self._machine.node
        if node is None:
            self._end(NotConnected(f"{self._machine.name} refuses the connection"))
            return
        try:
            welcome = check_hello(request, self._machine.config, node.ring)
        except KvError as error:
            self._end(error)
            return
        self._is_open = True
        self._rings.wants_deltas = request.hello.wants_ring_deltas and isinstance(node, Node)  # not of older versions
        self._machine.connections[self] = None
        self._send(pb.SessionReply(welcome=welcome))
        self._send_ring()

    def _send_response(self, number: int, answer: Answer | None) -> None:
        """Send a response. All responses of one step are sent as one message."""
        if answer is None:
            return  # the process is gone; `ended` reports it
        if not self._replies:
            self._cluster.scheduler.after(0, self._send_replies)
        self._replies.append(encode_reply(number, answer))

    def _send_replies(self) -> None:
        replies, self._replies = self._replies, []
        if not self._is_closed:
            self._send(pb.SessionReply(replies=replies))

    def ring_changed(self) -> None:
        if not self._ring_due:
            self._ring_due = True
            self._cluster.scheduler.after(RING_INTERVAL, self._send_ring)

    def _send_ring(self) -> None:
        self._ring_due = False
        node = self._machine.node
        if not self._is_closed and node is not None and node.ring is not None:
            self._send(pb.SessionReply(ring=self._rings.encode(node.ring, node.leader_of)))

    def ended(self) -> None:
        """Handle the end of the process."""
        self._end(NotConnected(f"{self._machine.name} closed the connection"))

    def _end(self, error: KvError) -> None:
        self._is_closed = True
        self._send(error)

    def quit(self) -> None:
        """Handle the end of the client."""
        self._is_closed = True
        self._machine.connections.pop(self, None)


class SimHost:
    """The machine for admin requests; see `kvstore.server.grpc_api.node_handle.NodeHandle`. While the ring is watched,
    the machine notifies it as a client connection.
    """

    def __init__(self, cluster: SimCluster, machine: Machine, loop: VirtualLoop) -> None:
        self._cluster, self._machine, self._loop = cluster, machine, loop
        self._watchers: list[Callable[[], None]] = []

    @property
    def config(self) -> NodeConfig:
        return self._machine.config

    @property
    def node(self) -> Node:
        """The node on the machine. Raises NotConnected if none is running."""
        if self._machine.node is None:
            raise NotConnected(f"{self._machine.name} refuses the connection")
        return self._machine.node

    async def request(self, request: Request, deadline_ms: int) -> Answer:
        """Send a request to the node. Raises OutcomeUnknown if the process ends before it responds."""
        response: asyncio.Future[Answer | None] = self._loop.create_future()

        def settle(answer: Answer | None) -> None:
            if not response.done():
                response.set_result(answer)

        self._machine.request(
            self._cluster.new_handle(), request, deadline_ms, partial(self._loop.call_from_simulation, settle)
        )
        answer = await response
        if answer is None:
            raise OutcomeUnknown(f"{self._machine.name}: the connection ended before the response")
        return answer

    def watch_ring(self, watcher: Callable[[], None]) -> None:
        self._machine.connections[self] = None
        self._watchers.append(watcher)

    def unwatch_ring(self, watcher: Callable[[], None]) -> None:
        self._watchers.remove(watcher)
        if not self._watchers:
            self._machine.connections.pop(self, None)

    def ring_changed(self) -> None:
        for watcher in self._watchers:
            self._loop.call_from_simulation(watcher)

    def ended(self) -> None:
        """Nothing to do: a watch ends at its deadline."""
