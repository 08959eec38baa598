"""Finds out whether unanswered messages are lost, or only wait on a slow link.

When a replica asks, the node sends a `Ping` on the channel of that message. The peer replies on the same channel, and
after its disk writes, as it does to the message itself. A channel keeps its order. So once the reply is here, a message
that was sent before the ping and has no response will not get one. The speed of the link plays no part.

A wrong result causes a needless repetition, or delays a needed one.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from kvstore.core.ids import Millis, NodeId
from kvstore.node.step.effects import NODE_LEVEL, Channel, Ping
from kvstore.node.step.output import StepOutput
from kvstore.replication.transit import Transit

if TYPE_CHECKING:
    from kvstore.node.peers.liveness import Peer

INTERVAL_MS: Final = 50
"""The shortest time between two pings on a channel. All replicas of the node share them."""
UNDER_WAY_MS_MAX: Final = 60_000
"""A peer that runs may never reply, for example because the link to it is cut."""


class Pings:
    """The pings of one node."""

    def __init__(self, me: NodeId, peers: Mapping[NodeId, "Peer"], heartbeat_ms: int) -> None:
        self._me = me
        self._peers = peers
        self._heartbeat_ms = heartbeat_ms
        self.unsent: list[tuple[NodeId, Ping]] = []

    def transit(self, channel: Channel) -> Transit:
        """Return the view for the replicas whose messages use this channel."""
        return _ChannelTransit(channel, self._me, self._peers, self._heartbeat_ms, self.unsent)

    def send(self, out: StepOutput) -> None:
        """Send the pings that replicas have asked for in this step."""
        while self.unsent:
            out.send(NODE_LEVEL, *self.unsent.pop(0))

    def on_ping(self, out: StepOutput, sender: NodeId, ping: Ping) -> None:
        if not ping.is_reply:
            out.send_after_fsync(NODE_LEVEL, sender, Ping(ping.channel, ping.sent_at, is_reply=True))
            return

        # A reply to an earlier process of this node may have any time.
        peer = self._peers.get(sender)
        if peer and peer.answered_ping_at.get(ping.channel, 0) < ping.sent_at <= peer.pinged_at.get(ping.channel, 0):
            peer.answered_ping_at[ping.channel] = ping.sent_at


class _ChannelTransit(Transit):
    def __init__(
        self,
        channel: Channel,
        me: NodeId,
        peers: Mapping[NodeId, "Peer"],
        heartbeat_ms: int,
        unsent: list[tuple[NodeId, Ping]],
    ) -> None:
        self._channel = channel
        self._me = me
        self._peers = peers
        self._heartbeat_ms = heartbeat_ms
        self._unsent = unsent

    def is_under_way(self, peer: NodeId, sent_at: Millis, now: Millis) -> bool:
        channel = self._channel
        known = self._peers.get(peer)
        if known is None or not known.up or now - sent_at >= UNDER_WAY_MS_MAX:
            return False
        if sent_at < known.answered_ping_at.get(channel, 0):
            return False

        if now - known.pinged_at.get(channel, 0) >= INTERVAL_MS:
            known.pinged_at[channel] = now
            self._unsent.append((peer, Ping(channel, now)))
        return True

    def is_in_contact(self, peer: NodeId, since: Millis) -> bool:
        # A peer is not silent before its next heartbeat is due.
        return self._reports_as_up(peer, self._me) and self._peers[peer].was_heard_within(self._heartbeat_ms, since)

    def has_full_disk(self, peer: NodeId) -> bool:
        return peer in self._peers and self._peers[peer].is_disk_full

    def are_connected(self, one: NodeId, other: NodeId) -> bool:
        return self._reports_as_up(one, other) and self._reports_as_up(other, one)

    def _reports_as_up(self, reporter: NodeId, node: NodeId) -> bool:
        known = self._peers.get(reporter)
        return known is not None and known.up and node not in known.down_peers

    def round_trip_ms(self, peer: NodeId) -> int:
        known = self._peers.get(peer)
        return 0 if known is None else known.round_trip.ms

    def is_near(self, peer: NodeId) -> bool:
        known = self._peers.get(peer)
        return known is None or not known.round_trip.is_distant
