"""Keeps a restarted leader from serving old values while it receives the writes that it has missed.

Until then it forwards requests to a leader that has these writes. If it reaches none, it serves them itself.
"""

from typing import Final

from kvstore.clocks.causality import Context, descends
from kvstore.core.ids import Millis, NodeId
from kvstore.replication.multileader.replica import MultileaderReplica

FORWARDING_MS_MAX: Final = 30_000
"""A peer that first answers later than this has probably been stopped itself."""


class MissedWrites:
    """What the peers had when one leader first heard from them."""

    def __init__(self, replica: MultileaderReplica) -> None:
        self._replica = replica
        self._until: int | None = None
        self.awaited: dict[NodeId, Context | None] = dict.fromkeys(replica.state.up) if replica.state.log.last else {}
        """None: the peer has not sent its vector yet. A new partition has missed nothing."""

    def on_step(self, now: Millis) -> None:
        self._until = self._until or now + FORWARDING_MS_MAX

        for peer, vector in list(self.awaited.items()):
            link = self._replica.state.links.get(peer)
            if link is None or now >= self._until:
                del self.awaited[peer]
            elif link.ever_sent_vector:
                vector = self.awaited[peer] = vector or link.vector
                if link.catching_up or descends(self._replica.state.vector, vector):
                    del self.awaited[peer]

    def substitutes(self, now: Millis, *, has_position: bool) -> tuple[NodeId, ...]:
        """Return the leaders that should serve a request. With a position, it may need what only this leader has."""
        self.on_step(now)

        replica = self._replica
        ahead = [peer for peer in replica.state.up if peer in self.awaited]
        return tuple(
            peer
            for peer in ahead
            if not has_position or descends(replica.state.links[peer].vector, replica.state.vector)
        )
