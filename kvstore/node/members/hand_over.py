"""Does this node's part in each stage of a hand-over, and reports it to the metadata group (group 0).

A hand-over moves a partition between two Raft groups on the same nodes (`partitioning/hand_over.py`). The source group
seals it, which ends its writes there, and the target group adopts its rows without a copy. Group 0 begins the next
stage when the replicas have reported:

    preparing   the source has flushed most writes, and has copied the partition's log to its archive, for watches
    sealing     it has done the same with everything up to the seal
    adopting    the target has applied the adoption, and has flushed it
"""

from collections.abc import Callable
from typing import Final

from kvstore.core.ids import NEVER, Index, Millis, NodeId, PartitionId
from kvstore.data_model.log_entries import Seal
from kvstore.node.leader.group.archiving import archive_next_slice
from kvstore.node.leader.group.partition_group import PartitionGroup
from kvstore.node.leader.group.shared_group import SharedGroup
from kvstore.node.replicas.registry import Replicas
from kvstore.node.step.output import StepOutput
from kvstore.node.step.requests import HandOverReport
from kvstore.node.storage.pacer import SlicePacer
from kvstore.node.upkeep.flush_scheduler import FlushScheduler
from kvstore.partitioning.hand_over import HandOver, Stage

CALM_ROUNDS: Final = 3
"""This many flushes pause between their slices. If writers outrun them, later flushes are urgent and slow writers."""
ROUNDS_MAX: Final = 6
"""A replica is prepared after this many flushes, even if many writes are left for the one that closes the partition."""
CALM_MS_MAX: Final = 15_000
"""After this time a replica prepares without pauses, so that the stage ends before it is cancelled."""
GROUP_CALM_MS_MAX: Final = 120_000
"""The partitions of the source also share this time. Each one reads the whole log, and thousands may have to move."""


class HandOverMember:
    """Checks in every step of a hand-over whether this node has done its part of the present stage."""

    def __init__(
        self,
        me: NodeId,
        replicas: Replicas,
        flush_scheduler: FlushScheduler,
        report: Callable[[StepOutput, HandOverReport], None],
    ) -> None:
        """`report` sends to the leader of group 0."""
        self._me = me
        self._replicas = replicas
        self._flush_scheduler = flush_scheduler
        self._report = report
        self._stage = (0, Stage.PREPARING)
        self._is_reported = False
        self._flush_until: Index | None = None
        """PREPARING: what the source had applied when the present round began."""
        self._rounds = 0
        self._pacer = SlicePacer(0)
        self._calm_until = Millis(0)
        self.wake_at = NEVER
        """During a hand-over: when the pause before the next slice of the archive ends."""

    def step(self, out: StepOutput, hand_over: HandOver, is_heartbeat: bool) -> None:
        """Continue the work of the present stage, and report when it is done.

        Each heartbeat repeats the report, because it may be lost, or the leader of group 0 may have changed.
        """
        if self._stage != (hand_over.number, hand_over.stage):
            self._stage = (hand_over.number, hand_over.stage)
            self._is_reported = False
            self._flush_until = None
            self._rounds = 0
        self.wake_at = NEVER

        # A stage that was reported needs no more work. The preparation continues, because new writes arrive.
        source = self._replicas.by_id(hand_over.source)
        target = self._replicas.by_id(hand_over.target)
        may_report = is_heartbeat or not self._is_reported
        if not isinstance(target, SharedGroup) or not (may_report or hand_over.stage == Stage.PREPARING):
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

        if is_done and may_report:
            self._is_reported = True
            self._report(out, HandOverReport(self._me, hand_over.number, hand_over.stage, seal))

    def _is_prepared(self, out: StepOutput, hand_over: HandOver, source: PartitionGroup, target: SharedGroup) -> bool:
        """Write all that can be written before the seal, so that the partition is closed only for a moment.

        Writes continue meanwhile. So another round begins whenever many have collected, also while this replica waits
        for the others.
        """
        state = source.state
        partition = hand_over.partition
        if state is None or source.state_of(partition) is None or not (source.is_healthy and target.is_healthy):
            return False
        if target.has_row(partition):
            return False  # it carried the partition before, and has not removed it yet

        # A round archives and flushes what the source had applied when the round began.
        now = out.now.monotonic
        if self._flush_until is None:
            self._flush_until = state.applied.index
            if not self._rounds:
                partitions = len(source.rows) if isinstance(source, SharedGroup) else 1
                calm_ms = min(CALM_MS_MAX, GROUP_CALM_MS_MAX // partitions)
                self._pacer = SlicePacer(calm_ms)
                self._calm_until = Millis(now + calm_ms)

        if self._archive(out, source, partition, self._flush_until + source.offset_of(partition)):
            if state.flushed.index < self._flush_until:
                is_urgent = self._rounds >= CALM_ROUNDS or now >= self._calm_until
                self._flush_scheduler.flush_now(source, is_urgent=is_urgent)
            elif state.dirty_rows > self._flush_scheduler.rows_per_step:
                self._flush_until = None  # the next step begins another round
                self._rounds += 1
            else:
                return True  # the rest fits into one step of a flush
        return self._rounds >= ROUNDS_MAX

    def _archive(self, out: StepOutput, source: PartitionGroup, partition: PartitionId, upto: int) -> bool:
        """Continue the archive of the partition. Return whether it has the writes up to this position.

        The log entries of clients wait for the disk behind each slice, so a pause follows it while there are any.
        """
        now = out.now.monotonic
        if source.archive.upto(partition) >= upto:
            return True
        if self._pacer.is_busy and not source.archive.is_stored(partition):
            return False  # the first slice does not wait: it replaces a header that is damaged on disk

        # The pause follows the slice of an earlier step, if there was one. Its length depends on the time since then.
        self._pacer.end_slice(now)
        if now < self._pacer.pause_until and source.dirty_since is not None:
            self.wake_at = self._pacer.pause_until
            return False

        self._pacer.begin_slice(now)
        return archive_next_slice(out.batch, source, partition, upto)

    def _flushed_seal(self, out: StepOutput, hand_over: HandOver, source: PartitionGroup) -> Seal | None:
        """Archive and flush the partition up to its seal. Return the seal once both are done, and None until then."""
        seal = source.seals().get(hand_over.partition)
        if seal is None or seal.hand_over != hand_over.number or source.state is None:
            return None
        is_archived = archive_next_slice(out.batch, source, hand_over.partition, seal.position)
        if source.flushed_seal(hand_over.partition) != seal:
            self._flush_scheduler.flush_now(source, is_urgent=True)
            return None
        return seal if is_archived else None

    def _has_adopted(self, hand_over: HandOver, target: SharedGroup) -> bool:
        state = target.state
        if state is None or state.partitions.adopted < hand_over.number:
            return False
        if state.partitions.flushed.adopted < hand_over.number:
            self._flush_scheduler.flush_now(target)
            return False
        return True
