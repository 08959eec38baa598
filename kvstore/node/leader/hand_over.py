"""The part of each replica in a hand-over (`placement/hand_over.py`): flushes in time, and reports to group 0."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from kvstore.core.ids import Index
from kvstore.core.log_entries import Seal
from kvstore.node.leader.log_retention import archive_next_piece
from kvstore.node.leader.partition_group import PartitionGroup
from kvstore.node.leader.shared_group import SharedGroup
from kvstore.node.requests import HandOverReport
from kvstore.node.step_output import StepOutput
from kvstore.placement.hand_over import HandOver, Stage

if TYPE_CHECKING:
    from kvstore.node.node import Node


class HandOverMember:
    """Checks in every step of a hand-over whether this node has done its part of the present stage."""

    def __init__(self, node: "Node", report: Callable[[StepOutput, HandOverReport], None]) -> None:
        self._node, self._report = node, report
        self._stage = (0, Stage.PREPARING)
        self._is_reported = False
        self._flush_until: Index | None = None
        """PREPARING: what the source had applied when the stage began."""

    def step(self, out: StepOutput, hand_over: HandOver, *, repeat: bool) -> None:
        """`repeat`: report again, because a report may be lost, or the leader of group 0 may have changed."""
        if self._stage != (hand_over.number, hand_over.stage):
            self._stage, self._is_reported, self._flush_until = (hand_over.number, hand_over.stage), False, None
        node = self._node
        source, target = node.groups.host(hand_over.source), node.groups.host(hand_over.target)
        if (self._is_reported and not repeat) or not isinstance(target, SharedGroup):
            return
        seal = None
        if hand_over.stage == Stage.ADOPTING:
            is_done = self._has_adopted(hand_over, target)
        elif not isinstance(source, PartitionGroup):
            return
        elif hand_over.stage == Stage.PREPARING:
            is_done = self._is_prepared(out, hand_over, source, target)
        else:
            seal = self._flushed_seal(out, hand_over, source)
            is_done = seal is not None
        if is_done:
            self._is_reported = True
            self._report(out, HandOverReport(node.me, hand_over.number, hand_over.stage, seal))

    def _is_prepared(self, out: StepOutput, hand_over: HandOver, source: PartitionGroup, target: SharedGroup) -> bool:
        """Write all that can be written before the seal, so that the partition is closed only for a moment."""
        state, partition = source.state, hand_over.partition
        if state is None or source.state_of(partition) is None or not (source.is_healthy and target.is_healthy):
            return False
        if target.has_row(partition):
            return False  # it carried the partition before, and has not removed it yet
        if self._flush_until is None:
            self._flush_until = state.applied.index
        is_archived = archive_next_piece(out.batch, source, partition, self._flush_until + source.offset_of(partition))
        if state.flushed.index < self._flush_until:
            self._node.flush_scheduler.flush_now(source)
            return False
        return is_archived

    def _flushed_seal(self, out: StepOutput, hand_over: HandOver, source: PartitionGroup) -> Seal | None:
        seal = source.seals().get(hand_over.partition)
        if seal is None or seal.hand_over != hand_over.number or source.state is None:
            return None
        is_archived = archive_next_piece(out.batch, source, hand_over.partition, seal.position)
        if source.flushed_seal(hand_over.partition) != seal:
            self._node.flush_scheduler.flush_now(source, is_urgent=True)
            return None
        return seal if is_archived else None

    def _has_adopted(self, hand_over: HandOver, target: SharedGroup) -> bool:
        state = target.state
        if state is None or state.adopted < hand_over.number:
            return False
        if state.flushed_adopted < hand_over.number:
            self._node.flush_scheduler.flush_now(target)
            return False
        return True
