"""The part of each replica in a hand-over (`placement/hand_over.py`): flushes in time, and reports to group 0.

The target group takes over the rows of the sealed partition when it adopts it (`SealedRows`).

At the decision, the node closes its replica of a source group with a single partition, and deletes the replica's
log. Its metadata stays, with the voter status `EMPTIED`: it keeps the rows until they are adopted, and prevents that a
node whose ring on disk is older opens the replica again.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kvstore.core.ids import NEVER, GroupId, Index, Millis
from kvstore.core.log_entries import AdoptPartition, Seal
from kvstore.core.voter_status import VoterStatus
from kvstore.node.leader.group.log_retention import archive_next_piece
from kvstore.node.leader.group.partition_group import PartitionGroup
from kvstore.node.leader.group.shared_group import SharedGroup
from kvstore.node.leader.state.carried_partitions import rows_missing
from kvstore.node.leader.state.shared_state import SharedState
from kvstore.node.requests.messages import HandOverReport
from kvstore.node.snapshots.store import SnapshotStore
from kvstore.node.step_output import StepOutput
from kvstore.node.storage.pacer import SlicePacer
from kvstore.placement.hand_over import HandOver, Stage
from kvstore.storage import entry_log
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.group_metadata import (
    NO_DATA,
    GroupMetadata,
    delete_metadata,
    load_seal,
    put_metadata,
    put_partition,
)
from kvstore.storage.keys import hard_state_key

if TYPE_CHECKING:
    from kvstore.node.node import Node

CALM_ROUNDS: Final = 3
"""Flushes that keep their pauses. If the writers outrun these, the later ones slow them down."""
ROUNDS_MAX: Final = 6
"""A replica is prepared after this many flushes, even if many writes are left for the one that closes the partition."""
CALM_MS_MAX: Final = 15_000
"""After this time a replica prepares without pauses, so that the stage ends before it is cancelled."""
GROUP_CALM_MS_MAX: Final = 120_000
"""The partitions of the source also share this time. Each one reads the whole log, and thousands may have to move."""


class HandOverMember:
    """Checks in every step of a hand-over whether this node has done its part of the present stage."""

    def __init__(self, node: "Node", report: Callable[[StepOutput, HandOverReport], None]) -> None:
        self._node, self._report = node, report
        self._stage = (0, Stage.PREPARING)
        self._is_reported = False
        self._flush_until: Index | None = None
        """PREPARING: what the source had applied when the present round began."""
        self._rounds = 0
        self._pacer, self._calm_until = SlicePacer(0), Millis(0)
        self.wake_at = NEVER
        """When the pause before the next piece of the archive ends."""

    def step(self, out: StepOutput, hand_over: HandOver, *, repeat: bool) -> None:
        """`repeat`: report again, because a report may be lost, or the leader of group 0 may have changed."""
        if self._stage != (hand_over.number, hand_over.stage):
            self._stage, self._is_reported, self._flush_until = (hand_over.number, hand_over.stage), False, None
            self._rounds = 0
        node, self.wake_at = self._node, NEVER
        source, target = node.replicas.host(hand_over.source), node.replicas.host(hand_over.target)
        may_report = repeat or not self._is_reported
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
            self._report(out, HandOverReport(node.me, hand_over.number, hand_over.stage, seal))

    def _is_prepared(self, out: StepOutput, hand_over: HandOver, source: PartitionGroup, target: SharedGroup) -> bool:
        """Write all that can be written before the seal, so that the partition is closed only for a moment.

        Writes continue meanwhile. So another round begins whenever many have collected, also while this replica waits
        for the others.
        """
        state, partition = source.state, hand_over.partition
        if state is None or source.state_of(partition) is None or not (source.is_healthy and target.is_healthy):
            return False
        if target.has_row(partition):
            return False  # it carried the partition before, and has not removed it yet
        now = out.now.monotonic
        if self._flush_until is None:
            self._flush_until = state.applied.index
            if not self._rounds:
                partitions = len(source.rows) if isinstance(source, SharedGroup) else 1
                calm_ms = min(CALM_MS_MAX, GROUP_CALM_MS_MAX // partitions)
                self._pacer, self._calm_until = SlicePacer(calm_ms), Millis(now + calm_ms)
        if self._archive(out, source, partition, self._flush_until + source.offset_of(partition)):
            if state.flushed.index < self._flush_until:
                is_urgent = self._rounds >= CALM_ROUNDS or now >= self._calm_until
                self._node.flush_scheduler.flush_now(source, is_urgent=is_urgent)
            elif state.dirty_rows > self._node.flush_scheduler.piece_rows:
                self._flush_until, self._rounds = None, self._rounds + 1
            else:
                return True
        return self._rounds >= ROUNDS_MAX

    def _archive(self, out: StepOutput, source: PartitionGroup, partition: GroupId, upto: int) -> bool:
        """Continue the archive of the partition. Return whether it has the writes up to this position.

        The log entries of clients wait for the disk behind each piece, so a pause follows it while there are any.
        """
        now = out.now.monotonic
        if source.archive.upto(partition) >= upto:
            return True
        if self._pacer.is_busy and not source.archive.is_stored(partition):
            return False  # the first piece does not wait: it replaces a header that is damaged on disk
        self._pacer.end_slice(now)
        if now < self._pacer.pause_until and source.dirty_since is not None:
            self.wake_at = self._pacer.pause_until
            return False
        self._pacer.begin_slice(now)
        return archive_next_piece(out.batch, source, partition, upto)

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
        if state is None or state.partitions.adopted < hand_over.number:
            return False
        if state.partitions.flushed.adopted < hand_over.number:
            self._node.flush_scheduler.flush_now(target)
            return False
        return True


class SealedRows:
    """Finds the rows in the source group of a hand-over, whether its replica is open or emptied."""

    def __init__(
        self,
        engine: Engine,
        snapshots: SnapshotStore,
        open_group: "Callable[[GroupId], PartitionGroup | None]",
        close_group: "Callable[[StepOutput, PartitionGroup], None]",
    ) -> None:
        """`close_group` closes the replica of a group with a single partition, and calls `add_emptied`."""
        self._engine, self._snapshots, self._open_group, self._close_group = engine, snapshots, open_group, close_group
        self.emptied: dict[GroupId, int] = {}
        """Emptied groups, with the data id of their rows."""

    def find(self, adoption: AdoptPartition) -> int:
        """Return the data id of the rows. Raises Corruption if this node does not have them, complete up to the seal.

        That happens after the loss of a disk. The replica of the target group then needs a snapshot.
        """
        source = self._open_group(adoption.source)
        if source is None:
            data = self.emptied.get(adoption.source, NO_DATA)
            seal = load_seal(self._engine, data)
        else:
            data, seal = source.data_of(adoption.partition) or NO_DATA, source.flushed_seal(adoption.partition)
        if seal != adoption.seal:
            raise rows_missing(adoption.partition)
        return data

    def take(self, out: StepOutput, adoption: AdoptPartition) -> None:
        """Remove the rows from the source group, in the batch that gives them to the target."""
        source = self._open_group(adoption.source)
        shared = None if source is None else source.state
        if isinstance(shared, SharedState):
            put_partition(out.batch, adoption.partition, shared.partitions.give_away(adoption.partition))
            return
        if source is not None:
            self._close_group(out, source)
        self._put(out.batch, adoption.source, NO_DATA)

    def add_emptied(
        self, batch: DiskBatch, group: GroupId, group_metadata: GroupMetadata, *, is_complete: bool
    ) -> None:
        """Handle that a group has lost its only partition. Without `is_complete` its rows are deleted, too."""
        for data in (group_metadata.staging, NO_DATA if is_complete else group_metadata.data_id):
            if data:
                self._snapshots.states.schedule_deletion(batch, data)
        entry_log.reset(batch, group)
        batch.delete(hard_state_key(group))
        self._put(batch, group, group_metadata.data_id if is_complete else NO_DATA)

    def remove_emptied(self, batch: DiskBatch, group: GroupId) -> None:
        """Delete what is left of an emptied group. The metadata on disk must not name it any more."""
        data = self.emptied.pop(group)
        if data:
            self._snapshots.states.schedule_deletion(batch, data)
        delete_metadata(batch, group)

    def _put(self, batch: DiskBatch, group: GroupId, data: int) -> None:
        self.emptied[group] = data
        put_metadata(batch, group, GroupMetadata(data, voter_status=VoterStatus.EMPTIED))
