"""A Raft group that carries many partitions, also of different keyspaces. One log entry has the writes of all of them.

The metadata assigns partitions to the group. The leader compares that with its log, and proposes entries that open or
adopt the missing partitions and drop the others; a new leader continues. Writes to a new partition follow in the log.
The leader's metadata may be older than its log, so it drops only what its metadata knows to have left.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence

from kvstore.core.errors import Corruption, KvError, TransactionConflict
from kvstore.core.hybrid_clock import Stamp
from kvstore.core.ids import GroupId, Index, KeyspaceId, Millis
from kvstore.core.log_entries import (
    AdoptPartition,
    DropPartitions,
    Entry,
    GroupEntry,
    LogPosition,
    OpenPartitions,
    PartitionChange,
    PartitionSettings,
    Seal,
    Share,
    encode_entry,
)
from kvstore.core.transaction_messages import PrepareRequest
from kvstore.node.leader.joint_commit import JointCommit
from kvstore.node.leader.log_retention import LOG_SHARES_MAX, LogUsage, next_piece, writes_by_partition
from kvstore.node.leader.partition import LeaderPartition, QueuedWrite
from kvstore.node.leader.partition_group import PAYLOAD_BYTES_MAX, GroupContext, PartitionGroup
from kvstore.node.leader.sealed_rows import SealedRows
from kvstore.node.leader.shared_state import SharedState
from kvstore.node.leader.state_machine import PartitionState
from kvstore.node.leader.transactions import KEY_IS_LOCKED
from kvstore.node.step_output import StepOutput
from kvstore.node.storage.snapshot_transfer import PARTITION_KEY_BYTES
from kvstore.placement.hand_over import MetadataView, Stage, partition_settings
from kvstore.placement.keyspaces import Keyspace
from kvstore.replication.raft.replica import RaftReplica
from kvstore.storage.engine import Batch, Engine
from kvstore.storage.group_metadata import GroupMetadata
from kvstore.storage.keys import PARTITION
from kvstore.storage.partition_rows import NO_DATA, PartitionRow, decode_row, delete_partition, put_partition
from kvstore.txn.locks import TransactionId

CUT_INTERVAL_MS = 10
"""Pause between two steps that archive entries, while no other events arrive."""


class SharedGroup(PartitionGroup):
    """One replica of such a group."""

    carries_partitions = True

    def __init__(
        self,
        group: GroupId,
        raft: RaftReplica,
        group_metadata: GroupMetadata,
        context: GroupContext,
        *,
        engine: Engine,
        rows: dict[GroupId, PartitionRow],
        sealed_rows: SealedRows,
    ) -> None:
        """`rows` are those of the group's partitions on disk."""
        self._rows, self._sealed_rows = rows, sealed_rows
        self.size = 0
        """The number of partitions that the metadata assigns to the group."""
        self._unsettled: set[GroupId] | None = None
        """At a leader: the partitions in which the log may differ from the metadata. None: any of them."""
        self._received: dict[GroupId, PartitionRow] = {}
        """The partitions of the snapshot that is being received."""
        self._opening: set[GroupId] = set()
        """The partitions that this leader's last entry with changes opens."""
        self._joints: list[JointCommit] = []
        self._blocked_joints: list[JointCommit] = []
        """Transactions over several partitions: for the next entry, and those that wait for others."""
        self._adopt_at: Millis | None = None
        """When the clock of this leader has passed the closed timestamp of the partition that it has to adopt."""
        self._cut_wanted = Index(0)
        """Where the log is cut as soon as the archive has the entries."""

        def open_state(data: int) -> SharedState:
            alone = len(raft.voters) == 1
            state = SharedState(group, engine, data, rows, context.snapshots, alone=alone, sealed_rows=sealed_rows.find)
            self._usage = LogUsage(context.limits, state.applied.index)
            return state

        super().__init__(group, raft, group_metadata, context, open_state)

    # ── partitions ───────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def shared_state(self) -> SharedState | None:
        return self._state if isinstance(self._state, SharedState) else None

    @property
    def waits_for_first_partition(self) -> bool:
        """Whether the metadata assigns partitions to the group, and its log has not opened any yet."""
        return bool(self.size) and not self._rows and self._metadata.hand_over is None

    def state_of(self, partition: GroupId) -> PartitionState | None:
        state = self._state.partition(partition) if isinstance(self._state, SharedState) else None
        return None if state is None or state.seal is not None else state

    def _may_have_transactions(self) -> list[GroupId]:
        return [] if self.shared_state is None else self.shared_state.with_open_transactions()

    def seals(self) -> dict[GroupId, Seal]:
        return {} if self.shared_state is None else self.shared_state.seals()

    def flushed_seal(self, partition: GroupId) -> Seal | None:
        return None if self.shared_state is None else self.shared_state.flushed_seal(partition)

    def has_row(self, partition: GroupId) -> bool:
        return partition in self._rows

    def accepts_writes(self, partition: GroupId, state: PartitionState | None) -> bool:
        """A new partition accepts writes as soon as the entry that opens it is proposed, an adopted one when its entry
        is applied: the leader has to check them against its state.
        """
        if partition in self._rows:
            return super().accepts_writes(partition, state)
        return partition in self._opening and self._has_unapplied_changes

    def offset_of(self, partition: GroupId) -> int:
        row = self._rows.get(partition)
        return 0 if row is None else row.offset

    def log_start_of(self, partition: GroupId) -> Index:
        return Index(max(self.raft.log_start.index, self._rows[partition].adopted_at - 1))

    def _owns(self, partition: GroupId) -> bool:
        return self._metadata.keyspaces.carrier_of(partition) == self.group

    def data_of(self, partition: GroupId) -> int | None:
        row = self._rows.get(partition)
        return None if row is None or self._state is None else row.data or None

    def follow(self, metadata: MetadataView) -> None:
        if self._unsettled is not None:
            changes = metadata.keyspaces.changes_since(self._metadata.keyspaces)
            self._unsettled.update(self._carried(version for change in changes for version in change if version))
        super().follow(metadata)

    def _carried(self, keyspaces: Iterable[Keyspace]) -> set[GroupId]:
        return {each.group for keyspace in keyspaces for each in keyspace.partitions if each.carrier == self.group}

    def _missing_changes(self, out: StepOutput) -> list[PartitionChange]:
        """Return the changes that give the log the partitions of the metadata."""
        state, hand_over = self.shared_state, self._metadata.hand_over
        assert state is not None, "the leader has applied its log"
        if self._unsettled is None:
            self._unsettled = self._carried(self._metadata.keyspaces) ^ self._rows.keys()
        unsettled = self._unsettled = {each for each in self._unsettled if self._owns(each) != (each in self._rows)}
        arriving = hand_over.partition if hand_over is not None and hand_over.target == self.group else None
        self._opening = {each for each in unsettled if self._owns(each) and each > state.opened and each != arriving}
        new = _ranges(sorted(self._opening), self._settings_of)
        gone = sorted(each for each in unsettled if each in self._rows and self._has_left(each, self._rows[each]))
        return [
            *(OpenPartitions(first, count, self._settings_of(GroupId(first))) for first, count in new),
            *(DropPartitions(first, count) for first, count in _ranges(gone)),
            *super()._missing_changes(out),
            *self._missing_adoption(out, state),
        ]

    def _settings_of(self, partition: GroupId) -> PartitionSettings:
        place = self._metadata.keyspaces.place_of(partition)
        assert place is not None, "the metadata assigns the partition to this group"
        return partition_settings(place.keyspace)

    def _has_left(self, partition: GroupId, row: PartitionRow) -> bool:
        """Whether a partition that the log has is known to be dropped, or to be safe in another group."""
        metadata, hand_over = self._metadata, self._metadata.hand_over
        if self._owns(partition) or row.dropped_at or partition >= metadata.next_group:
            return False
        is_leaving = hand_over is not None and (hand_over.partition, hand_over.source) == (partition, self.group)
        return not is_leaving and metadata.is_over(row.hand_over)

    def _missing_adoption(self, out: StepOutput, state: SharedState) -> list[AdoptPartition]:
        """Return the adoption that is due. Its stamp must be beyond all that the source has used or closed."""
        hand_over = self._metadata.hand_over
        if hand_over is None or hand_over.target != self.group or hand_over.stage != Stage.ADOPTING:
            return []
        seal = hand_over.seal
        if seal is None or state.adopted >= hand_over.number:
            return []
        if wait_ms := self.closed_timestamps.ms_until(seal.closed_timestamp, out.now.wall):
            self._adopt_at = Millis(out.now.monotonic + wait_ms)
            return []
        self._clock.observe(Stamp(max(seal.stamp, seal.closed_timestamp)))
        return [AdoptPartition(hand_over.partition, hand_over.source, hand_over.settings, seal)]

    def finish(self, out: StepOutput, *, may_propose: bool) -> bool:
        state = self.shared_state
        if state is not None and state.damage is not None:
            error, state.damage = state.damage, None
            self.on_damage(out, error)
        if self._adopt_at is not None and self._adopt_at <= out.now.monotonic:
            self._adopt_at, self._is_outdated = None, True
        if self._cut_wanted:
            self._cut_log(out, self._cut_wanted)
        proposes = super().finish(out, may_propose=may_propose)
        soon = Millis(out.now.monotonic + CUT_INTERVAL_MS) if self._cut_wanted else self._adopt_at
        if soon is not None and (self._alarm is None or soon < self._alarm):
            self._set_alarm(soon)
        return proposes

    def _on_role_changed(self, out: StepOutput) -> None:
        super()._on_role_changed(out)
        self._unsettled = None
        if not self.raft.is_leader:
            self._refuse(out, [joint.writes[0] for joint in (*self._joints, *self._blocked_joints)])
            self._joints, self._blocked_joints = [], []

    # ── log entries ──────────────────────────────────────────────────────────────────────────────────────────────

    def _encode_entry(
        self,
        first_stamp: Stamp,
        writes: list[QueuedWrite],
        closed_timestamp: int,
        changes: Sequence[PartitionChange],
    ) -> bytes:
        shares: list[Share] = []
        stamp: int = first_stamp
        joints = 0
        for write in writes:
            if write.joint is not None:
                joints += bool(write.handle)
                shares.append(Share(write.partition.group, stamp, [write.data], joints))
            elif write.runs:
                shares.append(Share(write.partition.group, stamp, [write.data], 0, write.runs))
            elif shares and shares[-1].partition == write.partition.group and not shares[-1].runs:
                shares[-1].batches.append(write.data)
            else:
                shares.append(Share(write.partition.group, stamp, [write.data]))
            stamp += write.stamps
        return encode_entry(GroupEntry(first_stamp, stamp, closed_timestamp, shares, list(changes)))

    # ── transactions over several of its partitions ──────────────────────────────────────────────────────────────

    def commit_together(
        self, out: StepOutput, handle: int, shares: list[tuple[LeaderPartition, PrepareRequest, bytes]]
    ) -> None:
        """Queue a transaction for the next log entry. Its shares are checked and encoded.

        As with two-phase commit, it is refused if a running transaction has locked a key that it writes: that one may
        need a lock of this one in another partition. A refused transaction loses its locks.

        Raises ClockTooFarAhead, OperationExpired or TransactionConflict.
        """
        try:
            for partition, share, _ in shares:
                if partition.admission.is_locked_by_others(share):
                    raise TransactionConflict(KEY_IS_LOCKED)
                partition.admit_transaction(out, share)
        except KvError:
            for partition, share, _ in shares:
                partition.release(out, TransactionId(share.client, share.sequence))
            raise
        joint = JointCommit(handle, shares)
        (self._blocked_joints if joint.must_wait() else self._joints).append(joint)

    @property
    def has_collected_writes(self) -> bool:
        return bool(self.writing or self._joints)

    def _propose(self, out: StepOutput) -> None:
        """Propose the collected writes, and then the transactions, with as many in each entry as fit."""
        super()._propose(out)
        collected, self._joints = self._joints, []
        joints = []
        for joint in collected:
            if all(self.accepts_writes(write.partition.group, write.partition.state) for write in joint.writes):
                joints.append(joint)
            else:
                self._refuse(out, joint.writes[:1])
        while joints:
            size = taken = 0
            while taken < len(joints) and (not taken or size + joints[taken].size_bytes <= PAYLOAD_BYTES_MAX):
                size += joints[taken].size_bytes
                taken += 1
            self._propose_entry(out, [write for joint in joints[:taken] for write in joint.writes])
            joints = joints[taken:]

    def block_joint(self, joint: JointCommit) -> None:
        self._blocked_joints.append(joint)

    def resume_blocked(self) -> None:
        super().resume_blocked()
        held, self._blocked_joints = self._blocked_joints, []
        for joint in held:
            (self._blocked_joints if joint.must_wait() else self._joints).append(joint)

    def on_heartbeat(self, out: StepOutput, is_open: Callable[[int], bool]) -> bool:
        self._blocked_joints = [joint for joint in self._blocked_joints if is_open(joint.handle)]
        can_continue = super().on_heartbeat(out, is_open)
        if can_continue and self._blocked_joints:
            self.resume_blocked()
        return can_continue

    def fail_requests_of(self, out: StepOutput, partition: LeaderPartition, error: KvError) -> None:
        super().fail_requests_of(out, partition, error)
        for joint in [*self._joints, *self._blocked_joints]:
            if _concerns(joint, partition):
                partition.fail(out, [joint.handle], error)
        self._joints = [joint for joint in self._joints if not _concerns(joint, partition)]
        self._blocked_joints = [joint for joint in self._blocked_joints if not _concerns(joint, partition)]

    # ── rows of partitions ───────────────────────────────────────────────────────────────────────────────────────

    def _on_committed(self, out: StepOutput, entries: list[Entry]) -> None:
        state = self.shared_state  # damage in a later entry drops it, but the earlier ones count
        super()._on_committed(out, entries)
        if state is None or not state.changed_rows:
            return
        for adoption, adopted in state.adoptions:
            self._sealed_rows.take(out, adoption)
            adopted.put_adopted(out.batch)
            self.archive.take_over(out.batch, adoption.partition, adoption.source, adoption.seal.position)
        for partition, row in state.changed_rows.items():
            put_partition(out.batch, partition, row)
            if not row.dropped_at and not row.adopted_at:
                self.archive.add(out.batch, partition, 0, 0)
        if self._unsettled is not None:
            self._unsettled.update(state.changed_rows)
        state.adoptions, state.changed_rows = [], {}
        out.effects.ring_changed = True  # clients learn that the partitions have a leader

    def on_slice_done(self, out: StepOutput) -> None:
        super().on_slice_done(out)
        for partition, row in (self.shared_state.pop_removable() if self.shared_state is not None else {}).items():
            self._remove(out.batch, partition, row)
            self.archive.drop_cached(partition)

    def _remove(self, batch: Batch, partition: GroupId, row: PartitionRow) -> None:
        """Delete a partition's row, data and archive."""
        delete_partition(batch, partition, row)
        self.archive.discard(batch, partition)
        if row.data != NO_DATA:
            self._snapshots.schedule_deletion(batch, row.data)

    def on_damaged_read(self, out: StepOutput, error: Corruption) -> None:
        """Keep the last state of the group, because all its other partitions depend on it. Reads of the row fail."""
        if self.raft.has_only_sound_state:
            out.damaged.append((self.group, str(error)))
        else:
            self.on_damage(out, error)

    # ── compaction ───────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def _log_bytes_max(self) -> int:
        """The log is kept for change feeds and followers, so more partitions need more of it."""
        return self._limits.bytes_max * max(1, min(len(self._rows), LOG_SHARES_MAX))

    def _needed_after(self) -> Index | None:
        """A snapshot of all partitions takes long, and is of no use if the log is cut beyond it meanwhile."""
        marks = [mark.index for mark in self._snapshots.marks(self.group)]
        start = self.raft.log_start.index
        matches = [each.match for each in self.raft.followers() if not each.down and each.match >= start]
        return min(marks + matches, default=None)

    def _cut_log(self, out: StepOutput, cut: Index, *, whole: bool = False) -> None:
        """Cut the log, as far as one step can archive the writes of quiet keyspaces. A full disk gets no archives."""
        state, start = self.shared_state, self.raft.log_start.index
        cut, self._cut_wanted = min(max(cut, self._cut_wanted), self.raft.commit, self.raft.persisted), Index(0)
        if state is None or cut <= start:
            return
        if state.logged:
            self._usage.add(state.applied.index, state.logged)
            state.logged.clear()
        if whole:
            unarchived = [each for each, row in self._rows.items() if row.data != NO_DATA]
        else:
            busy, has_quiet = self._usage.before_cut(start, cut, lambda keyspace: len(self._stored_of(keyspace)))
            unarchived = [each for keyspace in sorted(busy) for each in self._stored_of(keyspace)]
            if has_quiet:
                entries = next_piece(self.raft.log.between(start, cut))
                if entries[-1].index < cut:
                    cut, self._cut_wanted = entries[-1].index, cut
                self._archive_quiet(out.batch, entries, busy)
        for partition in unarchived:
            self.archive.discard(out.batch, partition, unless_upto=None if whole else cut + self.offset_of(partition))
        super()._cut_log(out, cut)

    def _stored_of(self, keyspace: int) -> list[GroupId]:
        """Return the partitions of a keyspace whose rows this group has."""
        known = self._metadata.keyspaces.by_id(KeyspaceId(keyspace))
        numbers = self._rows if known is None else [each.group for each in known.partitions]
        rows = ((each, self._rows.get(each)) for each in numbers)
        return [each for each, row in rows if row and row.data != NO_DATA and row.settings.keyspace == keyspace]

    def _archive_quiet(self, batch: Batch, entries: list[Entry], busy: set[int]) -> None:
        def position_of(partition: GroupId, index: Index) -> int | None:
            row = self._rows.get(partition)
            if row is None or row.data == NO_DATA or row.settings.keyspace in busy or index < row.adopted_at:
                return None
            return index + row.offset

        for partition, writes in writes_by_partition(self.group, entries, position_of).items():
            after = self.log_start_of(partition) + self.offset_of(partition)
            self.archive.add(batch, partition, after, writes[-1].position, writes)

    # ── snapshots ────────────────────────────────────────────────────────────────────────────────────────────────

    def _discard_received(self, batch: Batch) -> None:
        for row in self._received.values():
            if row.data != NO_DATA:
                self._snapshots.schedule_deletion(batch, row.data)
        self._received = {}
        super()._discard_received(batch)

    def _store_rows(self, batch: Batch, rows: list[tuple[bytes, bytes]]) -> None:
        own = [row for row in rows if row[0][:1] != PARTITION]
        super()._store_rows(batch, own)
        for key, value in rows[len(own) :]:
            partition, name = GroupId(int.from_bytes(key[1:PARTITION_KEY_BYTES], "big")), key[PARTITION_KEY_BYTES:]
            if name:
                self._snapshots.store(batch, self._received[partition].data, [(name, value)])
                continue
            earlier, row = self._received.get(partition), decode_row(partition, value)
            if earlier is not None and earlier.data != NO_DATA:  # the sender has begun this partition again
                self._snapshots.schedule_deletion(batch, earlier.data)
            self._received[partition] = row.with_data(row.data and self._snapshots.reserve(batch))

    def _install(self, out: StepOutput, mark: LogPosition) -> None:
        for partition, row in self._rows.items():
            self._remove(out.batch, partition, row)
        for partition, row in self._received.items():
            put_partition(out.batch, partition, row)
            if row.data != NO_DATA:
                self._snapshots.keep(out.batch, row.data)
                start = max(mark.index, row.adopted_at - 1) + row.offset
                self.archive.add(out.batch, partition, start, start)
        self._cut_wanted = Index(0)
        self._rows.clear()
        self._rows.update(self._received)
        self._received = {}
        super()._install(out, mark)


def _concerns(joint: JointCommit, partition: LeaderPartition) -> bool:
    return any(write.partition is partition for write in joint.writes)


def _ranges(numbers: Iterable[GroupId], kind: Callable[[GroupId], object] = bool) -> Iterator[tuple[int, int]]:
    """Yield the first number and the length of each run of consecutive numbers of the same kind.

    >>> list(_ranges([1, 2, 3, 7, 8]))
    [(1, 3), (7, 2)]
    """
    first = count = 0
    for number in numbers:
        if count and number == first + count and kind(number) == kind(GroupId(first)):
            count += 1
            continue
        if count:
            yield first, count
        first, count = number, 1
    if count:
        yield first, count
