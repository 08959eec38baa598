"""The state machine of a Raft group: a `PartitionState` for each partition, and one time for all.

`SharedGroup` gives it the committed entries, and lets it flush them to disk in slices.

An entry has the writes of some partitions. The others only advance: to its index, to its time, and to its closed
timestamp (`group/closed_timestamps.py`). They do so when they are used next, so that idle partitions cost nothing. Puts
that are scattered over partitions wait in a buffer until then. That is why a partition's state is always fetched
through this class.

Partitions are flushed one after the other. So after a crash some may be *ahead* of the group, and skip the entries that
their rows contain.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from kvstore.clocks.hybrid_clock import COUNTER_BITS, Timestamp, wall_of
from kvstore.core.errors import Corruption
from kvstore.core.ids import Index, Millis, PartitionId, RaftGroupId
from kvstore.data_model.commands import PutBatch
from kvstore.data_model.log_entries import AdoptPartition, Entry, LogPosition, PartitionRun, decode_entry, has_commands
from kvstore.node.leader.rows.expiry import NEVER
from kvstore.node.leader.rows.meta_rows import GroupMeta, load_group_meta
from kvstore.node.leader.state.carried_partitions import CarriedPartitions
from kvstore.node.leader.state.fast_paths import apply_buffered, puts_are_new_after
from kvstore.node.leader.state.group_flush import GroupFlush
from kvstore.node.leader.state.group_reclaimer import GroupReclaimer
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.node.leader.state.shared_entry import SharedEntry
from kvstore.node.storage.answers import BatchAnswers
from kvstore.node.storage.state_store import StateStore
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.replica_metadata import PartitionRow
from kvstore.transactions.messages import LogBatch

SPARSE_PARTITIONS_MIN = 256
SPARSE_ROWS_MAX = 32
"""The flush of a partition takes as long as that of this many rows, before it has written any."""


@dataclass(slots=True)
class LoggedSize:
    """What one keyspace has added to the log."""

    subentries: int = 0
    size_bytes: int = 0


class SharedState:
    """The states of all partitions of a group. `rows` describes them; entries of the log change it."""

    def __init__(
        self,
        group: RaftGroupId,
        engine: Engine,
        storage_id: int,
        rows: dict[PartitionId, PartitionRow],
        store: StateStore,
        *,
        alone: bool,
        sealed_rows: Callable[[AdoptPartition], int],
        feed_start_of: Callable[[PartitionId], int] = lambda _: 0,
        expirations_held_from: Callable[[PartitionId], int | None] = lambda _: None,
    ) -> None:
        """`sealed_rows` returns the storage id of a partition to adopt. Raises Corruption.

        `feed_start_of` returns a timestamp that no write in a partition's feed precedes.
        `expirations_held_from` returns the time from which on a consumer group needs its expirations, if one does.
        """
        self._feed_start_of = feed_start_of
        self._engine = engine
        self.storage_id = storage_id
        flushed = load_group_meta(engine, storage_id)
        self.partitions = partitions = CarriedPartitions(
            group,
            engine,
            rows,
            flushed,
            store,
            alone=alone,
            sealed_rows=sealed_rows,
            expirations_held_from=expirations_held_from,
        )
        self._states = partitions.states
        self._buffer = partitions.buffer
        self.deferred_free = partitions.deferred_free

        self.applied = flushed.applied
        self.timestamp = flushed.timestamp
        self.closed_timestamp = flushed.closed_timestamp
        self.log_time = wall_of(Timestamp(self.timestamp))

        self.logged: defaultdict[int, LoggedSize] = defaultdict(LoggedSize)
        """Subentries and bytes that were applied for each keyspace, since the last call of `pop_logged`."""
        self.damage: Corruption | None = None
        """Why the state of a partition could not be opened. The caller has to handle it at the end of the step."""
        self.dirty_rows = 0
        self.dirty_bytes = 0
        """Number and approximate size of the writes that are in no flush yet."""

        self._redo_until = Index(0)
        self._flush: GroupFlush | None = None
        self._reclaimer = GroupReclaimer(partitions)

        # Most partitions are opened at their first use. Those with unfinished work cannot wait for that.
        for partition in rows:
            try:
                self._redo_until = max(self._redo_until, partitions.open_if_unfinished(partition))
            except Corruption as error:
                self.damage = error

    def pop_damage(self) -> Corruption:
        """Return `damage`, which must be set, and forget it."""
        error = self.damage
        assert error is not None, "the caller has checked that there is damage"
        self.damage = None
        return error

    def pop_logged(self) -> dict[int, LoggedSize]:
        """Return what each keyspace has added to the log since the last call."""
        logged = self.logged
        self.logged = defaultdict(LoggedSize)
        return logged

    # ── partitions ────────────────────────────────────────────────────────────────────────────────────────────────────

    def partition(self, partition: PartitionId) -> PartitionState | None:
        """Return the state of a partition as of the group's applied entry; None if it is not open, or is damaged.

        After a restart it may be ahead of the group.
        """
        state = self._states.get(partition)
        if state is None:
            try:
                state = self.partitions.open(partition, self.applied.index)
            except Corruption as error:
                self.damage = error
            if state is None:
                return None
        elif self._flush is not None or partition in self._buffer.puts:
            self._catch_up(partition)

        # A partition counts entries with an offset, so that its count continues when it moves to another group.
        if state.rows.applied.index < self.applied.index + state.offset:
            state.advance(self.applied, self.timestamp, self.closed_timestamp)
        return state

    def to_change(self, partition: PartitionId) -> PartitionState | None:
        """Like `partition`, but for applying an entry, which must not skip a damaged partition. Raises Corruption."""
        self._buffer.uncheck(partition)  # the entry may invalidate what `can_buffer` has found
        if partition not in self._states:
            self.partitions.open(partition, self.applied.index)
        return self.partition(partition)

    def to_append(self, partition: PartitionId) -> PartitionState | None:
        """Like `to_change`, but neither open the state nor advance it. None if it is not in use."""
        if partition in self._buffer.clients_of:
            self._buffer.uncheck(partition)
        if self._flush is not None or partition in self._buffer.puts:
            self._catch_up(partition)
        return self._states.get(partition)

    def must_catch_up(self, partition: PartitionId) -> bool:
        """Return whether the next use of a partition begins its flush, or gives it buffered puts."""
        return partition in self._buffer.puts or (self._flush is not None and partition in self._flush.waiting)

    def _catch_up(self, partition: PartitionId) -> None:
        """Begin the flush of a partition if it is waiting, and then give it its buffered puts."""
        if self._flush is not None and partition in self._flush.waiting:
            self._flush.begin_partition(partition)
        if partition in self._buffer.puts:
            state = self.partitions.dirty[partition] = self._states[partition]
            apply_buffered(state, self._buffer.puts.pop(partition))

    def set_alone(self, alone: bool) -> None:
        self.partitions.set_alone(alone)

    def is_being_flushed(self, partition: PartitionId) -> bool:
        return self._flush is not None and partition in self._flush.partitions

    def unflushed_rows(self, partition: PartitionId) -> int:
        """Return the number of a partition's writes that are in no flush yet."""
        state = self._states.get(partition)
        flush = self._flush
        is_waiting = flush is not None and partition in flush.waiting
        return self._buffer.count(partition) + (0 if state is None or is_waiting else len(state.rows.dirty))

    @property
    def is_expiring(self) -> bool:
        return bool(self.partitions.expiring.times)

    def next_expiry(self) -> Millis:
        """Return when the next value of any partition may expire, by the log's time; `NEVER` if none does."""
        return self.partitions.expiring.next_after(self.log_time, self._next_expiry_of)

    def _next_expiry_of(self, partition: PartitionId) -> Millis:
        state = self.partition(partition)
        return NEVER if state is None else state.rows.next_expiry()

    @property
    def expired_rows(self) -> int:
        return sum(state.reclaimer.expired_rows for state in self._states.values())

    # ── log entries ──────────────────────────────────────────────────────────────────────────────────────────────

    def apply(self, entry: Entry, batches: Sequence[LogBatch] | None = None) -> list[BatchAnswers | None]:
        """Apply the next committed entry, as `GroupState.apply` says.

        Batches of partitions that are dropped, or ahead, have no answer.
        """
        assert entry.index == self.applied.index + 1, f"entry {entry.index} after {self.applied}"
        answers: list[BatchAnswers | None] = []
        position = LogPosition(entry.term, entry.index)
        if has_commands(entry.payload):
            content = decode_entry(entry.payload)
            application = SharedEntry(self, entry.index)
            for command in content.control_commands:
                application.apply_control_command(position, content, command)
            answers = application.apply_subentries(content.subentries, batches)
            self.timestamp = content.next_timestamp
            self.log_time = Millis(content.next_timestamp >> COUNTER_BITS)
            self.closed_timestamp = max(self.closed_timestamp, content.closed_timestamp)
            for partition, state in application.touched.items():
                state.advance(position, self.timestamp, self.closed_timestamp)
                if state.rows.is_expiring or state.seal or state.open.locks.prepared or state.open.decided:
                    self.partitions.register(partition, state)
        self.applied = position
        return answers

    def can_buffer(self, batch: PutBatch, runs: Sequence[PartitionRun]) -> bool:
        """Return whether the puts are scattered over partitions, and the next entry would write them all.

        Raises Corruption.
        """
        # Puts count as scattered if a run has fewer than two on average.
        if len(runs) < 2 or 2 * len(runs) <= len(batch) or not self.partitions.uses_fast_paths:
            return False
        for partition in self._buffer.unchecked(batch.client, runs):
            state = self.partition(partition)
            sequence_max = None if state is None else puts_are_new_after(state, self.applied.index + 1, batch.client)
            if sequence_max is None:
                return False
            self._buffer.set_checked(partition, batch.client, sequence_max)
        return self._buffer.is_new(batch)

    # ── flushes ──────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def flushed(self) -> LogPosition:
        """The log position up to which the rows of all partitions are complete."""
        return self.partitions.flushed.applied

    @property
    def is_flushing(self) -> bool:
        return self._flush is not None

    @property
    def has_slices(self) -> bool:
        """Whether a flush is in progress whose last slice was not returned yet."""
        return self._flush is not None and not self._flush.is_done

    @property
    def flushing_bytes(self) -> int:
        """Approximate size of the writes of those partitions whose flush is in progress."""
        return 0 if self._flush is None else self._flush.size_bytes

    @property
    def needs_flush(self) -> bool:
        """Whether there is something to flush. Interrupted flushes have to be redone first."""
        return self.applied != self.flushed and not self.is_flushing and self.applied.index >= self._redo_until

    @property
    def flush_end(self) -> LogPosition:
        """The log position up to which the flush in progress makes the rows complete."""
        assert self._flush is not None, "no flush is in progress"
        return self._flush.after.applied

    @property
    def written_partitions(self) -> set[PartitionId]:
        """The partitions with writes that are in no flush yet."""
        return self.partitions.dirty.keys() | self._buffer.puts

    @property
    def is_sparse(self) -> bool:
        """Whether so many partitions have so few writes each that their flush would be mostly overhead."""
        written = len(self.written_partitions)
        return SPARSE_PARTITIONS_MIN <= written > self.dirty_rows // SPARSE_ROWS_MAX

    def begin_flush(self) -> None:
        """Begin a flush of everything applied so far."""
        assert not self.is_flushing, "one flush at a time"
        after = GroupMeta(
            self.applied, self.timestamp, self.closed_timestamp, self.partitions.opened, self.partitions.adopted
        )
        puts = self._buffer.take_all()
        states = self.partitions.dirty | {partition: self._states[partition] for partition in puts}
        self._flush = GroupFlush(
            self.storage_id, self.partitions.flushed, after, states, puts, self.dirty_bytes, self._feed_start_of
        )
        self.partitions.dirty = {}
        self.dirty_rows = 0
        self.dirty_bytes = 0

    def flush_slice(self, batch: DiskBatch, rows_max: int) -> int:
        """Put the next rows of the flush into a batch. Return their number; 0 while they wait for the disk.

        Earlier rows must be on disk (`end_slice`), or in the same batch.
        """
        assert self._flush is not None, "no flush is in progress"
        return self._flush.next_slice(batch, rows_max, self._engine.free_bytes(), self._engine.prefetcher)

    def end_slice(self) -> bool:
        """Handle that a slice is on disk. Return whether it was the last one."""
        assert self._flush is not None, "no flush is in progress"
        self._flush.end_slice()
        if not self._flush.is_done:
            return False
        self.partitions.flushed = self._flush.after
        self._flush = None
        return True

    # ── outdated rows ────────────────────────────────────────────────────────────────────────────────────────────

    def reclaim(self, batch: DiskBatch, *, everything: bool, wall: Millis | None = None) -> bool:
        """As `PartitionState.reclaim`, for the next few partitions."""
        return self._reclaimer.reclaim(batch, self.applied.index, self.partition, everything=everything, wall=wall)
