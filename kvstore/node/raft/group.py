"""Connects a Raft replica, which does no I/O, to the node's disk, its peers and a state machine.

The node passes it messages, timers and completed disk writes. `step_replica` turns the replica's effects into rows and
messages in `out`, the output of the node's step. Subclasses apply the committed entries: `PartitionGroup` those with
the keys of users, and `MetadataGroup` those that describe the cluster.

Applied entries stay in memory until they are flushed (`upkeep/flush_scheduler.py`). The log may be cut after that. A
follower that needs entries which were cut gets a snapshot, in chunks.
"""

from typing import Protocol

from kvstore.core.errors import Corruption
from kvstore.core.ids import Index, Millis, NodeId, RaftGroupId
from kvstore.data_model.log_entries import Entry, LogPosition
from kvstore.node.raft.log_compaction import LogCompaction, LogLimits
from kvstore.node.raft.member_changes import MemberChanges, preference_of
from kvstore.node.raft.snapshots.chunks import Chunk
from kvstore.node.raft.snapshots.receiver import SnapshotReceiver
from kvstore.node.raft.snapshots.store import SnapshotStore
from kvstore.node.step.output import StepOutput
from kvstore.partitioning.replica_change import Progress, ReplicaChange, ReplicaSet
from kvstore.replication.raft.effects import (
    ChunkRead,
    Compact,
    Effects,
    Event,
    PeerDown,
    PeerUp,
    Persisted,
    SnapshotChunkRequest,
    TimeoutsExtended,
    TimePassed,
)
from kvstore.replication.raft.messages import SnapshotChunk
from kvstore.replication.raft.replica import RaftReplica
from kvstore.replication.raft.snapshot import IncomingSnapshot, drop_if_abandoned
from kvstore.storage import entry_log
from kvstore.storage.engine import DiskBatch
from kvstore.storage.replica_metadata import NO_DATA, ReplicaMetadata, put_metadata
from kvstore.storage.voter_status import VoterStatus


class StateMachine(Protocol):
    """What a group needs to flush its state machine."""

    @property
    def applied(self) -> LogPosition: ...
    @property
    def flushed(self) -> LogPosition: ...
    @property
    def dirty_rows(self) -> int: ...
    @property
    def is_flushing(self) -> bool: ...
    @property
    def needs_flush(self) -> bool: ...
    @property
    def has_slices(self) -> bool: ...
    @property
    def flush_end(self) -> LogPosition: ...
    def begin_flush(self) -> None: ...
    def flush_slice(self, batch: DiskBatch, rows_max: int) -> int: ...
    def end_slice(self) -> bool: ...


class RaftGroup:
    """Executes the effects of the replica, and flushes the state."""

    def __init__(
        self,
        group: RaftGroupId,
        raft: RaftReplica,
        replica_metadata: ReplicaMetadata,
        snapshots: SnapshotStore,
        limits: LogLimits,
        receiver: SnapshotReceiver | None = None,
    ) -> None:
        self.id = group
        self.raft = raft
        self.replica_metadata = replica_metadata
        self._snapshots = snapshots

        # A snapshot that was partly received before a restart continues where it has stopped.
        if replica_metadata.staging:
            last_included = replica_metadata.staging_last_included
            cursor = replica_metadata.staging_cursor
            raft.incoming_snapshot = IncomingSnapshot(last_included, raft.term, cursor)

        self.compaction = self._create_compaction(limits)
        self.receiver = receiver or SnapshotReceiver(group, snapshots)
        self.members = MemberChanges(group, raft, self.step_replica)

        self.voters: tuple[NodeId, ...] = ()
        self.unfit_to_lead: frozenset[NodeId] = frozenset()
        """The nodes with bad disks (`upkeep/disk_health.py`)."""
        self.favoured_to_lead: frozenset[NodeId] = frozenset()
        """The running nodes of the leader zone (`members/zones.py`)."""

        self.wake_at: Millis | None = Millis(0)
        """When the group needs its next step: the earlier of the Raft replica's timer and `_alarm`."""
        self._replica_wake_at: Millis | None = Millis(0)
        self._alarm: Millis | None = None
        """When there is something to do that does not concern the Raft replica."""

        self.dirty_since: Millis | None = None
        """When the oldest entry was applied for which no flush has begun."""
        self.leader_changes = 0
        self.has_recovered = False
        """Whether the replica has just recovered from the loss of its disk."""
        self._pending_snapshots = 0
        """Batches that install a snapshot and are not on disk yet."""

    state: StateMachine | None
    """The state machine, which a subclass opens; None while a snapshot is being installed."""
    replica_set: ReplicaSet
    carries_partitions = False
    """Whether its state consists of those of many partitions."""

    # ── implemented by subclasses ─────────────────────────────────────────────────────────────────────────────────────

    def _create_compaction(self, limits: LogLimits) -> LogCompaction:
        return LogCompaction(self, limits)

    def _open_state(self) -> None:
        """Open the state with the rows of `self.replica_metadata.storage_id`."""
        raise NotImplementedError

    def _drop_state(self) -> None:
        """Close the state, because a snapshot replaces it or it is damaged."""
        raise NotImplementedError

    def on_damage(self, out: StepOutput, error: Corruption) -> None:
        """Handle a damaged row of the state."""
        raise NotImplementedError

    def on_damaged_read(self, out: StepOutput, error: Corruption) -> None:
        """Handle a damaged row that was only read, so that the state in memory is still right."""
        self.on_damage(out, error)

    def _on_committed(self, out: StepOutput, entries: list[Entry]) -> None:
        """Apply newly committed entries. It is called only while the state is open."""
        raise NotImplementedError

    def _on_contradiction(self, out: StepOutput, lost: list[Entry] | None) -> None:
        """Handle that the cluster has lost these committed entries (None: unknown ones). The state is closed next."""
        raise NotImplementedError

    def _on_role_changed(self, out: StepOutput) -> None:
        raise NotImplementedError

    def _on_reads(self, out: StepOutput, effects: Effects) -> None:
        """Handle the linearizable reads that Raft has confirmed (`reads_ready`) or given up (`reads_failed`)."""
        raise NotImplementedError

    def _on_configuration_changed(self, out: StepOutput) -> None:
        """Handle that the group has other members."""

    # ── the replica's effects ────────────────────────────────────────────────────────────────────────────────────

    def step_replica(self, out: StepOutput, event: Event) -> Effects:
        """Step the replica and add its effects to the output of the node's step."""
        effects = self.raft.step(out.now.monotonic, event)

        self._persist(out, effects)
        group = self.id
        for peer, message in effects.send:
            out.send(group, peer, message)
        for peer, message in effects.send_after_fsync:
            out.send_after_fsync(group, peer, message)

        self._replica_wake_at = self.wake_at = effects.wake_at
        if self._alarm is not None:
            self._set_alarm(self._alarm)

        if effects.configuration_changed:
            self._on_configuration_changed(out)
        if effects.committed and self.state is not None:
            self._on_committed(out, effects.committed)
        if effects.contradiction is not None:
            # The leader lacks entries that this replica has committed. That can happen after a node ran on an older
            # copy of its disk. The lost entries begin at `first`, if that is known.
            first = effects.contradiction.first
            log = self.raft.log
            lost = None if first is None else log.between(Index(first - 1), log.last.index)
            self._on_contradiction(out, lost)
            self._drop_state()

        if effects.reads_ready or effects.reads_failed:
            self._on_reads(out, effects)
        if effects.role_changed:
            self.leader_changes += 1
            out.effects.ring_changed = True
            self._on_role_changed(out)

        for wanted in effects.chunks_wanted:
            self._read_chunk(out, wanted)
        for peer in effects.snapshots_done:
            self._close_snapshot(peer)
        return effects

    def _set_alarm(self, alarm: Millis | None) -> None:
        """Set the time for other work. `wake_at` is the earlier one of this and the replica's."""
        self._alarm = alarm
        self.wake_at = self._replica_wake_at
        if alarm is not None and (self.wake_at is None or alarm < self.wake_at):
            self.wake_at = alarm

    def _persist(self, out: StepOutput, effects: Effects) -> None:
        if effects.hard_state is not None:
            entry_log.put_hard_state(out.batch, self.id, effects.hard_state)
        if effects.voter_status is not None:
            self.has_recovered = effects.voter_status == VoterStatus.VOTER
            self.replica_metadata = self.replica_metadata.with_voter_status(effects.voter_status)
            put_metadata(out.batch, self.id, self.replica_metadata)

        if effects.append or effects.truncate_from is not None:
            entry_log.append(out.batch, self.id, effects.append, effects.truncate_from)
            for entry in effects.append:
                self.compaction.appended_bytes += len(entry.payload)
            if effects.append:
                last = effects.append[-1]
                out.log_ends[self.id] = LogPosition(last.term, last.index)

        if effects.store_chunk is not None:
            self._store_chunk(out, effects.store_chunk)
        if effects.install is not None:
            self._install(out, effects.install)

    def on_persisted(self, out: StepOutput, end: LogPosition) -> None:
        """Handle that the log is on disk up to this entry (or snapshot)."""
        self.step_replica(out, Persisted(end))

    def on_peer_up(self, out: StepOutput, peer: NodeId, *, restarted: bool) -> None:
        """Handle a peer that is up (again)."""
        self.step_replica(out, PeerUp(peer, restarted=restarted))

    def on_peer_down(self, out: StepOutput, peer: NodeId) -> None:
        """Handle a peer that is down."""
        self.step_replica(out, PeerDown(peer))

    def on_time(self, out: StepOutput) -> None:
        """Handle the time `wake_at`."""
        if out.extension_ms != self.raft.extension_ms:
            self.step_replica(out, TimeoutsExtended(out.extension_ms))
        self.step_replica(out, TimePassed())

    def pop_recovery(self) -> bool:
        """Return whether the replica has become a voter again since the last call."""
        has_recovered = self.has_recovered
        self.has_recovered = False
        return has_recovered

    def follow_replicas(self, out: StepOutput, replica_set: ReplicaSet) -> None:
        """Handle that the metadata has other replicas for the group, or another step of their change."""
        self.replica_set = replica_set
        self.voters = replica_set.nodes
        self.raft.down |= replica_set.dead - {self.raft.me}
        self._follow_preference(out)

    def avoid_as_leaders(self, out: StepOutput, unfit: frozenset[NodeId]) -> None:
        """Let these nodes lead only if no other one can."""
        self.unfit_to_lead = unfit
        self._follow_preference(out)

    def favour_as_leaders(self, out: StepOutput, favoured: frozenset[NodeId]) -> None:
        """Let one of these nodes lead if it can."""
        self.favoured_to_lead = favoured
        self._follow_preference(out)

    def _follow_preference(self, out: StepOutput) -> None:
        preference = preference_of(self.id, self.replica_set, self.unfit_to_lead, self.favoured_to_lead)
        if (preference.leader, preference.drained) != (self.raft.preferred_leader, self.raft.drained):
            self.step_replica(out, preference)

    def start_with_replicas(self, replica_set: ReplicaSet) -> None:
        """Take over the replica set before the first step."""
        preference = preference_of(self.id, replica_set, self.unfit_to_lead, self.favoured_to_lead)
        self.raft.preferred_leader = preference.leader
        self.raft.drained = preference.drained
        self.raft.down |= replica_set.dead - {self.raft.me}

    def change_progress(self, out: StepOutput, change: ReplicaChange) -> Progress | None:
        """Return the progress in the present step of a replica change; None if there is nothing to report."""
        return self.members.drive(out, change, self.replica_set.dead)

    def announce_commit(self, out: StepOutput) -> None:
        """Send heartbeats now and not at the next tick, so that followers apply at once what was just committed."""
        if self.raft.is_leader:
            self.raft.wake_at = out.now.monotonic
            self.step_replica(out, TimePassed())

    # ── flushes and compaction ────────────────────────────────────────────────────────────────────────────────────────

    def flush_step(self, out: StepOutput, rows: DiskBatch, rows_max: int) -> int:
        """Add some more rows of this group's flush, and begin one if necessary. Return their number.

        It is 0 if the flush has to wait: this node's log must be on disk as far as the rows are. (An entry may be
        committed by other replicas before that.)
        """
        assert self.state is not None, "nothing to flush while a snapshot is being installed"
        if not self.state.is_flushing:
            self.state.begin_flush()
            self.dirty_since = None
        if self.raft.persisted < self.state.flush_end.index:
            return 0
        return self.state.flush_slice(rows, rows_max)

    def on_snapshot_stored(self, out: StepOutput) -> None:
        """Handle that an installed snapshot is on disk."""
        self._pending_snapshots -= 1
        if not self._pending_snapshots:  # no newer one is being installed
            self._open_snapshot(out)

    def on_slice_done(self, out: StepOutput) -> None:
        """Handle that a slice of a flush is on disk."""
        if self.state is not None and self.state.is_flushing and self.state.end_slice():
            self.compaction.on_flushed(out, self.state.flushed.index)

    def _open_snapshot(self, out: StepOutput) -> None:
        """Open the snapshot as the state, and apply the entries that were committed while it was written."""
        if self.has_discarded_rows or self.raft.contradiction is not None:
            return
        self._open_state()
        self._apply_after_snapshot(out)

    def _apply_after_snapshot(self, out: StepOutput) -> None:
        state = self.state
        assert state is not None, "the state was just opened"
        self.compaction.restart(state.applied.index)
        missing = self.raft.log.between(state.applied.index, self.raft.commit)
        if missing:
            self._on_committed(out, missing)

    def cut_log(self, out: StepOutput, cut: Index) -> None:
        """Drop the entries up to an index, as far as the replica allows it."""
        if cut <= self.raft.log_start.index:
            return
        self.step_replica(out, Compact(cut))
        if self.raft.log_start != self.replica_metadata.log_start:
            out.cut_log(self.id, self.raft.log_start.index)
            self.replica_metadata = self._with_configuration().with_log_start(self.raft.log_start)
            put_metadata(out.batch, self.id, self.replica_metadata)

    def _with_configuration(self) -> ReplicaMetadata:
        """Return the metadata with the members at the start of the replica's log."""
        return self.replica_metadata.with_configuration(self.raft.configurations.at(self.raft.log_start.index).payload)

    def reclaim(self, out: StepOutput, *, full: bool) -> None:
        """Free space: delete an abandoned snapshot, and on a full disk cut the log as far as possible.

        Subclasses also delete outdated rows.
        """
        if drop_if_abandoned(self.raft):
            self.replica_metadata = self.receiver.discard(out.batch, self.replica_metadata)
            put_metadata(out.batch, self.id, self.replica_metadata)
        if (full or self.compaction.is_log_needed) and self.state is not None and not self.state.is_flushing:
            self.compaction.compact(out, whole=full)
        if self.state is not None:
            self.compaction.evict(out)

    # ── snapshots ─────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def snapshot_ends(self) -> list[LogPosition]:
        """The log positions of the snapshots that are being sent."""
        return self._snapshots.ends(self.id)

    @property
    def has_discarded_rows(self) -> bool:
        """Whether the state was deleted to make room for a snapshot (`leader/group/shared_group.py`)."""
        return self.replica_metadata.storage_id == NO_DATA

    def _read_chunk(self, out: StepOutput, wanted: SnapshotChunkRequest) -> None:
        try:
            # a damaged state is not fit for others
            chunk = None if self.state is None else self._next_chunk(out, wanted)
        except Corruption as error:
            self._close_snapshot(wanted.peer)
            self.on_damaged_read(out, error)
            return
        if chunk is not None:
            self.step_replica(
                out,
                ChunkRead(wanted.peer, chunk.last_included, chunk.cursor, chunk.data, chunk.next_cursor, chunk.done),
            )

    def _next_chunk(self, out: StepOutput, wanted: SnapshotChunkRequest) -> Chunk | None:
        """Return the wanted chunk of a snapshot; None if it cannot be read yet. Raises Corruption."""
        return self._snapshots.read(self.id, wanted, self.replica_metadata.storage_id)

    def _close_snapshot(self, peer: NodeId) -> None:
        self._snapshots.close(self.id, peer)

    def _store_chunk(self, out: StepOutput, chunk: SnapshotChunk) -> None:
        self.replica_metadata = self.receiver.store(out.batch, self.replica_metadata, chunk)

    def _install(self, out: StepOutput, last_included: LogPosition) -> None:
        self.replica_metadata = self.receiver.install(out.batch, self._with_configuration(), last_included)
        out.log_ends[self.id] = last_included
        out.snapshot_groups.append(self.id)
        self._pending_snapshots += 1
        self._drop_state()
