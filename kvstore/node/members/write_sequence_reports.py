"""Tells the peers that rely on a disk write how far this node's disk is written.

Peers remember the disk's write sequence, and so can prove later that the disk was rolled back to an older copy
(`upkeep/rollback.py`). Every heartbeat has it, but a rollback to a moment after the last one would go unnoticed. So a
heartbeat with the flag `extra` follows each write. Only the peers that `DiskWrites` names get it, so the cost of a
write does not depend on the size of the cluster. Acknowledgements alone would not do: followers send each other none,
and they may have to form a majority without their leader.

An occasional write is reported in the step that completes it. That needs no timer, and the report shares the frame of
the acknowledgement. Writes in quick succession share one report, after a short delay. While frames leave for the peers
anyway, it goes with them after half that delay, and the others wait for a later frame or the next regular heartbeat.
Frames of its own would take a tenth of a busy node's time.
"""

from collections.abc import Iterable
from typing import Final

from kvstore.core.ids import NEVER, Millis, NodeId
from kvstore.node.peers.liveness import Liveness
from kvstore.node.step.effects import NODE_LEVEL
from kvstore.node.step.output import StepOutput

DELAY_MS: Final = 10
NEARLY_DUE_MS: Final = DELAY_MS // 2


class WriteSequenceReports:
    """The timer and the receivers of the extra heartbeat."""

    def __init__(self, liveness: Liveness) -> None:
        self._liveness = liveness
        self._receivers: set[NodeId] = set()
        self._written_at = Millis(-NEVER)
        self._pauses_in_a_row = 0
        self.due_at = NEVER

    def add_receivers(self, now: Millis, nodes: Iterable[NodeId]) -> None:
        """Plan a report for nodes that rely on a completed write. This node itself may be among them."""
        self._receivers.update(nodes)
        self._receivers.discard(self._liveness.identity.me)
        if not self._receivers:
            return

        # One pause is not enough: each burst of writes would be reported twice, at its start and after its end.
        self._pauses_in_a_row = self._pauses_in_a_row + 1 if now - self._written_at > DELAY_MS else 0
        self._written_at = now
        if self._pauses_in_a_row > 1:
            self.due_at = now
        elif self.due_at == NEVER:
            self.due_at = Millis(now + DELAY_MS)

    def send_due(self, out: StepOutput) -> None:
        """At the end of a step, send a report that is due. One that is nearly due only joins the step's frames."""
        if out.now.monotonic >= self.due_at:
            self._send(out, sorted(self._receivers))
        elif with_frame := [peer for peer in out.effects.send if peer in self._receivers]:
            self._send(out, with_frame)

    def _send(self, out: StepOutput, receivers: list[NodeId]) -> None:
        for peer in receivers:
            if peer in self._liveness.peers:
                out.send(NODE_LEVEL, peer, self._liveness.heartbeat_for(peer, out.now, extra=True))

        self._receivers.difference_update(receivers)
        self.due_at = Millis(out.now.monotonic + DELAY_MS) if self._receivers else NEVER
