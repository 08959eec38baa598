"""Tells the peers soon after each disk write how far this node's disk is written.

Peers remember that *position*, and so can prove later that the disk was rolled back to an older copy
(`storage/rollback.py`). Every heartbeat has it, but a rollback to a moment after the last one would go unnoticed. So an
*extra* heartbeat follows each write after a short delay.

While frames leave anyway, it goes with them after half that delay, and the other peers get the position with the next
regular heartbeat. Frames of its own would take a tenth of a busy node's time.
"""

from typing import Final

from kvstore.core.ids import NEVER, Millis, NodeId
from kvstore.node.effects import NODE_LEVEL
from kvstore.node.members.liveness import Liveness
from kvstore.node.step_output import StepOutput

DELAY_MS: Final = 10


class PositionReports:
    """The timer of the extra heartbeat."""

    def __init__(self, liveness: Liveness) -> None:
        self._liveness = liveness
        self.due_at = NEVER

    def on_persisted(self, now: Millis) -> None:
        if self.due_at == NEVER and self._liveness.peers:
            self.due_at = Millis(now + DELAY_MS)

    def on_time(self, out: StepOutput, *, is_heartbeat: bool) -> None:
        """Send a report that is due, unless this step sends the regular heartbeats."""
        if self.due_at > out.now.monotonic:
            return
        self.due_at = NEVER
        if not is_heartbeat:
            for peer in self._liveness.peers:
                self._send(out, peer)

    def add_to_frames(self, out: StepOutput) -> None:
        """Let a report that is nearly due leave with the frames of this step."""
        if self.due_at - out.now.monotonic > DELAY_MS // 2:
            return
        self.due_at = Millis(out.now.monotonic + DELAY_MS)
        for peer in self._liveness.peers:
            if peer in out.effects.send:
                self._send(out, peer)

    def _send(self, out: StepOutput, peer: NodeId) -> None:
        out.send(NODE_LEVEL, peer, self._liveness.heartbeat_for(peer, out.now, extra=True))
