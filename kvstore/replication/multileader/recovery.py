"""Recovery: a leader copies the records of another, all (`state_transfer.py`) or a damaged one (`row_repair.py`)."""

from kvstore.clocks.causality import Context, descends
from kvstore.clocks.encoding import decode_context
from kvstore.core.ids import Index, Instant, NodeId
from kvstore.replication.multileader.effects import Effects
from kvstore.replication.multileader.messages import StateFetched, TreeFetched, Truncated
from kvstore.replication.multileader.operation_copy import OperationCopy
from kvstore.replication.multileader.state import ReplicaState
from kvstore.replication.multileader.state_transfer import StateTransfer


class Recovery:
    """Begins and ends the transfers of one leader, which has at most one at a time."""

    def __init__(self) -> None:
        self.transfer: StateTransfer | None = None
        self.late_copy: OperationCopy | None = None
        """The copy of operations for which the last transfer had no source."""

    @property
    def is_fetching(self) -> bool:
        """Whether another leader's state is being fetched. Nothing is applied meanwhile."""
        return self.transfer is not None and self.transfer.goal is None

    @property
    def goal(self) -> Context:
        """What must be applied after the fetched state is merged; empty at other times."""
        return (self.transfer.goal or {}) if self.transfer is not None else {}

    def resume(self, state: ReplicaState) -> None:
        """Begin a transfer at the start, because the disk was lost or the last transfer has not ended."""
        state.merged_vector = state.log.step.merged_vector
        state.is_recovering = True
        self.transfer = StateTransfer()

    def on_truncated(self, state: ReplicaState, now: Instant, sender: NodeId, message: Truncated, out: Effects) -> None:
        """Begin a state transfer for writes that are in no log; a new one if the last has outlasted the logs."""
        missing = decode_context(message.vector)
        if self.transfer is not None and self.transfer.has_source(state, except_peer=sender):
            return  # the source of the state transfer has these writes in its log
        if state.links[sender].catching_up:
            return  # it is no source, and a leader that is one reports what it cannot send
        if state.is_closed or not any(state.links[peer].lead(state) for peer in state.sources):
            return  # this leader needs nothing, or no leader has more
        if not self.is_fetching and not descends(state.vector, missing):
            self.transfer = StateTransfer(missing)
            self.transfer.tick(state, now, out)

    def on_tree_fetched(
        self, state: ReplicaState, now: Instant, sender: NodeId, tree: TreeFetched, out: Effects
    ) -> None:
        if self.transfer is not None:
            self.transfer.on_tree(state, now, sender, tree, out)

    def on_state_fetched(
        self, state: ReplicaState, now: Instant, sender: NodeId, page: StateFetched, out: Effects
    ) -> None:
        """Pass a page to the repair of a row or to the transfer, whichever has requested it."""
        is_repair = state.row_repair.on_fetched(state, sender, page, is_transferring=self.transfer is not None)
        copy = self.late_copy if self.transfer is None else self.transfer.operation_copy
        if is_repair or copy is None:
            return
        if not copy.on_fetched(state, sender, page) and self.transfer is not None:
            self.transfer.on_fetched(state, now, sender, page, out)

    def tick(self, state: ReplicaState, now: Instant, out: Effects) -> None:
        """Continue the transfer. Damaged rows wait for its end, because it is about to change what is applied."""
        if self.transfer is None:
            state.row_repair.tick(state, now, out)
        else:
            self.transfer.tick(state, now, out)
            self.transfer = self.transfer.successor or self.transfer

    def end_if_complete(self, state: ReplicaState, now: Instant, out: Effects) -> None:
        """Serve clients again if the goal is applied, and the operations are copied."""
        transfer = self.transfer
        if transfer is not None and transfer.is_complete(state.vector) and transfer.copy_operations(state, now, out):
            self.transfer = None
            self.late_copy = transfer.operation_copy if transfer.operation_copy.is_postponed else None
            state.is_recovering = False
            state.merged_vector = {}
            state.reads.delay_until(Index(state.log.last + 1))

    def continue_late_copy(self, state: ReplicaState, now: Instant, copy: OperationCopy, out: Effects) -> None:
        if state.is_closed or (copy.advance(state, now, None, out) and not copy.is_postponed):
            self.late_copy = None
