"""Framed TCP between nodes: one connection per direction, bounded, best effort.

Each node dials its peers and sends on the connections that it dialled; it receives on those that its peers dialled. A
frame that cannot leave now (no connection, a full queue) is dropped: Raft and all other protocols tolerate loss. A
frame that fails its checksum ends its connection.
"""

import asyncio
import logging
import socket
import time
from collections.abc import Callable
from typing import Protocol, cast

from aiohappyeyeballs import start_connection

from kvstore.core.errors import MalformedFrame
from kvstore.core.format_levels import FIRST_LEVEL
from kvstore.core.ids import Incarnation, NodeId
from kvstore.node.config import NodeConfig
from kvstore.node.config_schema import split_address
from kvstore.node.effects import Addressed, FrameArrived, LinkLost, PeerRefused
from kvstore.server.metrics import Metrics
from kvstore.v1 import peer_pb2 as pb
from kvstore.wire.frames import (
    GREETING_BYTES_MAX,
    PROTOCOL,
    FrameReader,
    decode_messages,
    encode_frames,
    encode_greeting,
)

log = logging.getLogger("kvstore.server.peers")

REDIAL_S_MIN, REDIAL_S_MAX = 0.05, 1.0
DIAL_S_MAX = 2.0
"""Seconds for a peer to accept a connection. The kernel would retry for two minutes, at growing intervals."""
NEXT_ADDRESS_S = 0.25
"""Seconds without an answer after which the next address of the peer's name is tried in parallel (RFC 8305)."""
UNACKNOWLEDGED_MS_MAX = 3_000
"""Milliseconds after which a connection with unacknowledged data is broken.

The kernel would keep it for a quarter of an hour and retransmit at growing intervals. After a partition that drops
packets, peers would stay disconnected for as long again as it had lasted.
"""
KEEP_ALIVE = (
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 10),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 5),
    (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3),
)
"""Keepalive in seconds and probes: a silent connection is closed after 25 s at most."""

EventHandler = Callable[..., None]  # accepts any number of events


class PeerTransport(Protocol):
    """Sends frames to one peer."""

    def write(self, frames: list[bytes]) -> None:
        """Send the frames of one step, best effort."""
        ...


class OutgoingPeerConnection(asyncio.Protocol):
    """The connection on which this node sends to one peer. It is dialled again whenever it is lost."""

    def __init__(self, peer: NodeId, address: str, greeting: bytes, queue_bytes_max: int, metrics: Metrics) -> None:
        self.peer, self._address, self._greeting = peer, address, greeting
        self._queue_bytes_max, self._metrics = queue_bytes_max, metrics
        self._transport: asyncio.WriteTransport | None = None
        self._disconnected = asyncio.Event()
        self._task = asyncio.get_running_loop().create_task(self._keep_dialling())

    @property
    def connected(self) -> bool:
        return self._transport is not None

    def write(self, frames: list[bytes]) -> None:
        """Send the frames, or drop them if they cannot leave now."""
        transport = self._transport
        if transport is None or transport.get_write_buffer_size() > self._queue_bytes_max:
            self._metrics.frames_dropped.inc()
            return
        for frame in frames:
            self._metrics.frame_bytes_sent.value += len(frame)
            transport.write(frame)

    async def _keep_dialling(self) -> None:
        host, port = split_address(self._address)
        wait_s = REDIAL_S_MIN
        while True:
            self._disconnected.clear()
            try:
                async with asyncio.timeout(DIAL_S_MAX):
                    connection = await _connect(host, port)
                    await asyncio.get_running_loop().create_connection(lambda: self, sock=connection)
            except OSError:  # includes TimeoutError
                self.abort()  # the connection may have opened at the last moment
                await asyncio.sleep(wait_s)
                wait_s = min(2 * wait_s, REDIAL_S_MAX)
                continue
            connected_at = time.monotonic()
            await self._disconnected.wait()
            refused = time.monotonic() - connected_at < REDIAL_S_MAX
            wait_s = min(2 * wait_s, REDIAL_S_MAX) if refused else REDIAL_S_MIN
            await asyncio.sleep(wait_s)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.WriteTransport, transport)  # uvloop's transports are not subclasses
        transport.get_extra_info("socket").setsockopt(
            socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS_MAX
        )
        self._transport.write(self._greeting)

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self._disconnected.set()

    def abort(self) -> None:
        """Break the connection, if there is one. A new one is dialled."""
        if self._transport is not None:
            self._transport.abort()

    async def close(self) -> None:
        self._task.cancel()
        await asyncio.wait([self._task])
        self.abort()


async def _connect(host: str, port: int) -> socket.socket:
    """Connect to the first address of a name that accepts. Raises OSError.

    Addresses are tried in parallel with a short delay, so that one that drops packets hardly delays the next.
    `create_connection` tries one after the other, and uvloop's version has no `happy_eyeballs_delay`.
    """
    addresses = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    delay_s = min(NEXT_ADDRESS_S, DIAL_S_MAX / (len(addresses) + 1))  # so that the last address is tried, too
    return await start_connection(addresses, happy_eyeballs_delay=delay_s)


class IncomingPeerConnection(asyncio.Protocol):
    """A connection that a peer dialled: one greeting, then frames."""

    def __init__(self, links: "PeerConnections") -> None:
        self._links = links
        self._reader = FrameReader(first_bytes_max=GREETING_BYTES_MAX)
        self._transport: asyncio.Transport | None = None
        self._sender: tuple[NodeId, Incarnation] | None = None
        self._boot = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._links.incoming.add(self)
        _enable_keepalive(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._links.incoming.discard(self)
        if self._sender is not None and not any(link.is_from(self._sender) for link in self._links.incoming):
            self._links.on_events(LinkLost(*self._sender))

    def is_from(self, sender: tuple[NodeId, Incarnation]) -> bool:
        return self._sender == sender

    def data_received(self, data: bytes) -> None:
        try:
            frames = self._reader.feed(data)
            if self._sender is None and frames:
                greeting = frames.pop(0)
                self._sender, self._boot = self._links.check_greeting(greeting), greeting.greeting.boot
            if self._sender is not None and frames:
                sender = self._sender
                self._links.on_events(*[FrameArrived(*sender, decode_messages(frame), self._boot) for frame in frames])
        except MalformedFrame as error:
            self._links.on_malformed(self._sender, error)
            self.abort()

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()


def _enable_keepalive(transport: asyncio.BaseTransport) -> None:
    """Enable keepalive. This node only receives on the connection and would never notice that the peer is gone."""
    connection = transport.get_extra_info("socket")
    for level, option, value in KEEP_ALIVE:
        connection.setsockopt(level, option, value)


class PeerConnections:
    """All peer connections of one node."""

    def __init__(
        self, config: NodeConfig, incarnation: Incarnation, on_events: EventHandler, metrics: Metrics, boot: int = 0
    ) -> None:
        self._config, self.on_events, self._metrics = config, on_events, metrics
        self._peers = {NodeId(member.id) for member in config.peers}
        self._members = sorted({NodeId(config.node.id), *self._peers})
        self._server: asyncio.Server | None = None
        self.incoming: set[IncomingPeerConnection] = set()
        self._last_messages: list[Addressed] = []
        """The messages that were sent last; `_last_frames` has their encoding."""
        self._last_frames: list[bytes] = []
        greeting = encode_greeting(config.cluster.id, NodeId(config.node.id), incarnation, self._members, boot)
        queue_bytes_max = config.limits.peer_queue_bytes_max
        self._links = {
            NodeId(member.id): OutgoingPeerConnection(
                NodeId(member.id), member.peer, greeting, queue_bytes_max, metrics
            )
            for member in config.peers
        }
        self.transports: dict[NodeId, PeerTransport] = {**self._links}
        """The transport to each peer. Fault injection replaces them."""
        self.level = FIRST_LEVEL
        """The format level of the cluster, as known to this node."""

    async def listen(self) -> None:
        """Open the peer port. Raises OSError."""
        if self._config.listen is not None:
            host, port = split_address(self._config.listen.peer)
            self._server = await asyncio.get_running_loop().create_server(
                lambda: IncomingPeerConnection(self), host, port
            )

    @property
    def any_connected(self) -> bool:
        return any(link.connected for link in self._links.values())

    def send(self, peer: NodeId, messages: list[Addressed]) -> bool:
        """Send the messages of one step, best effort. Return whether the peer is a node of this cluster.

        Messages are encoded once if several peers get the same, as leaderless replicas do for each write.
        """
        transport = self.transports.get(peer)
        if transport is None:
            return False
        if not _are_identical(messages, self._last_messages):
            self._last_messages, self._last_frames = messages, encode_frames(messages)
        transport.write(self._last_frames)
        return True

    def connection_to(self, peer: NodeId) -> OutgoingPeerConnection:
        """Return the connection on which this node sends to a peer. Raises KeyError for an unknown peer."""
        return self._links[peer]

    def check_greeting(self, frame: pb.Frame) -> tuple[NodeId, Incarnation]:
        """Check a greeting and return the peer's name and incarnation. Raises MalformedFrame to end the connection."""
        greeting = frame.greeting
        if greeting.protocol != PROTOCOL:
            raise MalformedFrame(f"the peer uses protocol {greeting.protocol}, this node {PROTOCOL}")
        if greeting.cluster != self._config.cluster.id:
            raise MalformedFrame(
                f"the peer belongs to cluster {greeting.cluster!r}, this node to {self._config.cluster.id!r}"
            )
        if greeting.node not in self._peers:
            raise MalformedFrame(f"{greeting.node!r} is not a node of this cluster")
        if list(greeting.members) != self._members:
            theirs, ours = ", ".join(greeting.members), ", ".join(self._members)
            why = (
                f"{greeting.node} lists the nodes {theirs}, this node {ours}: cluster.nodes must be the same everywhere"
            )
            self.on_events(PeerRefused(NodeId(greeting.node), why))
            raise MalformedFrame(why)
        newest_level = greeting.newest_level or FIRST_LEVEL
        if newest_level < self.level:
            log.warning(
                "%s reads only format level %d, the cluster has level %d: the node will stop; start the newer version",
                greeting.node,
                newest_level,
                self.level,
            )
        return NodeId(greeting.node), Incarnation(greeting.incarnation)

    def on_malformed(self, sender: tuple[NodeId, Incarnation] | None, error: MalformedFrame) -> None:
        self._metrics.frames_malformed.inc()
        log.warning("closed the connection from %s: %s", sender[0] if sender else "an unknown peer", error)

    async def close(self) -> None:
        if self._server is not None:
            self._server.close()
        for link in self._links.values():
            await link.close()
        for incoming in list(self.incoming):
            incoming.abort()


def _are_identical(messages: list[Addressed], others: list[Addressed]) -> bool:
    """Return whether both lists have the same objects for the same groups."""
    if len(messages) != len(others) or (messages and messages[0][1] is not others[0][1]):
        return False
    return all(a[1] is b[1] and a[0] == b[0] for a, b in zip(messages, others, strict=True))
