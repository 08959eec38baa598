"""Faults of peer connections: frames are lost, delayed, repeated, corrupted, or blocked by a partition."""

import asyncio
from collections import Counter, deque
from collections.abc import Callable
from random import Random

from kvstore.core.errors import InvalidRequest
from kvstore.core.ids import NodeId
from kvstore.node.effects import Event, FrameArrived, LinkLost
from kvstore.server.fault_injection.message_faults import DelayQueue, MessageFaultModel
from kvstore.server.peer_connections import OutgoingPeerConnection, PeerConnections
from kvstore.v1 import testing_pb2 as pb

HELD_FRAMES_MAX = 200
"""Number of frames that a blocked link keeps for later; a real socket buffer is finite, too."""


class FaultyConnection:
    """Sends to one peer, with faults."""

    def __init__(self, link: OutgoingPeerConnection, rng: Random, counts: Counter[str]) -> None:
        self._link, self._rng, self._counts = link, rng, counts
        self._loop = asyncio.get_running_loop()
        self._fault_model = MessageFaultModel(rng)
        self._faults = pb.LinkFaults()
        self._held: deque[list[bytes]] = deque(maxlen=HELD_FRAMES_MAX)
        self._delayed: DelayQueue[list[bytes]] = DelayQueue(self._loop, self._send_delayed)

    def set_faults(self, faults: pb.LinkFaults) -> None:
        """Replace the faults. Frames that were held by a partition are sent when it ends."""
        self._faults, self._fault_model.conditions = faults, faults.weather
        while self._held and not faults.is_cut:
            self._link.write(self._held.popleft())

    def write(self, frames: list[bytes]) -> None:
        """Implements `PeerTransport.write`."""
        now_us = int(self._loop.time() * 1_000_000)
        if self._faults.is_cut:
            self._hold_or_drop(frames)
            return
        if self._fault_model.is_idle(now_us):
            self._link.write(frames)
            return
        fault = self._fault_model.next(now_us, sum(map(len, frames)))
        if fault.kind:
            self._counts[f"frames {fault.kind}"] += 1
        if fault.kind == "reset":
            self._link.abort()
        elif fault.kind == "corrupted":
            self._link.write([self._flip_bit(frames[0])])
        for delay_us in fault.delays_us if fault.kind != "corrupted" else ():
            self._delayed.put(frames, delay_us)

    def _hold_or_drop(self, frames: list[bytes]) -> None:
        self._counts["frames cut"] += 1
        if self._faults.holds:
            self._held.append(frames)

    def _send_delayed(self, frames: list[bytes]) -> None:
        """Send a delayed frame, unless the link was cut meanwhile."""
        if self._faults.is_cut:
            self._hold_or_drop(frames)
        else:
            self._link.write(frames)

    def _flip_bit(self, frame: bytes) -> bytes:
        """Flip one bit. The peer must detect it by the checksum and close the connection."""
        data = bytearray(frame)
        data[self._rng.randrange(len(data))] ^= 1 << self._rng.randrange(8)
        return bytes(data)


class FaultyConnections:
    """The faults of all peer connections of one node, including peers whose frames it ignores."""

    def __init__(self, links: PeerConnections, rng: Random, counts: Counter[str]) -> None:
        self._links, self._rng, self._counts = links, rng, counts
        self._on_events: Callable[..., None] = links.on_events
        self._faulty: dict[NodeId, FaultyConnection] = {}
        self._ignored_peers: frozenset[NodeId] = frozenset()

    def check(self, faults: list[pb.LinkFaults]) -> None:
        """Raise InvalidRequest if a fault names an unknown peer."""
        unknown = sorted({link.peer for link in faults} - set(self._links.transports))
        if unknown:
            raise InvalidRequest(f"not peers of this node: {', '.join(unknown)}")

    def set_faults(self, faults: list[pb.LinkFaults]) -> None:
        """Replace the faults of all links."""
        wrong = {NodeId(link.peer): link for link in faults}
        for peer in {*wrong, *self._faulty}:
            if peer not in self._faulty:
                self._faulty[peer] = FaultyConnection(self._links.connection_to(peer), self._rng, self._counts)
                self._links.transports[peer] = self._faulty[peer]
            self._faulty[peer].set_faults(wrong.get(peer, pb.LinkFaults()))
        self._ignored_peers = frozenset(peer for peer, link in wrong.items() if link.is_deaf)
        self._links.on_events = self._on_filtered_events if self._ignored_peers else self._on_events

    def _on_filtered_events(self, *events: Event) -> None:
        """Drop the events of ignored peers: their frames, and also the notice that a connection was closed."""
        accepted = [event for event in events if not self._is_ignored(event)]
        self._counts["frames unheard"] += len(events) - len(accepted)
        if accepted:
            self._on_events(*accepted)

    def _is_ignored(self, event: Event) -> bool:
        match event:
            case FrameArrived(sender=peer) | LinkLost(peer=peer):
                return peer in self._ignored_peers
        return False
