"""The Raft group of format level 1: it has a single partition, and both have the same id.

The replica factory creates it for a partition that no shared group carries yet. Its entries and snapshots are those
that the first release reads. In a hand-over it closes its partition with a seal, and a shared group takes over the
rows (`partitioning/hand_over.py`).

Before that move, its log is copied to the feed archive for watches. It cuts its log without regard to the archive, so a
cancelled move may leave an archive that ends before the log begins.
"""

from collections.abc import Sequence

from msgspec.msgpack import encode

from kvstore.clocks.hybrid_clock import Timestamp
from kvstore.core.ids import Index, PartitionId, RaftGroupId, level1_partition
from kvstore.data_model.change_feed import feed_gap, log_position
from kvstore.data_model.commands import EntryPayload
from kvstore.data_model.log_entries import ControlCommand, GroupEntry, PartitionSettings, Seal, encode_entry
from kvstore.node.leader.group.partition_changes import PartitionChanges
from kvstore.node.leader.group.partition_group import GroupContext, PartitionGroup
from kvstore.node.leader.rows.history import HistoryLimits
from kvstore.node.leader.serving.queued_writes import QueuedWrite
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.node.old_data.level1.state import SinglePartitionState
from kvstore.node.raft.snapshots.chunks import Chunk
from kvstore.node.raft.snapshots.receiver import SnapshotReceiver
from kvstore.node.step.output import StepOutput
from kvstore.replication.raft.effects import SnapshotChunkRequest
from kvstore.replication.raft.messages import ROLLING_CURSOR
from kvstore.replication.raft.replica import RaftReplica
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.replica_metadata import ReplicaMetadata


class SinglePartitionGroup(PartitionGroup):
    """One replica of such a group."""

    state: SinglePartitionState | None

    def __init__(
        self,
        group: RaftGroupId,
        raft: RaftReplica,
        replica_metadata: ReplicaMetadata,
        context: GroupContext,
        *,
        engine: Engine,
        settings: PartitionSettings,
    ) -> None:
        archive = context.archive_of(group)
        receiver = SnapshotReceiver(group, context.snapshots)
        super().__init__(group, raft, replica_metadata, context, archive, receiver)
        self._partition_id = level1_partition(group)
        self._engine = engine
        self._settings = settings
        self.changes = PartitionChanges(self)
        self._open_state()

    def _open_state(self) -> None:
        settings = self._settings
        self.state = SinglePartitionState(
            self._engine,
            self.replica_metadata.storage_id,
            HistoryLimits(settings.history_versions, settings.history_seconds),
            alone=self.raft.is_only_voter,
            value_bytes_max=settings.value_bytes_max,
        )

    def state_of(self, partition: PartitionId) -> PartitionState | None:
        state = self.state
        return None if state is None or state.seal is not None else state

    def _may_have_transactions(self) -> list[PartitionId]:
        return [self._partition_id]

    def offset_of(self, partition: PartitionId) -> int:
        return 0

    def log_start_of(self, partition: PartitionId) -> Index:
        return self.raft.log_start.index

    def _stored_partitions(self) -> list[PartitionId]:
        return [self._partition_id]

    def data_of(self, partition: PartitionId) -> int | None:
        return None if self.state is None else self.replica_metadata.storage_id

    def seals(self) -> dict[PartitionId, Seal]:
        state = self.state
        return {} if state is None or state.seal is None else {self._partition_id: state.seal}

    def flushed_seal(self, partition: PartitionId) -> Seal | None:
        state = self.state
        return state.seal if state is not None and state.is_frozen else None

    def encode_payload(
        self,
        first_timestamp: Timestamp,
        writes: list[QueuedWrite],
        closed_timestamp: int,
        control_commands: Sequence[ControlCommand],
    ) -> bytes:
        """Return the entry of a group with a single partition."""
        if control_commands:
            return encode_entry(
                GroupEntry(first_timestamp, first_timestamp, closed_timestamp, [], list(control_commands))
            )
        return encode(EntryPayload(first_timestamp, [write.data for write in writes], closed_timestamp))

    def discard_outdated_archive(self, batch: DiskBatch) -> None:
        self.archive.discard(batch, self._partition_id, unless_upto=self.raft.log_start.index)

    def check_archive(self, position: int) -> None:
        start = self.raft.log_start.index
        if self.archive.upto(self._partition_id) < start:
            raise feed_gap(f"the log begins after entry {start}; the cursor is at {position}", log_position(start))

    def _next_chunk(self, out: StepOutput, wanted: SnapshotChunkRequest) -> Chunk | None:
        """Voters get a snapshot of one instant, because their release may not know rolling snapshots."""
        if wanted.cursor.startswith(ROLLING_CURSOR) or wanted.peer in self.raft.configuration.learners:
            return self.rolling.read(out.now.monotonic, wanted)
        return super()._next_chunk(out, wanted)
