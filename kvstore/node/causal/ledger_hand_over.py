"""Hand-over of the conflict ledger: a node that leaves the cluster sends its entries to one that stays.

Entries go oldest first, one part at a time, and the receiver confirms a part when it is on its disk. The position is in
memory only: after a restart the node sends all entries again, and the receiver skips those that it has.
"""

from typing import TYPE_CHECKING, Final

import msgspec

from kvstore.core.ids import Millis, NodeId
from kvstore.node.causal.conflict_ledger import LedgerEntry
from kvstore.node.requests.cluster_requests import LedgerPart, LedgerPartStored
from kvstore.node.step_output import StepOutput
from kvstore.placement.nodes import MembershipState

if TYPE_CHECKING:
    from kvstore.node.node import Node

RESEND_MS: Final = 1_000
_ENTRIES = msgspec.msgpack.Decoder(list[LedgerEntry])


class LedgerHandOver:
    """Both sides of the hand-over on one node."""

    def __init__(self, node: "Node") -> None:
        self._node = node
        self._stored_up_to = 0
        """Entries up to this stamp are on the disk of another node."""
        self._send_at = Millis(0)

    @property
    def is_complete(self) -> bool:
        """Whether other nodes have all entries."""
        return not self._node.ledger.has_entries_after(self._stored_up_to)

    def on_heartbeat(self, out: StepOutput) -> None:
        """Send the next part, or the last one again, if this node leaves."""
        node = self._node
        if out.now.monotonic < self._send_at or self._state_of(node.me) is not MembershipState.LEAVING:
            return
        staying = (peer for peer in node.liveness.peers if self._state_of(peer) is MembershipState.UP)
        receiver = min(filter(node.liveness.is_up, staying), default=None)
        if receiver is not None and not self.is_complete:
            page = node.ledger.read_after(out, self._stored_up_to)
            node.forwards.notify(out, LedgerPart(node.me, page.upto, msgspec.msgpack.encode(page.noted)), receiver)
            self._send_at = Millis(out.now.monotonic + RESEND_MS)

    def on_request(self, out: StepOutput, request: LedgerPart | LedgerPartStored) -> None:
        """Store a part, or handle that the receiver has stored one."""
        node = self._node
        if isinstance(request, LedgerPartStored):
            self._stored_up_to, self._send_at = max(self._stored_up_to, request.upto), Millis(0)
        elif self._state_of(node.me) is MembershipState.UP and not node.engine.is_full():
            node.ledger.adopt(out, _ENTRIES.decode(request.entries))
            node.forwards.notify(out, LedgerPartStored(request.upto), NodeId(request.sender), after_fsync=True)

    def _state_of(self, name: NodeId) -> MembershipState | None:
        ring = self._node.ring
        return ring.nodes[name].standing if ring is not None and name in ring.nodes else None
