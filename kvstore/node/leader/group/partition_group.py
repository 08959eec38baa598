"""A Raft group of partitions in leader mode: proposes their writes, applies committed entries, and confirms reads.

`PartitionGroup` replicates a single partition, as every group at format level 1. `shared_group.py` extends it to many.
The group has the state and decides the order of the work in a step. Its components do that work:

    proposals    log entries of writes, and their answers   `proposals.py`
    joints       transactions over several partitions       `joint_commit.py`
    reads        the lease, and rounds of ReadIndex         `reads.py`
    changes      entries that the metadata requires         `partition_changes.py`
    compaction   where the log is cut                       `log_retention.py`
    rolling      rolling snapshots                          `rolling_sender.py`
    history      recent writes that follow a snapshot       `history_sender.py`
    receiver     snapshots from the leader                  `snapshots/receiver.py`
"""

from collections.abc import Callable
from typing import NamedTuple

from msgspec.structs import replace

from kvstore.core.errors import Corruption, KvError, OutcomeUnknown
from kvstore.core.hybrid_clock import HybridClock
from kvstore.core.ids import GroupId, Index, Millis, NodeId
from kvstore.core.log_entries import Entry, LogPosition, Seal
from kvstore.node.leader.group.contradicted_writes import all_keys, written_keys
from kvstore.node.leader.group.history_sender import HistorySender
from kvstore.node.leader.group.log_retention import LogLimits
from kvstore.node.leader.group.partition_changes import PartitionChanges
from kvstore.node.leader.group.proposals import ClosedTimestamps, Proposals
from kvstore.node.leader.group.rolling_sender import RollingSender
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.leader.serving.reads import ReadConfirmation
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.node.leader.state.shared_state import SharedState
from kvstore.node.leader.txn.joint_commit import JointCommitQueue
from kvstore.node.replicas.raft_group import RaftGroup
from kvstore.node.snapshots.history import LogSpan
from kvstore.node.snapshots.parts import Part
from kvstore.node.snapshots.receiver import SnapshotReceiver
from kvstore.node.snapshots.store import SnapshotStore
from kvstore.node.snapshots.throttle import MoveThrottle
from kvstore.node.step_output import LostBranch, StepOutput
from kvstore.placement.replica_change import Progress, ReplicaChange
from kvstore.replication.raft.effects import Damaged, Effects, Persisted, Received, SnapshotChunkRequest
from kvstore.replication.raft.messages import Message
from kvstore.replication.raft.replica import RaftReplica
from kvstore.storage.engine import DiskBatch
from kvstore.storage.feed_archive import FeedArchive
from kvstore.storage.group_metadata import GroupMetadata


class GroupContext(NamedTuple):
    """What all groups of partitions on a node share."""

    snapshots: SnapshotStore
    limits: LogLimits
    clock: HybridClock
    lease_reads: bool
    archive_of: Callable[[GroupId], FeedArchive]
    move_throttle: MoveThrottle
    oldest_cursors: Callable[[GroupId], dict[GroupId, int]]
    """Returns the oldest position of running watches, for each watched partition of a group."""


class PartitionGroup(RaftGroup):
    """The Raft group of one partition. Both have the same number."""

    def __init__(
        self,
        group: GroupId,
        raft: RaftReplica,
        group_metadata: GroupMetadata,
        context: GroupContext,
        open_state: Callable[[int], PartitionState | SharedState],
    ) -> None:
        """`open_state` opens the state with the rows of a data id."""
        super().__init__(group, raft, group_metadata, context.snapshots, context.limits)
        self.lease_reads, self.archive = context.lease_reads, context.archive_of(group)
        self._open_state_of = open_state
        self.receiver = SnapshotReceiver(group, context.snapshots, self.archive)
        self.rolling, self.history = RollingSender(self, context), HistorySender(self, context)
        self.is_single_replica = raft.is_only_voter
        """Whether no other replica could repair this one."""
        self.writing: dict[GroupId, LeaderPartition] = {}
        self.reading: dict[GroupId, LeaderPartition] = {}
        self.blocked: dict[GroupId, LeaderPartition] = {}
        self.active: dict[GroupId, LeaderPartition] = {}
        """Partitions with writes for the next entry, with reads for the end of the step, with requests that wait for
        others, and all that had a request since the last heartbeat or are not idle.
        """
        self.closed_timestamps = ClosedTimestamps(context.clock)
        self.proposals, self.joints = Proposals(self, context.clock), JointCommitQueue()
        self.reads, self.changes = ReadConfirmation(self), PartitionChanges(self)
        self._state: PartitionState | SharedState | None = None
        self._open_state()

    # ── state ────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def state(self) -> PartitionState | SharedState | None:
        return self._state

    def state_of(self, partition: GroupId) -> PartitionState | None:
        """Return the state of a partition; None while it is not open, or sealed."""
        state = self._single_state
        return None if state is None or state.seal is not None else state

    @property
    def _single_state(self) -> PartitionState | None:
        assert not isinstance(self._state, SharedState), "a shared group finds the states of its partitions itself"
        return self._state

    def with_open_transactions(self) -> list[GroupId]:
        """Return the partitions that have open transactions and are not sealed."""
        states = {each: self.state_of(each) for each in self._may_have_transactions()}
        return [each for each, state in states.items() if state is not None and state.open]

    def _may_have_transactions(self) -> list[GroupId]:
        return [self.group]

    def offset_of(self, partition: GroupId) -> int:
        """Return the difference between the positions of a partition and the indexes of this log."""
        return 0

    def log_start_of(self, partition: GroupId) -> Index:
        """Return the index after which this log has all writes of a partition."""
        return self.raft.log_start.index

    def log_spans(self) -> dict[GroupId, LogSpan]:
        """Return for each partition where the log has its writes."""
        return {each: LogSpan(self.log_start_of(each), self.offset_of(each)) for each in self._stored_partitions()}

    def history_spans(self) -> dict[GroupId, LogSpan]:
        """Return the same for the partitions whose recent writes follow a snapshot."""
        return self.log_spans()

    def _stored_partitions(self) -> list[GroupId]:
        return [self.group]

    @property
    def is_healthy(self) -> bool:
        """Whether this replica votes, has a leader, and has a state without known damage."""
        return self._state is not None and self.raft.leader is not None and not self.group_metadata.is_recovering

    def data_of(self, partition: GroupId) -> int | None:
        """Return the data id of a partition's rows; None while its state is not open."""
        return None if self._state is None else self.group_metadata.data_id

    def seals(self) -> dict[GroupId, Seal]:
        """Return the sealed partitions."""
        state = self._single_state
        return {} if state is None or state.seal is None else {self.group: state.seal}

    def flushed_seal(self, partition: GroupId) -> Seal | None:
        """Return the seal of a partition if its rows are complete, so that another group can take them over."""
        state = self._single_state
        return state.seal if state is not None and state.is_frozen else None

    def _open_state(self) -> None:
        self._state = self._open_state_of(self.group_metadata.data_id)

    def _drop_state(self) -> None:
        self._state = None

    # ── proposals ─────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def has_collected_writes(self) -> bool:
        """Whether writes wait for their log entry."""
        return bool(self.writing or self.joints.ready)

    @property
    def has_proposed(self) -> bool:
        """Whether log entries of this node's clients wait for their commit."""
        return bool(self.proposals.entries)

    def finish(self, out: StepOutput, *, may_propose: bool) -> bool:
        """At the end of a step: propose its writes (or keep collecting them), and answer or confirm its reads.

        Return whether writes were proposed.
        """
        if not self.raft.is_leader:  # it has no requests either
            if self._alarm is not None:
                self._set_alarm(None)
            return False
        has_writes = may_propose and self.has_collected_writes
        is_due = self.changes.is_outdated or self.closed_timestamps.needs_entry or self._alarm is not None
        if not (has_writes or self.reading or is_due or (self._state is not None and self._state.is_expiring)):
            return False
        proposes = self._propose(out, may_propose=may_propose)
        if self.reading:  # more than one step serves
            self._set_alarm(out.now.monotonic)
        return proposes

    def _propose(self, out: StepOutput, *, may_propose: bool) -> bool:
        """Propose changes, writes, and entries that only advance the time. Return whether writes were proposed.

        A new leader proposes nothing before it has applied an entry of its own term: only then has it seen every stamp
        in its log, and a stamp must never be used twice. It may also have to wait for its clock.
        """
        wait_ms, is_catching_up = 0, self._is_catching_up
        if self._state is not None and not is_catching_up:
            wait_ms = self.closed_timestamps.wait_ms(self.raft.term, self._state.closed_timestamp, out.now.wall)
        proposes = may_propose and not wait_ms and not is_catching_up and self.has_collected_writes
        if self.changes.is_outdated and not wait_ms and not is_catching_up:
            proposes = self.changes.propose(out) and proposes
        if proposes:
            self.proposals.propose_collected(out)
        if self.reading:
            self.reads.start(out)
        if wait_ms:
            self._set_alarm(Millis(out.now.monotonic + wait_ms))
            return False
        if self.closed_timestamps.needs_entry and self.raft.is_leader and not self._is_catching_up:
            self.proposals.propose_entry(out, [])
        if self._state is not None and self._state.is_expiring and self.raft.is_leader and not self._is_catching_up:
            self._set_alarm(self.proposals.propose_time(out, self._state.next_expiry()))
        elif self._alarm is not None:
            self._set_alarm(None)
        return proposes

    @property
    def _is_catching_up(self) -> bool:
        return self._state is None or self._state.applied.term != self.raft.term

    # ── effects of the Raft replica ──────────────────────────────────────────────────────────────────────────────

    def _on_committed(self, out: StepOutput, entries: list[Entry]) -> None:
        for entry in entries:
            state = self._state
            if state is None:
                return  # damaged in the meantime: a snapshot will bring the rest
            if entry.index <= state.applied.index:
                continue
            proposed = self.proposals.pop_committed(out, entry) if self.proposals.entries else None
            batches = [write.batch for write in proposed.writes] if proposed is not None else None
            try:
                answers = state.apply(entry, batches)
            except Corruption as error:
                if proposed is not None:
                    proposed.fail(out, OutcomeUnknown(f"a damaged record was found: {error}"))
                self.on_damage(out, error)
                return
            if proposed is not None:
                self.proposals.answer(out, entry.index, proposed, answers)
            if self.dirty_since is None:
                self.dirty_since = out.now.monotonic
        if self.changes.end:
            self.changes.on_applied(out)
        if self.blocked or self.joints.blocked:
            self.resume_blocked(out.now.monotonic)

    def resume_blocked(self, now: Millis) -> None:
        """Resume requests whose keys may have been released."""
        for partition in list(self.blocked.values()):
            partition.resume_blocked(now)
        self.joints.resume_blocked()

    def _on_reads(self, out: StepOutput, effects: Effects) -> None:
        self.reads.on_rounds_ended(out, effects)

    def on_persisted(self, out: StepOutput, end: LogPosition) -> None:
        self.step_replica(out, Persisted(end))
        if self.proposals.entries:
            self.proposals.on_persisted(out, end)

    # ── messages and time ────────────────────────────────────────────────────────────────────────────────────────

    def receive(self, out: StepOutput, sender: NodeId, message: Message) -> None:
        self.step_replica(out, Received(sender, message))
        if self.proposals.awaiting_all_replicas:
            self.proposals.answer_fully_replicated(out)

    def on_heartbeat(self, out: StepOutput, is_open: Callable[[int], bool]) -> bool:
        """At every heartbeat of a leader: drop locks and waiting requests whose clients have given up.

        Return whether other requests can continue.
        """
        self.proposals.drop_closed(is_open)
        can_continue = self.joints.on_heartbeat(out, is_open)
        for group, partition in list(self.active.items()):
            can_continue |= partition.on_heartbeat(out, is_open)
            if partition.is_idle:
                del self.active[group]
        if can_continue and self.joints.blocked:
            self.resume_blocked(out.now.monotonic)
        return can_continue

    waits_for_time = False
    """Whether `reclaim` has found rows that only a later entry makes outdated."""

    def reclaim(self, out: StepOutput, *, full: bool) -> None:
        super().reclaim(out, full=full)
        if self._state is not None and not self._state.is_flushing:
            may_propose = self.raft.is_leader and self.raft.commit == self.raft.last.index
            wall = out.now.wall if may_propose else None
            self.waits_for_time = self._state.reclaim(out.rows, everything=full, wall=wall)

    def advance_time(self, out: StepOutput) -> None:
        """Propose an entry without writes in the next step."""
        self.waits_for_time, self.closed_timestamps.needs_entry = False, True
        self._set_alarm(out.now.monotonic)

    def flush_piece(self, out: StepOutput, rows: DiskBatch, rows_max: int) -> int:
        try:
            return super().flush_piece(out, rows, rows_max)
        except Corruption as error:
            self.on_damage(out, error)
            return 1

    # ── moves ─────────────────────────────────────────────────────────────────────────────────────────────────────────

    def change_progress(self, out: StepOutput, change: ReplicaChange) -> Progress | None:
        if self.raft.is_leader and not self.rolling.prepare(out, change):
            return Progress(False, "the leader has to flush its state first")
        progress = super().change_progress(out, change)
        if progress is None:
            return None
        waits_for = progress.waits_for and "; ".join([progress.waits_for, *self.rolling.obstacles()])
        return replace(progress, waits_for=waits_for, copied_bytes=self.rolling.copied_bytes(change))

    def on_time(self, out: StepOutput) -> None:
        super().on_time(out)
        for wanted in list(self.rolling.delayed.values()):
            self._read_chunk(out, wanted)

    def _read_part(self, out: StepOutput, wanted: SnapshotChunkRequest) -> Part | None:
        if self.rolling.is_rolling(wanted):
            return self.rolling.read(out.now.monotonic, wanted)
        return self.history.read(wanted) or super()._read_part(out, wanted)

    def _close_snapshot(self, peer: NodeId) -> None:
        super()._close_snapshot(peer)
        self.rolling.close(peer)
        self.history.close(peer)

    # ── damage, loss of leadership ────────────────────────────────────────────────────────────────────────────────────

    def on_damage(self, out: StepOutput, error: Corruption) -> None:
        """Handle a damaged row. Other replicas repair the state with a snapshot; without them, reads of the row
        fail.
        """
        if not error.facts.get("is_missing"):
            out.damaged.append((self.group, str(error)))
        if self.is_single_replica:
            return
        self._drop_state()
        self.step_replica(out, Damaged())

    def _on_contradiction(self, out: StepOutput, lost: list[Entry] | None) -> None:
        """Apply the whole log first: its last entries may have been acknowledged, too, unknown to this replica."""
        end = self.raft.last
        if self._state is not None:
            self._on_committed(out, self.raft.log.between(self._state.applied.index, end.index))
        states = {each: state for each in self._stored_partitions() if (state := self.state_of(each)) is not None}
        if self._state is None:
            branch = LostBranch(self.group, end, dict.fromkeys(self._stored_partitions(), ()), "none")
        elif lost is None:
            branch = LostBranch(self.group, end, {each: all_keys(state) for each, state in states.items()}, "all")
        else:
            branch = LostBranch(self.group, end, written_keys(self.group, lost, states), "written")
        out.lost_branches += (branch,)

    def _on_configuration_changed(self, out: StepOutput) -> None:
        if self.is_single_replica != self.raft.is_only_voter:
            self.is_single_replica = self.raft.is_only_voter
            if self._state is not None:
                self._state.set_alone(self.is_single_replica)
        self.proposals.answer_fully_replicated(out)  # they may have waited for a voter that was removed

    def _on_role_changed(self, out: StepOutput) -> None:
        self.changes.on_role_changed()
        if self.raft.is_leader:
            return
        self.proposals.on_leadership_lost(out)
        for partition in self.active.values():
            partition.on_leadership_lost(out)
        self.joints.on_leadership_lost(out)
        self.closed_timestamps.on_entry_refused()  # entries in progress may never be committed
        for partitions in (self.writing, self.reading, self.blocked, self.active):
            partitions.clear()

    def fail_requests_of(self, out: StepOutput, partition: LeaderPartition, error: KvError) -> None:
        """Answer the requests of a dropped partition that are in log entries or wait for a confirmation."""
        for partitions in (self.writing, self.reading, self.blocked, self.active):
            partitions.pop(partition.group, None)
        self.reads.fail_reads_of(out, partition, error)
        self.proposals.fail_writes_of(out, partition, error)
        self.joints.fail_commits_of(out, partition, error)
