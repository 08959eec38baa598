"""Tells the peers that rely on a disk write how far this node's disk is written.

Peers remember the disk's write sequence, and so can prove later that the disk was rolled back to an older copy
(`storage/rollback.py`). Every heartbeat has it, but a rollback to a moment after the last one would go unnoticed. So a
heartbeat with the flag `extra` follows each write after a short delay. Only the peers that `DiskWrites` names get it,
so the cost of a write does not depend on the size of the cluster.

While frames leave for these peers anyway, it goes with them after half that delay, and the others wait for a later
frame or the next regular heartbeat. Frames of its own would take a tenth of a busy node's time.
"""

from collections.abc import Iterable
from typing import Final

from kvstore.core.ids import NEVER, Millis, NodeId
from kvstore.node.effects import NODE_LEVEL
from kvstore.node.members.liveness import Liveness
from kvstore.node.step_output import StepOutput

DELAY_MS: Final = 10


class WriteSequenceReports:
    """The timer and the receivers of the extra heartbeat."""

    def __init__(self, liveness: Liveness) -> None:
        self._liveness = liveness
        self._receivers: set[NodeId] = set()
        self.due_at = NEVER

    def add_receivers(self, now: Millis, nodes: Iterable[NodeId]) -> None:
        """Plan a report for nodes that rely on a completed write. This node itself may be among them."""
        self._receivers.update(nodes)
        self._receivers.discard(self._liveness.identity.me)
        if self.due_at == NEVER and self._receivers:
            self.due_at = Millis(now + DELAY_MS)

    def on_time(self, out: StepOutput) -> None:
        """Send a report that is due."""
        if self.due_at <= out.now.monotonic:
            self._send(out, sorted(self._receivers))

    def add_to_frames(self, out: StepOutput) -> None:
        """Let a report that is nearly due leave with the frames of this step."""
        if self.due_at - out.now.monotonic > DELAY_MS // 2:
            return
        with_frame = [peer for peer in out.effects.send if peer in self._receivers]
        if with_frame:
            self._send(out, with_frame)

    def _send(self, out: StepOutput, receivers: list[NodeId]) -> None:
        for peer in receivers:
            if peer in self._liveness.peers:
                out.send(NODE_LEVEL, peer, self._liveness.heartbeat_for(peer, out.now, extra=True))

        self._receivers.difference_update(receivers)
        self.due_at = Millis(out.now.monotonic + DELAY_MS) if self._receivers else NEVER
