"""Spare links: a busy leader ships its writes at once only to the near replica that stores their second copy first.

`replication/spare_replicas.py` says when the others rest. Their change sets stay in the log meanwhile. A rest also ends
when a write waits for a chosen quorum, and when another leader goes down, sends writes, or asks for this one's vector.
"""

from msgspec.structs import replace

from kvstore.core.ids import Millis
from kvstore.partitioning.keyspaces import ALL_TO_ALL
from kvstore.replication.multileader.effects import Effects
from kvstore.replication.multileader.log_shipping import Link
from kvstore.replication.multileader.second_copy import candidates
from kvstore.replication.multileader.state import ReplicaState
from kvstore.replication.multileader.writes import OpenWrites


class SpareLinks:
    """Begins and ends the rests of `ReplicaState.spares`, which `Link.send` obeys."""

    def __init__(self, writes: OpenWrites) -> None:
        self._writes = writes
        self._log_bytes = 0

    def on_persisted(self, state: ReplicaState, now: Millis) -> None:
        """Decide whether the spare links get the writes that now begin to wait for their second copy."""
        size_bytes = state.log.step.position - self._log_bytes
        self._log_bytes = state.log.step.position
        state.spares.defers(now, size_bytes, may_defer=self._may_rest(state))

    def end_step(self, state: ReplicaState, now: Millis, out: Effects) -> None:
        """Send the resting peers what they lack if their rest is over."""
        if now >= state.spares.due_at or not self._may_rest(state):
            state.spares.end_rest()
            for link in state.links.values():
                link.send(state, out)

    def on_down(self, state: ReplicaState, writer: Link, out: Effects) -> None:
        """Exchange the writes of a leader that went down. Its clients must not wait at a replica that has rested."""
        state.idle.set_peer(writer.peer, is_idle=False)
        if not (state.settings.defer_ms and writer.is_replica and writer.actor in state.vector):
            return

        # The other nodes may notice the failure much later.
        request = replace(state.applied(), lost_actor=writer.actor)
        for link in candidates(state):
            link.forward(state, {writer.actor}, out)
            out.send_after_fsync.append((link.peer, request))

    def _may_rest(self, state: ReplicaState) -> bool:
        is_direct = state.settings.topology == ALL_TO_ALL and state.membership.step is None and not state.is_splitting
        return is_direct and state.idle.are_idle(state.links) and not self._writes.awaits_quorum
