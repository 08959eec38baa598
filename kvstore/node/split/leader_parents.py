"""The part of a split that is special to leader mode: the seal of a hand-over ends the copy of a parent.

    COPYING  The parents serve clients. When their rows are copied, they flush, and archive their logs for watches.
    FENCED   No two-phase commit with the keyspace begins, and the open ones end. All other calls are served.
    SEALING  The leaders log `SealPartition`. Its flush is mirrored, and so completes the children.

After the switch, each leader logs `DividePartition` (`leader/group/divisions.py`), by which the copies become
partitions of the same group. Only the log ends a sealed copy. If the metadata could, a drop just after the switch would
delete the copies on all replicas while that entry is on its way, and none could apply it.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from msgspec.structs import replace

from kvstore.core.ids import NEVER, Index, Millis, PartitionId
from kvstore.node.leader.group.archiving import archive_next_slice
from kvstore.node.leader.group.divisions import has_open_transactions, undivided_state
from kvstore.node.leader.group.shared_group import SharedGroup
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.node.replicas.registry import Replicas
from kvstore.node.split.copies import delete_copy, has_ended, new_division, position_of
from kvstore.node.split.leader_copy import LeaderCopy
from kvstore.node.split.parent_copy import PREFIX_BYTES
from kvstore.node.step.output import StepOutput
from kvstore.node.step.pending_writes import PendingWrites
from kvstore.node.storage.pacer import SlicePacer
from kvstore.node.upkeep.flush_scheduler import FlushScheduler
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.partitioning.split import ParentReport, Split, SplitStage
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.split_records import Division, SplitPosition, SplitRecord, load_split_records, split_seal_of


@dataclass(slots=True)
class _Round:
    """The flushes and the archive of a copied parent follow its log in rounds, so that little is left for the pause."""

    until: Index
    """The parent's position when the round began."""
    is_first: bool = True


@dataclass(frozen=True, slots=True)
class LeaderParent:
    group: SharedGroup
    state: PartitionState
    copy: LeaderCopy

    @property
    def id(self) -> PartitionId:
        return self.copy.record.parent

    def is_flushed(self, upto: int) -> bool:
        """Return whether the rows on disk reach a position of the parent."""
        assert self.group.state is not None, "it has the state of the parent"
        return self.group.state.flushed.index + self.state.offset >= upto

    def is_archived(self, upto: int) -> bool:
        """Return whether the archive reaches a position, or no reader can have a cursor."""
        return not self.state.retains_feed or self.group.archive.upto(self.id) >= upto


class LeaderParents:
    """Implements `Parents` of `member.py`. It owns the storage ids of the copies until a group divides the parent."""

    def __init__(
        self,
        engine: Engine,
        incarnation: int,
        replicas: Replicas,
        pending_writes: PendingWrites,
        flush_scheduler: FlushScheduler,
    ) -> None:
        """Raises Corruption."""
        self._engine = engine
        self._incarnation = incarnation
        self._replicas = replicas
        self._pending_writes = pending_writes
        self._flush_scheduler = flush_scheduler
        self._rounds: dict[PartitionId, _Round] = {}
        self.copies: dict[PartitionId, LeaderCopy] = {}
        self._by_id_in_keys: dict[bytes, LeaderCopy] = {}
        for record in load_split_records(engine):
            if record.has_leader:
                self._add(record)

    def mirror(self, out: StepOutput) -> None:
        """At the end of a step: repeat its changes of the parents' rows, by flushes and by the reclaimer."""
        if not self.copies:
            return
        self._forget_divided()
        rows = out.pending_rows
        if rows is None:
            return
        for key, row, end in list(rows.operations):
            copy = self._by_id_in_keys.get(key[1:PREFIX_BYTES])
            # A range is deleted only when the whole parent is.
            if copy is not None and end is None and key[:1] in copy.tables:
                copy.copy_row(rows, key, row)

    # ── which copies there are ────────────────────────────────────────────────────────────────────────────────────────

    def _add(self, record: SplitRecord) -> LeaderCopy:
        copy = self.copies[record.parent] = LeaderCopy(self._engine, record, self._pending_writes.unfinished)
        self._by_id_in_keys[copy.id_in_keys] = copy
        return copy

    def _forget(self, parent: PartitionId) -> None:
        self._rounds.pop(parent, None)
        if (copy := self.copies.pop(parent, None)) is not None:
            del self._by_id_in_keys[copy.id_in_keys]

    def _groups(self) -> list[SharedGroup]:
        return [each for each in self._replicas.raft_groups() if isinstance(each, SharedGroup)]

    def _forget_divided(self) -> None:
        for group in self._groups():
            for parent in group.row_writer.pop_divided():
                self._forget(parent)

    def remove_ended(self, rows: DiskBatch) -> None:
        """Remove the copies that no entry of a log can need any more."""
        if not self.copies:
            return
        self._forget_divided()
        groups = self._groups()
        for parent, copy in list(self.copies.items()):
            if self._has_ended(copy.record, groups):
                delete_copy(rows, self._replicas.snapshots.states, copy.record)
                self._forget(parent)

    def _has_ended(self, record: SplitRecord, groups: list[SharedGroup]) -> bool:
        parent = record.parent
        rows = ((group, group.rows.get(parent)) for group in groups)
        group = next((group for group, row in rows if row is not None and row.storage_id == record.storage_id), None)
        if group is None:  # a snapshot has replaced the parent's rows, unless its group is not open yet
            return self._replicas.ring is not None and not self._replicas.closed.ahead
        if group.rows[parent].dropped_at:
            return True

        # The switch has happened, so the log needs the copy for the division.
        if (former := group.changes.divisions.undivided.get(parent)) is not None:
            return len(former.children) != len(record.division.children)  # an older disk has it from another split
        return has_ended(record.position.split, self._replicas.metadata) and not self._may_be_divided(group, parent)

    def _may_be_divided(self, group: SharedGroup, parent: PartitionId) -> bool:
        state = None if group.state is None else group.state.partition(parent)
        return state is None or state.seal is not None

    def follow(self, out: StepOutput, rows: DiskBatch, split: Split, keyspace: Keyspace) -> list[LeaderParent]:
        parents = []
        position = position_of(split)
        states = self._replicas.snapshots.states
        for number, partition in enumerate(keyspace.partitions):
            group = self._replicas.by_id(partition.shared_group)
            if not isinstance(group, SharedGroup) or (state := undivided_state(group, partition.id)) is None:
                continue

            copy = self.copies.get(partition.id)
            if copy is None:
                division = new_division(states, number, len(keyspace.partitions), split.partitions, split.hash_tags)
                copy = self._begin(rows, partition.id, state, position, division)
            if copy.record.position.split == split.number and copy.record.position < position:
                copy.advance(rows, position)
                if split.stage is SplitStage.COPYING:
                    self._rounds.pop(partition.id, None)
            if copy.record.position == position:  # after a restart, it may be ahead of the metadata
                parents.append(LeaderParent(group, state, copy))
        return parents

    def follow_undivided(self, rows: DiskBatch) -> Iterator[LeaderParent]:
        """Yield the parents that this node leads, and cannot divide after their switch because it lacks their copy."""
        states = self._replicas.snapshots.states
        for group in self._groups():
            for parent, former in group.changes.divisions.undivided.items():
                if (state := undivided_state(group, parent)) is None:
                    continue
                if group.changes.divisions.has_copies(former):
                    self._wake_leader(group)
                    continue

                copy = self.copies.get(parent)
                if copy is None:
                    before = former.ancestor
                    hash_tags = former.keyspace.settings.hash_tags
                    number = parent - before.first_partition
                    division = new_division(states, number, before.partitions, former.result.partitions, hash_tags)
                    position = SplitPosition(before.split, before.attempt, SplitStage.SEALING)
                    copy = self._begin(rows, parent, state, position, division)
                yield LeaderParent(group, state, copy)

    def _begin(
        self, rows: DiskBatch, parent: PartitionId, state: PartitionState, position: SplitPosition, division: Division
    ) -> LeaderCopy:
        copy = self._add(SplitRecord(parent, state.storage_id, self._incarnation, position, division, has_leader=True))
        copy.store(rows, copy.record)
        return copy

    # ── the stages ────────────────────────────────────────────────────────────────────────────────────────────────────

    def pass_on_feeds(
        self, out: StepOutput, rows: DiskBatch, split: Split, parents: list[LeaderParent], pacer: SlicePacer
    ) -> Millis:
        """Archive the next slice of a log, when all rows are copied. The children will continue that archive."""
        if split.is_pausing or not all(parent.copy.is_backfilled for parent in parents):
            return NEVER

        now = out.now.monotonic
        for parent in parents:
            present = self._rounds.setdefault(parent.id, _Round(parent.state.applied.index))
            if parent.is_archived(present.until):
                continue
            if now < pacer.pause_until:
                return pacer.pause_until
            pacer.begin_slice(now)
            archive_next_slice(out.batch, parent.group, parent.id, present.until)
            return Millis(now + 1)

        # The next round waits for a heartbeat.
        for parent in parents:
            if parent.is_flushed(self._rounds[parent.id].until):
                self._rounds[parent.id] = _Round(parent.state.applied.index, is_first=False)
        return NEVER

    def flush_and_seal(self, out: StepOutput, rows: DiskBatch, split: Split, parents: list[LeaderParent]) -> Millis:
        if split.stage is SplitStage.SEALING:
            return self.seal(out, rows, parents)
        if all(parent.copy.is_backfilled for parent in parents):
            for parent in parents:
                self._flush_scheduler.flush_now(parent.group, is_urgent=split.is_pausing)
        return NEVER

    def seal(self, out: StepOutput, rows: DiskBatch, parents: list[LeaderParent]) -> Millis:
        """Flush and archive the sealed parents, and then record that their copies are complete."""
        is_archiving = False
        for parent in parents:
            group = parent.group
            seal = parent.state.seal
            if seal is None and not has_open_transactions(parent.state):
                self._wake_leader(group)  # it seals a parent when its transactions have ended
            if seal is None or not parent.copy.is_backfilled or parent.copy.record.seal == split_seal_of(seal):
                continue

            is_archived = parent.is_archived(seal.position) or archive_next_slice(
                out.batch, group, parent.id, seal.position
            )
            is_archiving |= not is_archived
            if group.flushed_seal(parent.id) != seal:
                self._flush_scheduler.flush_now(group, is_urgent=True)
            elif is_archived:
                parent.copy.store(rows, replace(parent.copy.record, seal=split_seal_of(seal)))
        return Millis(out.now.monotonic + 1) if is_archiving else NEVER

    def _wake_leader(self, group: SharedGroup) -> None:
        if group.changes.examine_again():
            self._replicas.touch(group.id)

    def report_of(self, parent: LeaderParent, stage: SplitStage) -> ParentReport:
        copy = parent.copy
        seal = copy.record.seal
        if stage is SplitStage.COPYING:
            is_done = parent.id in self._rounds and not self._rounds[parent.id].is_first
        elif stage is SplitStage.FENCED:
            is_done = copy.is_backfilled and not has_open_transactions(parent.state)
        else:
            # If a transaction has slipped through the fence, the attempt runs out of time.
            is_done = self._has_present_seal(parent) and not has_open_transactions(parent.state)
        digest = seal.digest if seal is not None else b""
        return ParentReport(parent.id, is_done, copy.record.rows_copied, copy.rows_total, digest)

    def _has_present_seal(self, parent: LeaderParent) -> bool:
        seal = parent.state.seal
        is_present = seal is not None and seal.hand_over == self._replicas.metadata.split_seal
        return seal is not None and is_present and parent.copy.record.seal == split_seal_of(seal)
