"""Framed TCP between nodes: one connection per direction, bounded, best effort.

Each node dials its peers and sends on the connections that it dialled; it receives on those that its peers dialled. A
frame that cannot leave now (no connection, a full queue) is dropped: Raft and all other protocols tolerate loss. A
frame that fails its checksum ends its connection.

A peer is dialled at the address in the member list, in `cluster.nodes` and in its own last greeting, in turn, so it is
found after a move; but not at an address that may lead from a copy to its original (`members/address_book.py`). A node
that is no peer is not dialled: it gets the member list on its own connection.

With TLS both sides must have the certificate of a node.
"""

import asyncio
import logging
import ssl
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Protocol, cast

from kvstore.core.errors import MalformedFrame
from kvstore.core.format_levels import FIRST_LEVEL
from kvstore.core.ids import Incarnation, NodeId
from kvstore.node.config import NodeConfig
from kvstore.node.config.schema import split_address
from kvstore.node.effects import Addressed, FrameArrived, LinkLost, MemberListArrived, NodeHeartbeat, PeerRefused
from kvstore.node.members.address_book import AddressBook
from kvstore.node.members.liveness import Liveness
from kvstore.placement.nodes import is_address
from kvstore.server.discovery.inquiry import state_of_running_node
from kvstore.server.monitoring.metrics import Metrics
from kvstore.server.peers.dialling import connect_to_any
from kvstore.server.peers.duplicate_nodes import DuplicateDetector, Refusal
from kvstore.server.tls.listener import TlsListener, close_server
from kvstore.server.tls.node_tls import NodeTls
from kvstore.system.host_names import resolve
from kvstore.system.sockets import set_tcp_options
from kvstore.tls.failures import explain
from kvstore.v1 import peer_pb2 as pb
from kvstore.wire.frames import (
    GREETING_BYTES_MAX,
    PROTOCOL,
    FrameReader,
    decode_messages,
    encode_frames,
    encode_greeting,
    encode_node_state,
    encode_refusal,
)

log = logging.getLogger("kvstore.server.peers")

REDIAL_S_MIN, REDIAL_S_MAX = 0.05, 1.0
DIAL_S_MAX = 2.0
"""Seconds for a peer to accept a connection. The kernel would retry for two minutes, at growing intervals."""
UNACKNOWLEDGED_MS_MAX = 3_000
"""Milliseconds after which a connection with unacknowledged data is broken.

The kernel would keep it for a quarter of an hour and retransmit at growing intervals. After a partition that drops
packets, peers would stay disconnected for as long again as it had lasted.
"""
KEEP_ALIVE = {"SO_KEEPALIVE": 1, "TCP_KEEPIDLE": 10, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}
"""Keepalive in seconds and probes: a silent connection is closed after 25 s at most."""

EventHandler = Callable[..., None]  # accepts any number of events


class PeerTransport(Protocol):
    """Sends frames to one peer."""

    def write(self, frames: list[bytes]) -> None:
        """Send the frames of one step, best effort."""
        ...


class OutgoingPeerConnection(asyncio.Protocol):
    """The connection on which this node sends to one peer. It is dialled again whenever it is lost."""

    def __init__(
        self,
        peer: NodeId,
        address: str,
        greeting: bytes,
        queue_bytes_max: int,
        metrics: Metrics,
        tls: NodeTls | None = None,
    ) -> None:
        """Without an address, the peer is not dialled until `set_addresses`."""
        self.peer, self.greeting, self._tls = peer, greeting, tls
        self.on_events: EventHandler = lambda *events: None
        self.on_refusal: Callable[[str], None] = lambda reason: None
        self._known: list[str] = []
        self._addresses: list[str] = []
        """The known addresses and the announced one. The first is connected, or is dialled next."""
        self._has_address = asyncio.Event()
        self._peer_runs = asyncio.Event()
        """Whether the peer has greeted since the last attempt to dial it began."""
        self._reader = FrameReader()
        self._queue_bytes_max, self._metrics = queue_bytes_max, metrics
        self._transport: asyncio.WriteTransport | None = None
        self._disconnected = asyncio.Event()
        self.set_addresses([address])
        self._task = asyncio.get_running_loop().create_task(self._keep_dialling())

    @property
    def connected(self) -> bool:
        return self._transport is not None

    def set_addresses(self, addresses: Iterable[str]) -> None:
        """Replace the addresses, the most likely first. A connection to one that is not among them is closed."""
        known = [address for address in dict.fromkeys(addresses) if address]
        if known == self._known:
            return
        present = self._addresses[:1] if self.connected else []
        if not set(present) <= set(known):
            present = []
            self.abort()
        self._known, self._addresses = known, list(dict.fromkeys(present + known))
        self._has_address.set()

    def on_announced(self, address: str) -> None:
        """Add the address in the peer's greeting, and dial it soon. A connection that works is kept.

        A peer that has restarted on an older disk needs this node's heartbeat before it takes part in an election.
        """
        self._peer_runs.set()
        if address not in self._addresses:
            present = self._addresses[:1] if self.connected else []
            self._addresses = list(dict.fromkeys([*present, address, *self._known]))
            self._has_address.set()

    def forget_addresses(self) -> None:
        """Stop dialling, also at an announced address."""
        self._known = []
        self._addresses = []
        self.abort()

    def _try_next_after(self, address: str) -> None:
        if self._addresses[:1] == [address]:
            self._addresses.append(self._addresses.pop(0))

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
        wait_s, logged = REDIAL_S_MIN, set[str]()
        while True:
            while not self._addresses:
                self._has_address.clear()
                await self._has_address.wait()
            address = self._addresses[0]
            self._disconnected.clear()
            self._peer_runs.clear()
            try:
                async with asyncio.timeout(DIAL_S_MAX):
                    await self._dial(*split_address(address))
            except OSError as error:  # includes TimeoutError
                self._report(error)
                why = f"{address}: {error.strerror or str(error) or 'no response from it, or from the name server'}"
                if why not in logged and (wait_s == REDIAL_S_MAX or isinstance(error, TimeoutError)):
                    logged.add(why)
                    log.warning("cannot connect to %s at %s", self.peer, why)
                self.abort()  # the connection may have opened at the last moment
                self._try_next_after(address)
                await self._pause(wait_s)
                wait_s = min(2 * wait_s, REDIAL_S_MAX)
                continue
            if self._addresses[:1] != [address]:  # they have changed meanwhile
                self.abort()
            logged.clear()
            connected_at = time.monotonic()
            await self._disconnected.wait()
            refused = time.monotonic() - connected_at < REDIAL_S_MAX
            if refused:
                self._try_next_after(address)
            wait_s = min(2 * wait_s, REDIAL_S_MAX) if refused else REDIAL_S_MIN
            await self._pause(wait_s)

    async def _pause(self, seconds: float) -> None:
        """Wait after a failed attempt, but only briefly if the peer greets."""
        await asyncio.sleep(REDIAL_S_MIN)
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds - REDIAL_S_MIN):
                await self._peer_runs.wait()

    async def _dial(self, host: str, port: int) -> None:
        """Open the connection. Raises OSError."""
        loop, tls = asyncio.get_running_loop(), self._tls
        addresses = await resolve(host)
        if tls is not None and tls.certificates is not None:
            connection = await connect_to_any(addresses, port, DIAL_S_MAX)
            context = tls.certificates.client_context()
            try:
                await loop.create_connection(lambda: self, sock=connection, ssl=context, server_hostname=host)
                return
            except (ConnectionResetError, BrokenPipeError):  # a node without TLS closes the connection
                if not tls.config.transitional:
                    tls.on_refused(self.peer, "it closed the connection in the handshake; does it have [tls]?")
                    raise
        await loop.create_connection(lambda: self, sock=await connect_to_any(addresses, port, DIAL_S_MAX))

    def _report(self, error: Exception | None) -> None:
        if self._tls is not None and isinstance(error, ssl.SSLError):
            self._tls.on_refused(self.peer, explain(error, "its certificate", "the certificate of this node"))

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        if self._tls is not None and not self._tls.admits_peer(transport):
            return
        self._transport = cast(asyncio.WriteTransport, transport)  # uvloop's transports are not subclasses
        set_tcp_options(transport.get_extra_info("socket"), {"TCP_USER_TIMEOUT": UNACKNOWLEDGED_MS_MAX})
        self._reader = FrameReader()
        self._transport.write(self.greeting)

    def data_received(self, data: bytes) -> None:
        """Read the member list with which the peer answers a node that is no member, or its refusal."""
        if self._transport is None:
            return
        try:
            frames = self._reader.feed(data)
            messages = [message for frame in frames for _, message in decode_messages(frame)]
        except MalformedFrame:
            self.abort()
            return
        for frame in frames:
            if frame.refusal:
                self.on_refusal(f"{self.peer} refuses this node: {frame.refusal}")
        for message in messages:
            if isinstance(message, NodeHeartbeat) and message.member_list is not None:
                self.on_events(MemberListArrived(self.peer, message.member_list))

    def connection_lost(self, exc: Exception | None) -> None:
        self._report(exc)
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


class IncomingPeerConnection(asyncio.Protocol):
    """A connection that a peer dialled: one greeting, then frames."""

    def __init__(self, links: "PeerConnections") -> None:
        self._links = links
        self._reader = FrameReader(first_bytes_max=GREETING_BYTES_MAX)
        self._transport: asyncio.Transport | None = None
        self._sender: tuple[NodeId, Incarnation] | None = None
        self._boot = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        if not self._links.tls.admits_peer(transport):
            return
        if self._links.is_closed:  # the peer must dial again: this process may start the node anew
            cast(asyncio.Transport, transport).abort()
            return
        self._transport = cast(asyncio.Transport, transport)
        self._links.incoming.add(self)
        _enable_keepalive(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._links.incoming.discard(self)
        if self._sender is not None and not any(link.is_from(self._sender) for link in self._links.incoming):
            self._links.on_events(LinkLost(*self._sender))

    def is_from(self, sender: tuple[NodeId, Incarnation]) -> bool:
        return self._sender == sender

    def answer(self, node: NodeId, frames: list[bytes]) -> None:
        """Send frames back if the connection is from this node, unless earlier ones are still waiting."""
        transport = self._transport
        if self._sender and self._sender[0] == node and transport and not transport.get_write_buffer_size():
            transport.writelines(frames)

    def data_received(self, data: bytes) -> None:
        if self._transport is None:
            return
        try:
            frames = self._reader.feed(data)
            if self._sender is None and frames:
                self._on_greeting(frames.pop(0), self._transport)
            if self._sender is not None and frames:
                sender = self._sender
                self._links.on_events(*[FrameArrived(*sender, decode_messages(frame), self._boot) for frame in frames])
        except MalformedFrame as error:
            self._links.on_malformed(self._sender, error)
            self.abort()

    def _on_greeting(self, frame: pb.Frame, transport: asyncio.Transport) -> None:
        if frame.is_inquiry:
            transport.write(self._links.answer_inquiry())
            self._transport = None
            transport.close()
            return
        sender = self._links.check_greeting(frame)
        refusal = self._links.admit(frame.greeting)
        if refusal is None:
            self._sender = sender
            self._boot = frame.greeting.boot
            return
        if refusal.is_final:
            log.warning("refused a duplicate node: %s", refusal.reason)
            transport.write(encode_refusal(refusal.reason))
        self._transport = None
        transport.close()

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()


def _enable_keepalive(transport: asyncio.BaseTransport) -> None:
    """Enable keepalive. This node only receives on the connection and would never notice that the peer is gone."""
    set_tcp_options(transport.get_extra_info("socket"), KEEP_ALIVE)


class PeerConnections:
    """All peer connections of one node."""

    def __init__(
        self,
        config: NodeConfig,
        liveness: Liveness,
        addresses: AddressBook,
        on_events: EventHandler,
        on_refusal: Callable[[str], None],
        metrics: Metrics,
        tls: NodeTls,
    ) -> None:
        """`on_refusal` is called if a peer has found that this node is a copy of a running member."""
        self._addresses = addresses
        self._on_refusal = on_refusal
        self._liveness = liveness
        self._duplicates = DuplicateDetector(liveness.peers)
        self._config, self.on_events, self._metrics, self.tls = config, on_events, metrics, tls
        self._identity, self._peers = liveness.identity, liveness.peers
        self._members = sorted({self._identity.me, *(NodeId(member.id) for member in config.peers)})
        self._server: asyncio.Server | TlsListener | None = None
        self.incoming: set[IncomingPeerConnection] = set()
        self.is_closed = False
        self._last_messages: list[Addressed] = []
        """The messages that were sent last; `_last_frames` has their encoding."""
        self._last_frames: list[bytes] = []
        self._links: dict[NodeId, OutgoingPeerConnection] = {}
        self.transports: dict[NodeId, PeerTransport] = {}
        """The transport to each peer. Fault injection replaces them."""
        self.level = FIRST_LEVEL
        """The format level of the cluster, as known to this node."""
        self.follow_members()

    async def listen(self) -> None:
        """Open the peer port. Raises OSError."""
        if self._config.listen is not None:
            host, port = split_address(self._config.listen.peer)
            self._server = await self.tls.listen(
                lambda: IncomingPeerConnection(self), host, port, needs_certificate=True
            )

    @property
    def any_connected(self) -> bool:
        return any(link.connected for link in self._links.values())

    def send(self, peer: NodeId, messages: list[Addressed]) -> bool:
        """Send the messages of one step, best effort. Return whether the peer is a node of this cluster.

        Messages are encoded once if several peers get the same, as leaderless replicas do for each write.
        """
        transport = self.transports.get(peer)
        if transport is None or peer not in self._peers:
            return self._answer_unknown(peer, messages)
        if not _are_identical(messages, self._last_messages):
            self._last_messages, self._last_frames = messages, encode_frames(messages)
        transport.write(self._last_frames)
        return True

    def _answer_unknown(self, node: NodeId, messages: list[Addressed]) -> bool:
        answers = [each for each in messages if isinstance(each[1], NodeHeartbeat) and each[1].member_list]
        for connection in self.incoming if answers else ():
            connection.answer(node, encode_frames(answers[-1:]))
        return bool(answers)

    def connection_to(self, peer: NodeId) -> OutgoingPeerConnection:
        """Return the connection on which this node sends to another. It is idle while that is no peer."""
        if peer not in self._links:
            link = OutgoingPeerConnection(
                peer, "", b"", self._config.limits.peer_queue_bytes_max, self._metrics, self.tls
            )
            link.on_events = lambda *events: self.on_events(*events)
            link.on_refusal = self._on_refusal
            self._links[peer] = self.transports[peer] = link
        return self._links[peer]

    def follow_members(self) -> None:
        """Dial the present peers, and no other nodes."""
        identity, cluster = self._identity, self._config.cluster
        configured = {member.id: member.peer for member in cluster.nodes}
        for peer in dict.fromkeys([*self._peers, *self._links]):
            link = self.connection_to(peer)
            link.greeting = encode_greeting(
                cluster.id,
                identity.me,
                identity.incarnation,
                self._members,
                identity.boot,
                has_member_list=identity.member_list is not None,
                receiver=peer,
                address=configured.get(identity.me, ""),
            )
            if peer in self._peers:
                link.set_addresses(self._addresses.to_dial(peer))
            else:
                link.forget_addresses()

    def answer_inquiry(self) -> bytes:
        """Return the frame for a node that looks for its cluster (`server/discovery`)."""
        return encode_node_state(state_of_running_node(self._config, self._liveness))

    def check_greeting(self, frame: pb.Frame) -> tuple[NodeId, Incarnation]:
        """Check a greeting and return the peer's name and incarnation. Raises MalformedFrame to end the connection."""
        greeting = frame.greeting
        if greeting.protocol != PROTOCOL:
            raise MalformedFrame(f"the peer uses protocol {greeting.protocol}, this node {PROTOCOL}")
        if greeting.cluster != self._config.cluster.id:
            raise MalformedFrame(
                f"the peer belongs to cluster {greeting.cluster!r}, this node to {self._config.cluster.id!r}"
            )
        me = self._identity.me
        if greeting.node == me or greeting.receiver not in ("", me):
            raise MalformedFrame(f"{greeting.node} has dialled {greeting.receiver or 'a peer'}, but this node is {me}")
        if self._identity.member_list is None and not greeting.has_member_list:
            self._check_founder(greeting)
        newest_level = greeting.newest_level or FIRST_LEVEL
        if newest_level < self.level:
            log.warning(
                "%s reads only format level %d, the cluster has level %d: the node will stop; start the newer version",
                greeting.node,
                newest_level,
                self.level,
            )
        return NodeId(greeting.node), Incarnation(greeting.incarnation)

    def admit(self, greeting: pb.Greeting) -> Refusal | None:
        """Take the address in a checked greeting, unless its sender may be a copy of a running peer."""
        peer = NodeId(greeting.node)
        address = greeting.address
        if peer not in self._peers or not is_address(address):
            return None
        refusal = self._duplicates.check(peer, greeting.boot, address, stored=self._addresses.stored_address(peer))
        if refusal is None:
            self._addresses.on_greeting(peer, address)
            self.connection_to(peer).on_announced(address)
        return refusal

    def _check_founder(self, greeting: pb.Greeting) -> None:
        """Check that a node has the same founders. With a member list, the node itself refuses other senders."""
        if greeting.node not in self._peers:
            raise MalformedFrame(f"{greeting.node!r} is not a node of this cluster")
        if list(greeting.members) != self._members:
            theirs, ours = ", ".join(greeting.members), ", ".join(self._members)
            why = (
                f"{greeting.node} lists the nodes {theirs}, this node {ours}: cluster.nodes must be the same everywhere"
            )
            self.on_events(PeerRefused(NodeId(greeting.node), why))
            raise MalformedFrame(why)

    def on_malformed(self, sender: tuple[NodeId, Incarnation] | None, error: MalformedFrame) -> None:
        self._metrics.frames_malformed.inc()
        log.warning("closed the connection from %s: %s", sender[0] if sender else "an unknown peer", error)

    async def close(self) -> None:
        self.is_closed = True
        if self._server is not None:
            await close_server(self._server)
        for link in self._links.values():
            await link.close()
        for incoming in list(self.incoming):
            incoming.abort()


def _are_identical(messages: list[Addressed], others: list[Addressed]) -> bool:
    """Return whether both lists have the same objects for the same groups."""
    if len(messages) != len(others) or (messages and messages[0][1] is not others[0][1]):
        return False
    return all(a[1] is b[1] and a[0] == b[0] for a, b in zip(messages, others, strict=True))
