"""State machine of a Raft group that carries many partitions: a `PartitionState` for each, and one time for all.

An entry has the batches of some partitions. The others only advance: to its index, to its time, and to its closed
timestamp. They do so when they are used next, so that idle partitions cost nothing; their states are opened at first
use. Puts that are scattered over partitions wait in a buffer until then (`memtable.PutBuffer`).

After a crash, partitions may be ahead of the group (`flush.py`).
"""

from collections import defaultdict, deque
from collections.abc import Callable, Sequence

from kvstore.core.commands import PutBatch
from kvstore.core.errors import Corruption
from kvstore.core.hybrid_clock import Stamp, wall_of
from kvstore.core.ids import GroupId, Index, Millis
from kvstore.core.log_entries import (
    AdoptPartition,
    DropPartitions,
    Entry,
    GroupEntry,
    LogPosition,
    OpenPartitions,
    PartitionChange,
    Run,
    Seal,
    SealPartition,
    UnsealPartition,
    decode_entry,
)
from kvstore.core.transaction_messages import LogBatch
from kvstore.node.leader.client_table import Answers
from kvstore.node.leader.flush import GroupFlush, GroupMeta, load_group_meta, load_meta
from kvstore.node.leader.memtable import NEVER, PutBuffer, size_of
from kvstore.node.leader.mvcc_store import History
from kvstore.node.leader.shared_entry import SharedEntry
from kvstore.node.leader.state_machine import PartitionState
from kvstore.node.storage.amortized import DeferredFree
from kvstore.node.storage.snapshot_transfer import SnapshotStore
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.group_metadata import NO_DATA, PartitionRow, load_seal
from kvstore.storage.keys import EXPIRY, HISTORY, TRANSACTION, table_range

RECLAIMED_AT_ONCE = 8
"""Partitions whose outdated rows one call of `reclaim` removes."""
SPARSE_PARTITIONS_MIN = 256
SPARSE_ROWS_MAX = 32
"""The flush of a partition takes as long as that of this many rows, before it has written any."""


def rows_missing(partition: GroupId) -> Corruption:
    """Return the error for a partition that cannot be adopted. A snapshot repairs that, as it does damage."""
    return Corruption(f"partition {partition} was handed over, and this node lacks its rows", is_missing=True)


class SharedState:
    """The states of all partitions of a group. `rows` describes them; entries of the log change it."""

    def __init__(
        self,
        group: GroupId,
        engine: Engine,
        data: int,
        rows: dict[GroupId, PartitionRow],
        snapshots: SnapshotStore,
        *,
        alone: bool,
        sealed_rows: Callable[[AdoptPartition], int],
    ) -> None:
        """`sealed_rows` returns the data id of a partition to adopt. Raises Corruption."""
        self._sealed_rows = sealed_rows
        self._group, self._engine, self.data, self.rows, self._snapshots = group, engine, data, rows, snapshots
        self._is_single_replica = alone
        self._flushed = load_group_meta(engine, data)
        self.applied, self.stamp, self.closed_timestamp, self.opened, self.adopted = self._flushed
        self.log_time = wall_of(Stamp(self.stamp))
        self.changed_rows: dict[GroupId, PartitionRow] = {}
        """Rows of partitions that were opened, adopted or dropped, and that the caller has to store."""
        self.adoptions: list[tuple[AdoptPartition, PartitionState]] = []
        """Partitions whose rows the caller has to take from their former group, in the same batch."""
        self.logged: defaultdict[int, list[int]] = defaultdict(lambda: [0, 0])
        """Shares and bytes that were applied for each keyspace, since the caller last cleared this."""
        self.damage: Corruption | None = None
        """Why the state of a partition could not be opened. The caller has to handle it at the end of the step."""
        self._sealed: dict[GroupId, PartitionState] = {}
        self.deferred_free = DeferredFree()
        self.dirty_rows = self.dirty_bytes = 0
        """Number and approximate size of the writes that are in no flush yet."""
        self._buffer = PutBuffer()
        self._states: dict[GroupId, PartitionState] = {}
        self._dirty: dict[GroupId, PartitionState] = {}
        self._expiring: dict[GroupId, PartitionState] = {}
        self._next_expiry = Millis(0)
        self._with_transactions: dict[GroupId, PartitionState] = {}
        self._redo_until = Index(0)
        self._flush: GroupFlush | None = None
        self._dropped = {partition: row.dropped_at for partition, row in rows.items() if row.dropped_at}
        self._to_reclaim: deque[GroupId] = deque()
        self._open_unfinished()

    def _open_unfinished(self) -> None:
        """Find interrupted flushes, and open the states that have values that expire, transactions or a seal."""
        for partition, row in self.rows.items():
            try:
                if self._is_here(row):
                    self._open_if_unfinished(partition, row)
            except Corruption as error:
                self.damage = error

    def _open_if_unfinished(self, partition: GroupId, row: PartitionRow) -> None:
        data = row.data
        redo_until = load_meta(self._engine, data).redo_until
        if redo_until:
            self._redo_until = max(self._redo_until, Index(redo_until - row.offset))
        if self._has_rows(EXPIRY, data) or self._has_rows(TRANSACTION, data) or load_seal(self._engine, data):
            state = self._partition(partition)
            assert state is not None, "its row was just read"
            self._register(partition, state)

    def _is_here(self, row: PartitionRow) -> bool:
        """Whether the group has the partition's rows."""
        return row.data != NO_DATA and not 0 < row.dropped_at <= self.applied.index

    def _has_rows(self, table: bytes, data: int) -> bool:
        return any(True for _ in self._engine.scan(*table_range(table, data)))

    # ── partitions ───────────────────────────────────────────────────────────────────────────────────────────────

    def partition(self, partition: GroupId) -> PartitionState | None:
        """Return the state of a partition as of the group's applied entry; None if it is not open, or is damaged.

        After a restart it may be ahead of the group.
        """
        try:
            return self._partition(partition)
        except Corruption as error:
            self.damage = error
            return None

    def _partition(self, partition: GroupId) -> PartitionState | None:
        """Return the same for an entry, which must not skip a damaged partition. Raises Corruption."""
        state = self._states.get(partition)
        if state is None:
            row = self.rows.get(partition)
            if row is None or not self._is_here(row):
                return None
            state = self._states[partition] = self._open(row)
        elif self._flush is not None or partition in self._buffer.puts:
            self._catch_up(partition)
        if state.applied.index < self.applied.index + state.offset:
            state.advance(self.applied, self.stamp, self.closed_timestamp)
        return state

    def _catch_up(self, partition: GroupId) -> None:
        """Begin the flush of a partition if it is waiting, and then give it its buffered puts."""
        if self._flush is not None and partition in self._flush.waiting:
            self._flush.begin_partition(partition)
        if partition in self._buffer.puts:
            state = self._dirty[partition] = self._states[partition]
            state.apply_buffered(self._buffer.puts.pop(partition))

    def to_change(self, partition: GroupId) -> PartitionState | None:
        """Return the state of a partition, to apply something to it. Raises Corruption."""
        self._buffer.uncheck(partition)
        return self._partition(partition)

    def to_append(self, partition: GroupId) -> PartitionState | None:
        """Return the same if it is in use, without advancing it."""
        self._buffer.uncheck(partition)
        if self._flush is not None or partition in self._buffer.puts:
            self._catch_up(partition)
        return self._states.get(partition)

    def unflushed_rows(self, partition: GroupId) -> int:
        """Return the number of a partition's writes that are in no flush yet."""
        state, flush = self._states.get(partition), self._flush
        is_waiting = flush is not None and partition in flush.waiting
        return self._buffer.count(partition) + (0 if state is None or is_waiting else state.dirty_rows)

    def opened_state(self, partition: GroupId) -> PartitionState | None:
        """Return the state of a partition if it is in use. It may lack the latest entries."""
        return self._states.get(partition)

    def _open(self, row: PartitionRow) -> PartitionState:
        settings = row.settings
        state = PartitionState(
            self._engine,
            row.data,
            History(settings.history_versions, settings.history_seconds),
            alone=self._is_single_replica,
            value_bytes_max=settings.value_bytes_max,
            offset=row.offset,
            is_shared=True,
        )
        state.deferred_free = self.deferred_free
        state.advance_flushed(*self._flushed[:3])
        return state

    def _register(self, partition: GroupId, state: PartitionState) -> None:
        """Remember a state that has values that expire, open transactions or a seal."""
        if state.seal is not None:
            self._sealed[partition] = state
        if state.is_expiring:
            self._expiring[partition] = state
            self._next_expiry = min(self._next_expiry, state.next_expiry())
        if state.open:
            self._with_transactions[partition] = state

    def _close(self, partition: GroupId) -> None:
        self._buffer.uncheck(partition)
        self._buffer.puts.pop(partition, None)
        for states in (self._states, self._dirty, self._expiring, self._with_transactions, self._sealed):
            states.pop(partition, None)

    def seals(self) -> dict[GroupId, Seal]:
        """Return the sealed partitions."""
        return {partition: state.seal for partition, state in self._sealed.items() if state.seal is not None}

    def flushed_seal(self, partition: GroupId) -> Seal | None:
        """Return the seal of a partition if no restart applies an entry before it again."""
        state = self._sealed.get(partition)
        if state is None or state.seal is None or not state.is_frozen:
            return None
        return state.seal if self.flushed.index + state.offset >= state.seal.position else None

    def give_away(self, partition: GroupId) -> PartitionRow:
        """Handle that another group has taken the rows of a partition. Return its row, which the caller stores."""
        self._close(partition)
        row = self.rows[partition] = self.rows[partition].with_data(NO_DATA)
        return row

    def with_open_transactions(self) -> list[GroupId]:
        """Return the partitions that have open transactions."""
        self._with_transactions = {each: state for each, state in self._with_transactions.items() if state.open}
        return list(self._with_transactions)

    @property
    def is_expiring(self) -> bool:
        return bool(self._expiring)

    def next_expiry(self) -> Millis:
        """Return when the next value of any partition may expire, by the log's time; `memtable.NEVER` if none does."""
        if self._next_expiry <= self.log_time:
            states = (self.partition(partition) for partition in list(self._expiring))
            self._next_expiry = min((state.next_expiry() for state in states if state is not None), default=NEVER)
        return self._next_expiry

    @property
    def expired_rows(self) -> int:
        return sum(state.expired_rows for state in self._states.values())

    # ── log entries ──────────────────────────────────────────────────────────────────────────────────────────────

    def apply(self, entry: Entry, batches: Sequence[LogBatch] | None = None) -> list[Answers | None]:
        """Apply the next committed entry, as `PartitionState.apply` does. Batches of partitions that are dropped, or
        ahead, have no answer.
        """
        assert entry.index == self.applied.index + 1, f"entry {entry.index} after {self.applied}"
        answers: list[Answers | None] = []
        position = LogPosition(entry.term, entry.index)
        if entry.payload:
            content = decode_entry(entry.payload)
            application = SharedEntry(self, entry.index)
            touched = application.touched
            for change in content.changes:
                self._apply_change(position, content, change, touched)
            answers = application.apply_shares(content.shares, batches)
            self.stamp, self.log_time = content.next_stamp, wall_of(Stamp(content.next_stamp))
            self.closed_timestamp = max(self.closed_timestamp, content.closed_timestamp)
            for partition, state in touched.items():
                state.advance(position, self.stamp, self.closed_timestamp)
                if state.is_expiring or state.seal or state.open.locks.prepared or state.open.decided:
                    self._register(partition, state)
        self.applied = position
        return answers

    def can_buffer(self, batch: PutBatch, runs: Sequence[Run]) -> bool:
        """Whether the puts are scattered over partitions, and the next entry would write them all.

        Raises Corruption.
        """
        if len(runs) < 2 or 2 * len(runs) <= len(batch):
            return False
        for partition in self._buffer.unchecked(batch.client, runs):
            state = self.partition(partition)
            sequence_max = None if state is None else state.puts_are_new_after(self.applied.index + 1, batch.client)
            if sequence_max is None:
                return False
            self._buffer.set_checked(partition, batch.client, sequence_max)
        return self._buffer.is_new(batch)

    def buffer(self, index: Index, stamp: int, batch: PutBatch, runs: Sequence[Run]) -> None:
        """Apply a batch for which `can_buffer` holds."""
        self._buffer.add(index, stamp, batch, runs)
        self.dirty_rows += len(batch)
        self.dirty_bytes += size_of(batch.keys, batch.values)

    def add_dirty(self, partition: GroupId, state: PartitionState, rows: int, size_bytes: int) -> None:
        """Count writes that a partition has applied."""
        self._dirty[partition] = state
        self.dirty_rows += rows
        self.dirty_bytes += size_bytes

    def _apply_change(
        self, position: LogPosition, entry: GroupEntry, change: PartitionChange, touched: dict[GroupId, PartitionState]
    ) -> None:
        match change:
            case OpenPartitions():
                self._open_partitions(change)
            case DropPartitions():
                for partition in map(GroupId, range(change.first, change.first + change.count)):
                    self._drop(position.index, partition)
            case SealPartition() | UnsealPartition():
                state = self.to_change(change.partition)
                if state is None or (state.has_applied(position.index) and change.partition not in touched):
                    return
                if state.apply_seal(position.index, entry.first_stamp, change):
                    touched[change.partition] = self._dirty[change.partition] = state
            case AdoptPartition() if change.seal.hand_over > self.adopted:
                self._adopt(position, entry, change)

    def _open_partitions(self, change: OpenPartitions) -> None:
        for partition in map(GroupId, range(max(change.first, self.opened + 1), change.first + change.count)):
            if partition not in self.rows:
                row = PartitionRow(self._group, self._snapshots.new_data_id(), change.settings)
                self.rows[partition] = self.changed_rows[partition] = row
        self.opened = max(self.opened, change.first + change.count - 1)

    def _drop(self, index: Index, partition: GroupId) -> None:
        row = self.rows.get(partition)
        if row is not None and row.adopted_at > index:
            return  # after a restart: the partition has come back since
        if row is not None and not row.dropped_at:
            self.rows[partition] = self.changed_rows[partition] = row.as_dropped(index)
            self._dropped[partition] = index
        self._close(partition)

    def _adopt(self, position: LogPosition, entry: GroupEntry, change: AdoptPartition) -> None:
        """Take over the sealed rows of a partition. Raises Corruption if this node does not have them."""
        partition, seal = change.partition, change.seal
        row = self.rows.get(partition)
        if row is None:
            offset = seal.position + 1 - position.index
            data = self._sealed_rows(change)
            row = PartitionRow(self._group, data, change.settings, 0, position.index, offset, seal.hand_over)
            state = self._open(row)
            state.adopt(position, entry.next_stamp, max(self.closed_timestamp, entry.closed_timestamp))
            self._states[partition] = state
            self.rows[partition] = self.changed_rows[partition] = row
            self.adoptions.append((change, state))
            self._register(partition, state)
        elif row.adopted_at < position.index:
            raise rows_missing(partition)  # this replica is so far behind that it has the partition of an earlier time
        self.opened, self.adopted = max(self.opened, partition), seal.hand_over

    def pop_removable(self) -> dict[GroupId, PartitionRow]:
        """Remove and return the dropped partitions that no restart needs any more."""
        done = [partition for partition, index in self._dropped.items() if index <= self.flushed.index]
        for partition in done:
            del self._dropped[partition]
        return {partition: self.rows.pop(partition) for partition in done}

    # ── flushes ──────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def flushed(self) -> LogPosition:
        """The log position up to which the rows of all partitions are complete."""
        return self._flushed.applied

    @property
    def flushed_adopted(self) -> int:
        """The last hand-over to this group that no restart applies again."""
        return self._flushed.adopted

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
    def is_sparse(self) -> bool:
        """Whether so many partitions have so few writes each that their flush would be mostly overhead."""
        return SPARSE_PARTITIONS_MIN <= len(self._dirty.keys() | self._buffer.puts) > self.dirty_rows // SPARSE_ROWS_MAX

    def begin_flush(self) -> None:
        """Begin a flush of everything applied so far."""
        assert not self.is_flushing, "one flush at a time"
        after = GroupMeta(self.applied, self.stamp, self.closed_timestamp, self.opened, self.adopted)
        puts = self._buffer.take_all()
        states = self._dirty | {partition: self._states[partition] for partition in puts}
        self._flush = GroupFlush(self.data, self._flushed, after, states, puts, self.dirty_bytes)
        self._dirty, self.dirty_rows, self.dirty_bytes = {}, 0, 0

    def flush_slice(self, batch: DiskBatch, rows_max: int) -> int:
        """Put the next rows of the flush into a batch. Return their number, at least 1.

        Earlier rows must be on disk (`end_slice`), or in the same batch.
        """
        assert self._flush is not None, "no flush is in progress"
        return self._flush.next_slice(batch, rows_max, self._engine.free_bytes())

    def end_slice(self) -> bool:
        """Handle that a slice is on disk. Return whether it was the last one."""
        assert self._flush is not None, "no flush is in progress"
        self._flush.end_slice()
        if not self._flush.is_done:
            return False
        self._flushed, self._flush = self._flush.after, None
        return True

    # ── outdated rows ────────────────────────────────────────────────────────────────────────────────────────────

    def reclaim(self, batch: DiskBatch, *, everything: bool) -> None:
        """Remove outdated rows of the next few partitions, or of all (`everything`: with all history)."""
        if everything or not self._to_reclaim:
            self._to_reclaim = deque(self.rows)
        for _ in range(len(self._to_reclaim) if everything else min(RECLAIMED_AT_ONCE, len(self._to_reclaim))):
            partition = self._to_reclaim.popleft()
            if partition not in self.rows or not self._is_here(self.rows[partition]):
                continue
            if partition not in self._states and not self._has_rows(HISTORY, self.rows[partition].data):
                continue
            state = self.partition(partition)
            if state is not None:
                state.advance_flushed(*self._flushed[:3])
                state.reclaim(batch, everything=everything)
