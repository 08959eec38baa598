"""The partitions that a Raft group carries, on one replica: their rows, and the states of those that are in use.

Entries of the log open, adopt and drop partitions. A state is opened at its first use, so that idle partitions cost
nothing. Only those with values that expire, open transactions or a seal are opened at the start.
"""

from collections.abc import Callable
from heapq import heappop, heappush

from kvstore.core.errors import Corruption
from kvstore.core.ids import GroupId, Index, Millis
from kvstore.core.log_entries import AdoptPartition, LogPosition, OpenPartitions, Seal
from kvstore.node.leader.rows.flush import GroupMeta, load_meta
from kvstore.node.leader.rows.memtable import NEVER, PutBuffer
from kvstore.node.leader.rows.mvcc_store import History
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.node.snapshots.store import SnapshotStore
from kvstore.node.storage.amortized import DeferredFree
from kvstore.storage.engine import Engine
from kvstore.storage.group_metadata import NO_DATA, PartitionRow, has_retained_feed, load_seal
from kvstore.storage.keys import EXPIRY, TRANSACTION, table_range


def rows_missing(partition: GroupId) -> Corruption:
    """Return the error for a partition that cannot be adopted. A snapshot repairs that, as it does damage."""
    return Corruption(f"partition {partition} was handed over, and this node lacks its rows", is_missing=True)


class ExpiryQueue:
    """The partitions with values that expire, in the order of a time before which none of theirs does."""

    def __init__(self) -> None:
        self.times: dict[GroupId, Millis] = {}
        self._heap: list[tuple[Millis, GroupId]] = []
        """Also has times that were replaced."""

    def add(self, partition: GroupId, time: Millis) -> None:
        """Record that a value of a partition may expire at this time."""
        if time < self.times.get(partition, NEVER):
            self.times[partition] = time
            heappush(self._heap, (time, partition))
            if len(self._heap) > 2 * len(self.times):
                self._heap = sorted((time, partition) for partition, time in self.times.items())

    def pop_due(self, now: Millis) -> list[GroupId]:
        """Remove and return the partitions whose time has come."""
        due = []
        while self._heap and self._heap[0][0] <= now:
            time, partition = heappop(self._heap)
            if self.times.get(partition) == time:
                del self.times[partition]
                due.append(partition)
        return due

    def next_after(self, now: Millis, next_of: Callable[[GroupId], Millis]) -> Millis:
        """Return the first time after `now`, or NEVER. `next_of` returns that of a partition.

        Once the first time has passed, the following ones are checked, too, until one still holds: their values may
        have been overwritten, and each would cause a log entry.
        """
        is_checking = False
        while self._heap:
            time, partition = self._heap[0]
            if self.times.get(partition) != time:
                heappop(self._heap)
                continue
            is_checking |= time <= now
            if not is_checking or (actual := next_of(partition)) == time:
                return time
            del self.times[partition]
            self.add(partition, actual)
        return NEVER


class CarriedPartitions:
    """`rows` describes the partitions. `flushed` is the group's row on disk, which the owner keeps up to date."""

    def __init__(
        self,
        group: GroupId,
        engine: Engine,
        rows: dict[GroupId, PartitionRow],
        flushed: GroupMeta,
        snapshots: SnapshotStore,
        *,
        alone: bool,
        sealed_rows: Callable[[AdoptPartition], int],
    ) -> None:
        """`sealed_rows` returns the data id of a partition to adopt. Raises Corruption."""
        self._group, self._engine, self.rows, self.flushed = group, engine, rows, flushed
        self._snapshots, self._is_single_replica, self._sealed_rows = snapshots, alone, sealed_rows
        self.opened, self.adopted = flushed.opened, flushed.adopted
        self.changed_rows: dict[GroupId, PartitionRow] = {}
        """Rows of partitions that were opened, adopted or dropped, and that the caller has to store."""
        self.adoptions: list[tuple[AdoptPartition, PartitionState]] = []
        """Partitions whose rows the caller has to take from their former group, in the same batch."""
        self.states: dict[GroupId, PartitionState] = {}
        """The states that are in use. They may lack the latest entries."""
        self.dirty: dict[GroupId, PartitionState] = {}
        """Those with writes that are in no flush yet."""
        self.retained: set[GroupId] = set()
        """The partitions whose state `retains_feed`, also if it is not in use."""
        self.expiring = ExpiryQueue()
        self._sealed: dict[GroupId, PartitionState] = {}
        self._with_transactions: dict[GroupId, PartitionState] = {}
        self._dropped = {partition: row.dropped_at for partition, row in rows.items() if row.dropped_at}
        self.buffer, self.deferred_free = PutBuffer(), DeferredFree()

    # ── states ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def is_here(self, partition: GroupId, applied: Index) -> bool:
        """Return whether the group has the partition's rows after this entry."""
        row = self.rows.get(partition)
        return row is not None and row.data_id != NO_DATA and not 0 < row.dropped_at <= applied

    def has_rows(self, partition: GroupId, table: bytes) -> bool:
        return any(True for _ in self._engine.scan(*table_range(table, self.rows[partition].data_id)))

    def open(self, partition: GroupId, applied: Index) -> PartitionState | None:
        """Open the state of a partition that is not in use; None unless it `is_here`. Raises Corruption."""
        if not self.is_here(partition, applied):
            return None
        state = self.states[partition] = self._load(self.rows[partition])
        return state

    def open_if_unfinished(self, partition: GroupId) -> Index:
        """At the start: open a state that has work without requests. Raises Corruption.

        Return the last entry of its interrupted flush; 0 if there is none.
        """
        row, applied = self.rows[partition], self.flushed.applied.index
        if not self.is_here(partition, applied):
            return Index(0)
        if has_retained_feed(self._engine, row.data_id):
            self.retained.add(partition)
        redo_until = load_meta(self._engine, row.data_id).redo_until
        if (
            self.has_rows(partition, EXPIRY)
            or self.has_rows(partition, TRANSACTION)
            or load_seal(self._engine, row.data_id)
        ):
            state = self.states[partition] = self._load(row)
            if not state.has_applied(applied):
                state.advance(*self.flushed[:3])
            self.register(partition, state)
        return Index(redo_until and redo_until - row.offset)

    def _load(self, row: PartitionRow) -> PartitionState:
        settings = row.settings
        state = PartitionState(
            self._engine,
            row.data_id,
            History(settings.history_versions, settings.history_seconds),
            alone=self._is_single_replica,
            value_bytes_max=settings.value_bytes_max,
            offset=row.offset,
            is_shared=True,
        )
        state.deferred_free = self.deferred_free
        state.advance_flushed(*self.flushed[:3])
        return state

    def set_alone(self, alone: bool) -> None:
        """Handle that the group has lost its other replicas, or got some."""
        self._is_single_replica = alone
        for state in self.states.values():
            state.set_alone(alone)

    def register(self, partition: GroupId, state: PartitionState) -> None:
        """Remember a state that has values that expire, open transactions or a seal."""
        if state.seal is not None:
            self._sealed[partition] = state
        if state.is_expiring:
            self.expiring.add(partition, state.next_expiry())
        if state.open:
            self._with_transactions[partition] = state

    def retain_feed(self, partition: GroupId) -> None:
        """The state must be in use, and the caller has to store it."""
        self.states[partition].retains_feed = True
        self.retained.add(partition)

    def close(self, partition: GroupId) -> None:
        self.retained.discard(partition)
        self.buffer.uncheck(partition)
        self.buffer.puts.pop(partition, None)
        for states in (self.states, self.dirty, self.expiring.times, self._with_transactions, self._sealed):
            states.pop(partition, None)

    def with_open_transactions(self) -> list[GroupId]:
        """Return the partitions that have open transactions."""
        self._with_transactions = {each: state for each, state in self._with_transactions.items() if state.open}
        return list(self._with_transactions)

    # ── entries that open and drop partitions ─────────────────────────────────────────────────────────────────────────

    def add(self, change: OpenPartitions) -> None:
        for partition in map(GroupId, range(max(change.first, self.opened + 1), change.first + change.count)):
            if partition not in self.rows:
                row = PartitionRow(self._group, self._snapshots.states.new_data_id(), change.settings)
                self.rows[partition] = self.changed_rows[partition] = row
        self.opened = max(self.opened, change.first + change.count - 1)

    def drop(self, index: Index, partition: GroupId) -> None:
        row = self.rows.get(partition)
        if row is not None and row.adopted_at > index:
            return  # after a restart: the partition has come back since
        if row is not None and not row.dropped_at:
            self.rows[partition] = self.changed_rows[partition] = row.as_dropped(index)
            self._dropped[partition] = index
        self.close(partition)

    def pop_removable(self) -> dict[GroupId, PartitionRow]:
        """Remove and return the dropped partitions that no restart needs any more."""
        done = [partition for partition, index in self._dropped.items() if index <= self.flushed.applied.index]
        for partition in done:
            del self._dropped[partition]
        return {partition: self.rows.pop(partition) for partition in done}

    # ── hand-overs ────────────────────────────────────────────────────────────────────────────────────────────────────

    def seals(self) -> dict[GroupId, Seal]:
        """Return the sealed partitions."""
        return {partition: state.seal for partition, state in self._sealed.items() if state.seal is not None}

    def flushed_seal(self, partition: GroupId) -> Seal | None:
        """Return the seal of a partition if no restart applies an entry before it again."""
        state = self._sealed.get(partition)
        if state is None or state.seal is None or not state.is_frozen:
            return None
        return state.seal if self.flushed.applied.index + state.offset >= state.seal.position else None

    def give_away(self, partition: GroupId) -> PartitionRow:
        """Handle that another group has taken the rows of a partition. Return its row, which the caller stores."""
        self.close(partition)
        row = self.rows[partition] = self.rows[partition].with_data(NO_DATA)
        return row

    def adopt(self, change: AdoptPartition, position: LogPosition, stamp: int, closed_timestamp: int) -> None:
        """Take over the sealed rows of a partition. Raises Corruption if this node does not have them."""
        partition, seal = change.partition, change.seal
        row = self.rows.get(partition)
        if row is None:
            offset = seal.position + 1 - position.index
            data = self._sealed_rows(change)
            row = PartitionRow(self._group, data, change.settings, 0, position.index, offset, seal.hand_over)
            state = self._load(row)
            state.adopt(position, stamp, closed_timestamp)
            self.states[partition] = state
            self.rows[partition] = self.changed_rows[partition] = row
            if state.retains_feed or change.source == partition:  # a group of its own has not recorded its readers
                self.retain_feed(partition)
            self.adoptions.append((change, state))
            self.register(partition, state)
        elif row.adopted_at < position.index:
            raise rows_missing(partition)  # this replica is so far behind that it has the partition of an earlier time
        self.opened, self.adopted = max(self.opened, partition), seal.hand_over
