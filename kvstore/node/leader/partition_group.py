"""A Raft group of partitions in leader mode: proposes their writes, applies committed entries, and confirms reads.

`PartitionGroup` replicates a single partition, as every group at format level 1. `shared_group.py` extends it to many.
Both can hand a partition over (`placement/hand_over.py`): the leader proposes no writes for it after the seal, and a
replica that has applied the seal serves no reads.

Values expire by the log's time (`state_machine.py`), which stands still without writes. So a leader proposes an entry
without commands when a value expires by its clock: one for all within `TIME_ENTRY_INTERVAL_MS`, and at once if a
linearizable read finds such a value. The read waits for that entry. So no client gets a value that has expired by the
leader's clock, and none gets the answer that it has expired before all replicas agree.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import NamedTuple

from msgspec.msgpack import encode

from kvstore.core.commands import EntryPayload, StampRun
from kvstore.core.errors import Corruption, KvError, OutcomeUnknown, Overloaded
from kvstore.core.hybrid_clock import HybridClock, Stamp, wall_of
from kvstore.core.ids import GroupId, Index, Millis, NodeId, Term
from kvstore.core.log_entries import (
    Entry,
    GroupEntry,
    LogPosition,
    PartitionChange,
    Seal,
    SealPartition,
    UnsealPartition,
    encode_entry,
)
from kvstore.core.transaction_messages import (
    Decision,
    DecisionForgotten,
    DecisionQuery,
    PrepareRequest,
    keys_written,
)
from kvstore.node.leader.client_table import Answers
from kvstore.node.leader.closed_timestamps import ClosedTimestamps
from kvstore.node.leader.joint_commit import JointCommit
from kvstore.node.leader.memtable import NEVER
from kvstore.node.leader.partition import LeaderPartition, QueuedWrite
from kvstore.node.leader.raft_group import LogLimits, RaftGroup
from kvstore.node.leader.read_results import AnyRead
from kvstore.node.leader.reads import UNPROVEN_MS
from kvstore.node.leader.shared_state import SharedState
from kvstore.node.leader.state_machine import PartitionState
from kvstore.node.requests import Acks, Failure, Receipt, Written
from kvstore.node.step_output import StepOutput
from kvstore.node.storage.snapshot_transfer import SnapshotStore
from kvstore.placement.hand_over import MetadataView, Stage
from kvstore.replication.raft.effects import Damaged, Effects, Propose, ReadRequested, Received
from kvstore.replication.raft.messages import Message
from kvstore.replication.raft.replica import RaftReplica
from kvstore.storage.engine import Batch
from kvstore.storage.feed_archive import FeedArchive
from kvstore.storage.group_metadata import GroupMetadata

PAYLOAD_BYTES_MAX = 4 << 20
TIME_ENTRY_INTERVAL_MS = 200
PARTLY_APPLIED = "a transaction has locked one of the keys, and others may be written: retry for each partition"
_LEADER, _ALL = Acks.LEADER, Acks.ALL  # members of an enum are slow to look up


def _arrival(write: QueuedWrite) -> int:
    """Order the writes of a client: handles count up, and those of forwarded requests down from 0."""
    return abs(write.handle)


class ProposedEntry:
    """The writes of one log entry that is not applied yet."""

    __slots__ = ("_keys", "answers_early", "first_stamp", "term", "writes")

    def __init__(self, term: Term, writes: list[QueuedWrite], first_stamp: int) -> None:
        self.term, self.writes, self.first_stamp = term, writes, first_stamp
        self.answers_early = _LEADER in [write.acks for write in writes]
        """Whether a write is answered as soon as this disk has it."""
        self._keys: dict[int, frozenset[bytes]] = {}

    def changes(self, partition: LeaderPartition, keys: list[bytes] | None) -> bool:
        """Whether it writes any key of a partition (None), or one of these keys of the partition's keyspace."""
        if keys is None:
            return any(write.concerns(partition) for write in self.writes)
        return not self._keys_of(partition.settings.keyspace).isdisjoint(keys)

    def _keys_of(self, keyspace: int) -> frozenset[bytes]:
        """Return the keys that it writes. They are computed when needed, which is only with transactions."""
        keys = self._keys.get(keyspace)
        if keys is None:
            batches = (write.batch for write in self.writes if write.partition.settings.keyspace == keyspace)
            keys = self._keys[keyspace] = frozenset(key for batch in batches for key in keys_written(batch))
        return keys


class ReadIndexRound(NamedTuple):
    """Reads that wait for a majority to confirm the leader, and when the round began."""

    begun: Millis
    reads: list[tuple[LeaderPartition, int, AnyRead]]


NO_ROUND = ReadIndexRound(Millis(0), [])


class GroupContext(NamedTuple):
    """What all groups of partitions on a node share."""

    snapshots: SnapshotStore
    limits: LogLimits
    clock: HybridClock
    lease_reads: bool
    archive_of: Callable[[GroupId], FeedArchive]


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
        self._clock, self.lease_reads, self.archive = context.clock, context.lease_reads, context.archive_of(group)
        self._open_state_of = open_state
        self.is_single_replica = len(raft.voters) == 1
        """Whether no other replica could repair this one."""
        self.writing: dict[GroupId, LeaderPartition] = {}
        self.reading: dict[GroupId, LeaderPartition] = {}
        self.blocked: dict[GroupId, LeaderPartition] = {}
        self.active: dict[GroupId, LeaderPartition] = {}
        """Partitions with writes for the next entry, with reads for the end of the step, with requests that wait for
        others, and all that had a request since the last heartbeat or are not idle.
        """
        self.closed_timestamps = ClosedTimestamps(context.clock)
        self._metadata = MetadataView()
        self._is_outdated = True
        """Whether the log may lack changes that the metadata requires."""
        self._changes_end = Index(0)
        """The index of this leader's last entry with changes."""
        self._sealing: GroupId | None = None
        """The partition that this entry seals."""
        self._proposed: dict[Index, ProposedEntry] = {}
        self._awaiting_all_replicas: deque[tuple[Index, QueuedWrite, Answers]] = deque()
        self._proposed_time = Millis(0)
        """The log's time after this leader's latest entry."""
        self._read_index_rounds: dict[int, ReadIndexRound] = {}
        self._last_round = 0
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

    def accepts_writes(self, partition: GroupId, state: PartitionState | None) -> bool:
        """Whether this leader, which has applied its log, may propose writes for a partition with this `state_of`."""
        if partition == self._sealing and self._has_unapplied_changes:
            return False
        return state is not None

    def offset_of(self, partition: GroupId) -> int:
        """Return the difference between the positions of a partition and the indexes of this log."""
        return 0

    def log_start_of(self, partition: GroupId) -> Index:
        """Return the index after which this log has all writes of a partition."""
        return self.raft.log_start.index

    @property
    def is_healthy(self) -> bool:
        """Whether this replica votes, has a leader, and has a state without known damage."""
        return self._state is not None and self.raft.leader is not None and not self.group_metadata.voter_status

    def data_of(self, partition: GroupId) -> int | None:
        """Return the data id of a partition's rows; None while its state is not open."""
        return None if self._state is None else self.group_metadata.data

    def _open_state(self) -> None:
        self._state = self._open_state_of(self.group_metadata.data)

    def _drop_state(self) -> None:
        self._state = None

    # ── proposals ─────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def has_collected_writes(self) -> bool:
        """Whether writes wait for their log entry."""
        return bool(self.writing)

    @property
    def has_proposed(self) -> bool:
        """Whether log entries of this node's clients wait for their commit."""
        return bool(self._proposed)

    def is_writing(self, partition: LeaderPartition, keys: list[bytes] | None, until: int) -> bool:
        """Whether a write to one of the keys (None: to any) is in progress, at a stamp up to `until`."""
        for proposed in self._proposed.values():
            if proposed.first_stamp > until:
                return False
            if proposed.changes(partition, keys):
                return True
        return False

    def finish(self, out: StepOutput, *, may_propose: bool) -> bool:
        """At the end of a step: propose its writes (or keep collecting them), and answer or confirm its reads.

        Return whether writes were proposed.

        A new leader proposes nothing before it has applied an entry of its own term: only then has it seen every stamp
        in its log, and a stamp must never be used twice. It may also have to wait for its clock.
        """
        if not self.raft.is_leader:  # it has no requests either
            if self._alarm is not None:
                self._set_alarm(None)
            return False
        wait_ms, is_catching_up = 0, self._is_catching_up
        if self._state is not None and not is_catching_up:
            wait_ms = self.closed_timestamps.wait_ms(self.raft.term, self._state.closed_timestamp, out.now.wall)
        proposes = may_propose and not wait_ms and not is_catching_up and self.has_collected_writes
        if self._is_outdated and not wait_ms and not is_catching_up:
            proposes = self._propose_changes(out) and proposes
        if proposes:
            self._propose(out)
        if self.reading:
            self._start_reads(out)
        if wait_ms:
            self._set_alarm(Millis(out.now.monotonic + wait_ms))
            return False
        if self.closed_timestamps.needs_entry and self.raft.is_leader and not self._is_catching_up:
            self._propose_entry(out, [])
        if self._state is not None and self._state.is_expiring:
            self._propose_time(out, self._state)
        elif self._alarm is not None:
            self._set_alarm(None)
        return proposes

    def _propose_time(self, out: StepOutput, state: PartitionState | SharedState) -> None:
        """Propose an entry without writes if a value expires now; otherwise set an alarm for the next one."""
        if not self.raft.is_leader or self._is_catching_up:
            self._set_alarm(None)
            return
        wall, due = out.now.wall, state.next_expiry()
        if due == NEVER or due <= self._proposed_time or self.writing:  # an entry with that time is on its way
            self._set_alarm(None)
            return
        if not any(partition.has_blocked_reads for partition in self.blocked.values()):
            due = max(due, Millis(self._proposed_time + TIME_ENTRY_INTERVAL_MS))
        if due <= wall:
            self._propose_entry(out, [])
            due = Millis(wall + TIME_ENTRY_INTERVAL_MS)
        self._set_alarm(Millis(out.now.monotonic + due - wall))

    @property
    def _is_catching_up(self) -> bool:
        return self._state is None or self._state.applied.term != self.raft.term

    def _propose(self, out: StepOutput) -> None:
        partitions, self.writing = self.writing, {}
        writes = [write for partition in partitions.values() for write in partition.take_writes(out)]
        if len(partitions) > 1 and any(write.runs for write in writes):
            writes.sort(key=_arrival)  # writes of one key may have waited in the queues of different partitions
        while writes:
            size = taken = 0
            while taken < len(writes) and (not taken or size + len(writes[taken].data) <= PAYLOAD_BYTES_MAX):
                size += len(writes[taken].data)
                taken += 1
            self._propose_entry(out, writes[:taken])
            writes = writes[taken:]

    def _propose_entry(
        self, out: StepOutput, writes: list[QueuedWrite], changes: Sequence[PartitionChange] = ()
    ) -> bool:
        """Propose an entry. Return whether it is in the log; if not, its writes are answered."""
        count = sum([write.stamps for write in writes])
        if self._state is not None:
            self._clock.observe(Stamp(self._state.stamp))
            self.closed_timestamps.begin_term(self.raft.term, self._state.closed_timestamp)
        first = self._clock.reserve(out.now.wall, max(1, count))
        payload = self._encode_entry(first, writes, self.closed_timestamps.next_to_close(out.now.wall), changes)
        effects = self.step_replica(out, Propose((payload,)))
        if effects.accepted is not None:
            term, index = effects.accepted
            self._proposed[index] = ProposedEntry(term, writes, first)
            self._proposed_time = wall_of(first)
            return True
        self.closed_timestamps.on_entry_refused()
        if effects.overloaded:
            error = Overloaded("the partition's log is full of uncommitted writes", retry_after_ms=50)
            self._fail(out, writes, error)
        else:
            self._refuse(out, writes)
        return False

    def _encode_entry(
        self,
        first_stamp: Stamp,
        writes: list[QueuedWrite],
        closed_timestamp: int,
        changes: Sequence[PartitionChange],
    ) -> bytes:
        if changes:
            return encode_entry(GroupEntry(first_stamp, first_stamp, closed_timestamp, [], list(changes)))
        return encode(EntryPayload(first_stamp, [write.data for write in writes], closed_timestamp))

    # ── changes that the metadata requires ───────────────────────────────────────────────────────────────────────

    def follow(self, metadata: MetadataView) -> None:
        """Handle new metadata."""
        self._metadata, self._is_outdated = metadata, True

    @property
    def _has_unapplied_changes(self) -> bool:
        return self._state is None or self._state.applied.index < self._changes_end

    def _propose_changes(self, out: StepOutput) -> bool:
        """Propose the changes that the log lacks. Return whether it has them, so that writes may follow.

        The state shows what is missing, so the previous entry with changes has to be applied first.
        """
        if self._has_unapplied_changes:
            return False
        self._is_outdated = False
        changes = self._missing_changes(out)
        if not changes:
            return True
        if not self._propose_entry(out, [], changes):
            self._is_outdated = True
            return False
        self._changes_end = self.raft.last.index
        self._sealing = next((change.partition for change in changes if isinstance(change, SealPartition)), None)
        if self._sealing in self.active:
            self.active[self._sealing].on_leadership_lost(out)
        return True

    def _missing_changes(self, out: StepOutput) -> list[PartitionChange]:
        """Return the changes that unseal the partitions of cancelled hand-overs, and seal that of the present one."""
        seals, hand_over = self.seals(), self._metadata.hand_over
        cancelled = [
            each for each, seal in seals.items() if self._metadata.is_over(seal.hand_over) and self._owns(each)
        ]
        changes: list[PartitionChange] = [UnsealPartition(each, seals[each].hand_over) for each in cancelled]
        if hand_over is not None and hand_over.source == self.group and hand_over.stage == Stage.SEALING:
            partition = hand_over.partition
            if partition in cancelled or self.state_of(partition) is not None:
                changes.append(SealPartition(partition, hand_over.number))
        return changes

    def _owns(self, partition: GroupId) -> bool:
        """Whether the metadata assigns a partition to this group."""
        return True  # otherwise the node would have closed this replica

    def seals(self) -> dict[GroupId, Seal]:
        """Return the sealed partitions."""
        state = self._single_state
        return {} if state is None or state.seal is None else {self.group: state.seal}

    def flushed_seal(self, partition: GroupId) -> Seal | None:
        """Return the seal of a partition if its rows are complete, so that another group can take them over."""
        state = self._single_state
        return state.seal if state is not None and state.is_frozen else None

    # ── committed entries ────────────────────────────────────────────────────────────────────────────────────────

    def _on_committed(self, out: StepOutput, entries: list[Entry]) -> None:
        for entry in entries:
            state = self._state
            if state is None:
                return  # damaged in the meantime: a snapshot will bring the rest
            if entry.index <= state.applied.index:
                continue
            proposed = self._proposed.pop(entry.index, None)
            if proposed is not None and proposed.term != entry.term:
                # The entry of another leader has this index, so this leader's entry can never be committed.
                self._refuse(out, proposed.writes)
                proposed = None
            batches = [write.batch for write in proposed.writes] if proposed is not None else None
            try:
                answers = state.apply(entry, batches)
            except Corruption as error:
                if proposed is not None:
                    self._fail(out, proposed.writes, OutcomeUnknown(f"a damaged record was found: {error}"))
                self.on_damage(out, error)
                return
            if proposed is not None:
                self._answer_writes(out, entry.index, proposed, answers)
            if self.dirty_since is None:
                self.dirty_since = out.now.monotonic
        if self._changes_end and not self._has_unapplied_changes:
            self._changes_end = Index(0)
            self.announce_commit(out)  # a hand-over waits for every replica
        self.resume_blocked()

    def resume_blocked(self) -> None:
        """Resume requests whose keys may have been released."""
        for partition in list(self.blocked.values()):
            partition.resume_blocked()

    def _answer_writes(
        self, out: StepOutput, index: Index, proposed: ProposedEntry, answers: list[Answers | None]
    ) -> None:
        partition: LeaderPartition | None = None
        receipt: Receipt | None = None
        replicas = self.raft.replicas_with(index)
        for write, results in zip(proposed.writes, answers, strict=True):
            if write.joint is not None:
                if not write.joint.on_applied(out, index, results):
                    self.block_joint(write.joint)
                continue
            if results is None and write.runs:
                self._fail(out, [write], OutcomeUnknown(PARTLY_APPLIED))
                continue
            if results is None:
                write.partition.block(write)
                continue
            if isinstance(write.batch, PrepareRequest):
                write.partition.on_validated(out, write.batch, results)
            if write.acks == _ALL and self.raft.stored_on_all < index:
                self._awaiting_all_replicas.append((index, write, results))
            elif write.acks != _LEADER or write.handle:
                if receipt is None or write.partition is not partition:
                    partition, receipt = write.partition, write.partition.receipt(index, replicas)
                out.reply(write.handle, Written(encode(results), receipt))

    def block_joint(self, joint: JointCommit) -> None:
        """Let a transaction over several partitions of this group wait until others release its keys."""
        raise AssertionError("the group has one partition")

    def _answer_fully_replicated(self, out: StepOutput) -> None:
        """Answer the writes that waited for every replica."""
        while self._awaiting_all_replicas and self._awaiting_all_replicas[0][0] <= self.raft.stored_on_all:
            index, write, results = self._awaiting_all_replicas.popleft()
            out.reply(write.handle, Written(encode(results), write.partition.receipt(index)))

    def on_persisted(self, out: StepOutput, end: LogPosition) -> None:
        super().on_persisted(out, end)
        early: list[tuple[Index, ProposedEntry]] = []
        for index, proposed in self._proposed.items():
            if index > end.index or proposed.term != end.term:
                break
            early.append((index, proposed))
        if any(proposed.answers_early for _, proposed in early):
            self._answer_early(out, early)

    def _answer_early(self, out: StepOutput, entries: list[tuple[Index, ProposedEntry]]) -> None:
        """Answer writes with `acks=leader`, since they are on this disk. The receipt counts one replica.

        A write that may be a retry waits until it is applied, because its answer is that of the first attempt. That one
        was applied, or is in an earlier entry: a leader proposes only when it has applied everything that it found in
        its log. A write also waits if the state is damaged, or if it has transactions that an earlier leader prepared.
        """
        seen: dict[tuple[GroupId, int], int] = {}
        """The largest operation number of each client in a partition's entries that are not applied yet."""
        for index, proposed in entries:
            stamp = proposed.first_stamp
            for position, write in enumerate(proposed.writes):
                batch, state = write.batch, write.partition.state
                if isinstance(batch, Decision | DecisionQuery | DecisionForgotten):
                    stamp += len(batch)
                    continue
                is_new = batch.first > seen.get((write.partition.group, batch.client), 0)
                is_new = is_new and state is not None and state.takes_at_once(batch)
                if is_new and write.acks == Acks.LEADER and write.handle:
                    receipt = write.partition.receipt(index)
                    out.reply(write.handle, Written(encode(StampRun(stamp, len(batch))), receipt))
                    proposed.writes[position] = write._replace(handle=0)
                for partition, _ in write.runs or [(write.partition.group, 0)]:
                    seen[partition, batch.client] = max(seen.get((partition, batch.client), 0), batch.last)
                stamp += len(batch)

    # ── reads ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _start_reads(self, out: StepOutput) -> None:
        """Serve the reads of all partitions under the lease, or begin a round that confirms this leader for them."""
        reading, self.reading = self.reading, {}
        reads = [(each, *read) for each in reading.values() for read in each.take_reads()]
        if self.lease_reads and self.raft.has_lease(out.now.monotonic):
            for partition, handle, request in reads:
                partition.serve_latest(out, handle, request, by_lease=True)
            return
        self._last_round += 1
        self._read_index_rounds[self._last_round] = ReadIndexRound(out.now.monotonic, reads)
        self.step_replica(out, ReadRequested(self._last_round))

    def _on_reads(self, out: StepOutput, effects: Effects) -> None:
        for context in effects.reads_failed:
            for partition, handle, _ in self._read_index_rounds.pop(context, NO_ROUND).reads:
                partition.fail(out, [handle], partition.not_leader())
        for context, index in effects.reads_ready:
            begun, reads = self._read_index_rounds.pop(context, NO_ROUND)
            age_ms = min(out.now.monotonic - begun, UNPROVEN_MS)
            for partition, handle, request in reads:
                if self._state is None or self._state.applied.index < index:
                    partition.fail(out, [handle], partition.not_leader())
                else:
                    partition.serve_confirmed(out, handle, request, age_ms)

    # ── messages and time ────────────────────────────────────────────────────────────────────────────────────────

    def receive(self, out: StepOutput, sender: NodeId, message: Message) -> None:
        self.step_replica(out, Received(sender, message))
        if self._awaiting_all_replicas:
            self._answer_fully_replicated(out)

    def on_heartbeat(self, out: StepOutput, is_open: Callable[[int], bool]) -> bool:
        """At every heartbeat of a leader: drop locks and waiting requests whose clients have given up.

        Return whether other requests can continue.
        """
        can_continue = False
        for group, partition in list(self.active.items()):
            can_continue |= partition.on_heartbeat(out, is_open)
            if partition.is_idle:
                del self.active[group]
        return can_continue

    def reclaim(self, out: StepOutput, *, full: bool) -> None:
        super().reclaim(out, full=full)
        if self._state is not None and not self._state.is_flushing:
            self._state.reclaim(out.rows, everything=full)

    def flush_piece(self, out: StepOutput, rows: Batch, rows_max: int) -> int:
        try:
            return super().flush_piece(out, rows, rows_max)
        except Corruption as error:
            self.on_damage(out, error)
            return 1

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

    def _on_role_changed(self, out: StepOutput) -> None:
        self._is_outdated, self._changes_end = True, Index(0)
        if self.raft.is_leader:
            return
        lost = OutcomeUnknown("leadership moved while the write was in progress")
        for proposed in self._proposed.values():
            self._fail(out, proposed.writes, lost)
        self._fail(out, [write for _, write, _ in self._awaiting_all_replicas], lost)
        for partition in self.active.values():
            partition.on_leadership_lost(out)
        self._proposed_time = Millis(0)
        self.closed_timestamps.on_entry_refused()  # entries in progress may never be committed
        for partitions in (self.writing, self.reading, self.blocked, self.active):
            partitions.clear()
        self._proposed.clear()
        self._awaiting_all_replicas.clear()

    def fail_requests_of(self, out: StepOutput, partition: LeaderPartition, error: KvError) -> None:
        """Answer the requests of a dropped partition that are in log entries or wait for a confirmation."""
        for partitions in (self.writing, self.reading, self.blocked, self.active):
            partitions.pop(partition.group, None)
        for confirming in self._read_index_rounds.values():
            partition.fail(out, [handle for each, handle, _ in confirming.reads if each is partition], error)
        unknown = OutcomeUnknown(str(error))
        for proposed in self._proposed.values():
            self._fail(out, [write for write in proposed.writes if write.partition is partition], unknown)
        waiting = [write for _, write, _ in self._awaiting_all_replicas if write.partition is partition]
        self._fail(out, waiting, unknown)

    def _refuse(self, out: StepOutput, writes: list[QueuedWrite]) -> None:
        """Answer writes that are in no log and never will be, because this node does not lead."""
        for write in writes:
            write.partition.fail(out, [write.handle], write.partition.not_leader())

    def _fail(self, out: StepOutput, writes: list[QueuedWrite], error: KvError) -> None:
        """Answer writes that still wait for their answer with an error."""
        failure = Failure.of(error)
        for write in writes:
            if write.handle:
                out.reply(write.handle, failure)
