"""State machine of a Raft group that carries many partitions: a `PartitionState` for each, and one time for all.

An entry has the batches of some partitions. The others only advance: to its index, to its time, and to its closed
timestamp. They do so when they are used next, so that idle partitions cost nothing. Puts that are scattered over
partitions wait in a buffer until then (`memtable.PutBuffer`). `carried_partitions.py` keeps the set of partitions.

After a crash, partitions may be ahead of the group (`flush.py`).
"""

from collections import defaultdict, deque
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from itertools import groupby, islice
from operator import attrgetter

from kvstore.core.commands import PutBatch, StampRun, WriteBatch
from kvstore.core.errors import Corruption
from kvstore.core.hybrid_clock import COUNTER_BITS, Stamp, wall_of
from kvstore.core.ids import GroupId, Index, Millis
from kvstore.core.log_entries import (
    AdoptPartition,
    AlterPartition,
    DropPartitions,
    Entry,
    GroupEntry,
    LogPosition,
    OpenPartitions,
    PartitionChange,
    RetainFeeds,
    Run,
    SealPartition,
    Share,
    UnsealPartition,
    decode_entry,
    has_commands,
)
from kvstore.core.transaction_messages import PLAIN_BATCHES, LogBatch, PrepareRequest, decode_logged
from kvstore.node.leader.rows.flush import GroupFlush, GroupMeta, load_group_meta
from kvstore.node.leader.rows.memtable import NEVER, size_of
from kvstore.node.leader.rows.mvcc_store import COLLECTED_BYTES_MIN, COLLECTED_ROWS_MIN
from kvstore.node.leader.state.carried_partitions import CarriedPartitions
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.node.leader.state.transactions import JointShare, apply_together, commit_puts, has_valid_puts
from kvstore.node.leader.state.write_batches import as_puts
from kvstore.node.snapshots.store import SnapshotStore
from kvstore.node.storage.answers import Answer, Answers
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.group_metadata import PartitionRow
from kvstore.storage.keys import HISTORY, meta_key

RECLAIMED_BYTES_MAX = 32 << 20
"""A step takes no further partition when it has read this much of outdated rows."""
RECLAIMED_AT_ONCE = 8
"""Partitions whose outdated rows one call of `reclaim` removes."""
RECLAIMED_AT_ONCE_IF_FULL = 256
"""The same on a full disk. It takes 2 ms if they have no such rows."""
SPARSE_PARTITIONS_MIN = 256
SPARSE_ROWS_MAX = 32
"""The flush of a partition takes as long as that of this many rows, before it has written any."""
_JOINT_OF = attrgetter("joint")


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
        self._engine, self.data, flushed = engine, data, load_group_meta(engine, data)
        self.partitions = partitions = CarriedPartitions(
            group, engine, rows, flushed, snapshots, alone=alone, sealed_rows=sealed_rows
        )
        self._states, self._buffer, self.deferred_free = partitions.states, partitions.buffer, partitions.deferred_free
        self.applied, self.stamp, self.closed_timestamp = flushed.applied, flushed.stamp, flushed.closed_timestamp
        self.log_time = wall_of(Stamp(self.stamp))
        self.logged: defaultdict[int, list[int]] = defaultdict(lambda: [0, 0])
        """Shares and bytes that were applied for each keyspace, since the caller last cleared this."""
        self.damage: Corruption | None = None
        """Why the state of a partition could not be opened. The caller has to handle it at the end of the step."""
        self.dirty_rows = self.dirty_bytes = 0
        """Number and approximate size of the writes that are in no flush yet."""
        self._redo_until = Index(0)
        self._flush: GroupFlush | None = None
        self._to_reclaim: deque[GroupId] = deque()
        self._with_many_outdated: dict[GroupId, None] = {}
        """Partitions whose last turn has ended at a limit."""
        for partition in rows:
            try:
                self._redo_until = max(self._redo_until, partitions.open_if_unfinished(partition))
            except Corruption as error:
                self.damage = error

    # ── partitions ────────────────────────────────────────────────────────────────────────────────────────────────────

    def partition(self, partition: GroupId) -> PartitionState | None:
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
        if state.applied.index < self.applied.index + state.offset:
            state.advance(self.applied, self.stamp, self.closed_timestamp)
        return state

    def to_change(self, partition: GroupId) -> PartitionState | None:
        """Return the same for an entry, which must not skip a damaged partition. Raises Corruption."""
        self._buffer.uncheck(partition)
        if partition not in self._states:
            self.partitions.open(partition, self.applied.index)
        return self.partition(partition)

    def to_append(self, partition: GroupId) -> PartitionState | None:
        """Return the same if it is in use, without advancing it."""
        if partition in self._buffer.clients_of:
            self._buffer.uncheck(partition)
        if self._flush is not None or partition in self._buffer.puts:
            self._catch_up(partition)
        return self._states.get(partition)

    def _catch_up(self, partition: GroupId) -> None:
        """Begin the flush of a partition if it is waiting, and then give it its buffered puts."""
        if self._flush is not None and partition in self._flush.waiting:
            self._flush.begin_partition(partition)
        if partition in self._buffer.puts:
            state = self.partitions.dirty[partition] = self._states[partition]
            state.apply_buffered(self._buffer.puts.pop(partition))

    def set_alone(self, alone: bool) -> None:
        self.partitions.set_alone(alone)

    def unflushed_rows(self, partition: GroupId) -> int:
        """Return the number of a partition's writes that are in no flush yet."""
        state, flush = self._states.get(partition), self._flush
        is_waiting = flush is not None and partition in flush.waiting
        return self._buffer.count(partition) + (0 if state is None or is_waiting else state.dirty_rows)

    @property
    def is_expiring(self) -> bool:
        return bool(self.partitions.expiring.times)

    def next_expiry(self) -> Millis:
        """Return when the next value of any partition may expire, by the log's time; `memtable.NEVER` if none does."""
        return self.partitions.expiring.next_after(self.log_time, self._next_expiry_of)

    def _next_expiry_of(self, partition: GroupId) -> Millis:
        state = self.partition(partition)
        return NEVER if state is None else state.next_expiry()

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
        if has_commands(entry.payload):
            content = decode_entry(entry.payload)
            application = SharedEntry(self, entry.index)
            for change in content.changes:
                application.apply_change(position, content, change)
            answers = application.apply_shares(content.shares, batches)
            self.stamp, self.log_time = content.next_stamp, Millis(content.next_stamp >> COUNTER_BITS)
            self.closed_timestamp = max(self.closed_timestamp, content.closed_timestamp)
            for partition, state in application.touched.items():
                state.advance(position, self.stamp, self.closed_timestamp)
                if state.is_expiring or state.seal or state.open.locks.prepared or state.open.decided:
                    self.partitions.register(partition, state)
        self.applied = position
        return answers

    def can_buffer(self, batch: PutBatch, runs: Sequence[Run]) -> bool:
        """Return whether the puts are scattered over partitions, and the next entry would write them all.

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
    def is_sparse(self) -> bool:
        """Whether so many partitions have so few writes each that their flush would be mostly overhead."""
        written = len(self.partitions.dirty.keys() | self._buffer.puts)
        return SPARSE_PARTITIONS_MIN <= written > self.dirty_rows // SPARSE_ROWS_MAX

    def begin_flush(self) -> None:
        """Begin a flush of everything applied so far."""
        assert not self.is_flushing, "one flush at a time"
        after = GroupMeta(
            self.applied, self.stamp, self.closed_timestamp, self.partitions.opened, self.partitions.adopted
        )
        puts = self._buffer.take_all()
        states = self.partitions.dirty | {partition: self._states[partition] for partition in puts}
        self._flush = GroupFlush(self.data, self.partitions.flushed, after, states, puts, self.dirty_bytes)
        self.partitions.dirty, self.dirty_rows, self.dirty_bytes = {}, 0, 0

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
        self.partitions.flushed, self._flush = self._flush.after, None
        return True

    # ── outdated rows ────────────────────────────────────────────────────────────────────────────────────────────

    def reclaim(self, batch: DiskBatch, *, everything: bool, wall: Millis | None = None) -> bool:
        """As `PartitionState.reclaim`, for the next few partitions.

        With `everything` these are more, and each keeps its turn as long as it has rows to remove. Otherwise those
        with many such rows get further turns, so that they do not wait for thousands of partitions without any.
        """
        waits_for_time, count = False, RECLAIMED_AT_ONCE_IF_FULL if everything else RECLAIMED_AT_ONCE
        if not self._to_reclaim or (everything and len(self.partitions.rows) <= count):
            self._to_reclaim = deque(self.partitions.rows)
        unfinished, bytes_left = [], RECLAIMED_BYTES_MAX
        for partition in self._reclaim_turns(count):
            if not self.partitions.is_here(partition, self.applied.index):
                continue
            if partition not in self._states and not self.partitions.has_rows(partition, HISTORY):
                continue
            state = self.partition(partition)
            if state is None:
                continue
            state.advance_flushed(*self.partitions.flushed[:3])
            before, bytes_before, meta = len(batch.operations), state.collected_bytes, meta_key(state.data)
            waits_for_time |= state.reclaim(batch, everything=everything, wall=wall)
            read_bytes = state.collected_bytes - bytes_before
            if everything and any(key != meta for key, _, _ in batch.operations[before:]):
                unfinished.append(partition)
            elif len(batch.operations) - before >= COLLECTED_ROWS_MIN or read_bytes >= COLLECTED_BYTES_MIN:
                self._with_many_outdated[partition] = None
            if (bytes_left := bytes_left - read_bytes) <= 0:
                break
        self._to_reclaim.extendleft(unfinished)
        return waits_for_time

    def _reclaim_turns(self, count: int) -> Iterator[GroupId]:
        """Yield the next partitions, and then some with many outdated rows. Those not taken keep their turn."""
        further = dict.fromkeys(islice(self._with_many_outdated, RECLAIMED_AT_ONCE))
        for _ in range(min(count, len(self._to_reclaim))):
            if (partition := self._to_reclaim.popleft()) not in further:
                yield partition
        for partition in further:
            del self._with_many_outdated[partition]
            yield partition


class SharedEntry:
    """The entry at `index`, while it is applied. Its methods raise Corruption."""

    __slots__ = ("_answers", "_index", "_shared", "touched")

    def __init__(self, shared: SharedState, index: Index) -> None:
        self._shared, self._index = shared, index
        self._answers: list[Answers | None] = []
        self.touched: dict[GroupId, PartitionState] = {}
        """The partitions that got more than new puts. The caller has to advance them."""

    def apply_change(self, position: LogPosition, entry: GroupEntry, change: PartitionChange) -> None:
        shared, partitions = self._shared, self._shared.partitions
        match change:
            case OpenPartitions():
                partitions.add(change)
            case DropPartitions():
                for partition in map(GroupId, range(change.first, change.first + change.count)):
                    partitions.drop(position.index, partition)
            case SealPartition() | UnsealPartition():
                state = shared.to_change(change.partition)
                if state is None or (state.has_applied(position.index) and change.partition not in self.touched):
                    return
                if state.apply_seal(position.index, entry.first_stamp, change):
                    self.touched[change.partition] = partitions.dirty[change.partition] = state
            case AlterPartition():
                state = shared.to_change(change.partition)
                if state is not None and state.alter(entry.first_stamp, change):
                    self.touched[change.partition] = partitions.dirty[change.partition] = state
            case RetainFeeds():
                for partition in map(GroupId, range(change.first, change.first + change.count)):
                    state = shared.to_change(partition)
                    if state is not None and state.seal is None and not state.has_applied(position.index):
                        partitions.retain_feed(partition)
                        self.touched[partition] = partitions.dirty[partition] = state
            case AdoptPartition() if change.seal.hand_over > partitions.adopted:
                closed_timestamp = max(shared.closed_timestamp, entry.closed_timestamp)
                partitions.adopt(change, position, entry.next_stamp, closed_timestamp)

    def apply_shares(self, shares: list[Share], batches: Sequence[LogBatch] | None) -> list[Answers | None]:
        """Return the answers by batch. `batches` are the decoded ones, if known."""
        known = iter(batches or [decode_logged(data) for share in shares for data in share.batches])
        for is_joint, same in groupby(shares, key=lambda share: share.joint > 0):
            if is_joint:
                self._apply_joints(list(same), known)
            else:
                for share in same:
                    self._apply_share(share, list(islice(known, len(share.batches))))
        return self._answers

    def _apply_share(self, share: Share, batches: list[LogBatch]) -> None:
        self._count(share)
        if not share.runs and not (len(batches) == 1 and isinstance(batches[0], PutBatch)):
            self._answers += self._apply_batches(share.partition, share.first_stamp, batches)
            return
        batch = batches[0]
        assert isinstance(batch, PLAIN_BATCHES), "transactions do not span partitions"
        runs = share.runs or [(share.partition, len(batch))]
        shared = self._shared
        if share.runs and type(batch) is PutBatch and shared.can_buffer(batch, runs):
            shared.partitions.buffer.add(self._index, share.first_stamp, batch, runs)
            shared.dirty_rows += len(batch)
            shared.dirty_bytes += size_of(batch.keys, batch.values)
            self._answers.append(StampRun(share.first_stamp, len(batch)))
        else:
            self._answers.append(self._apply_runs(share.first_stamp, batch, runs))

    def _apply_runs(self, stamp: int, batch: WriteBatch, runs: Iterable[Run]) -> Answers | None:
        """Apply a batch to the partitions of its runs. Return None unless all of them have an answer."""
        shared, index, end = self._shared, self._index, 0
        others: list[tuple[int, int, Answers | None]] = []
        for partition, count in runs:
            start, end, state = end, end + count, shared.to_append(partition)
            size_bytes = 0
            if state is not None and state.applied.index < index + state.offset:
                if isinstance(batch, PutBatch):
                    size_bytes = state.apply_new_puts(index, stamp + start, batch, start, end)
                elif puts := as_puts(state, batch.client, batch.commands[start:end]):
                    size_bytes = state.apply_new_puts(index, stamp + start, puts, 0, count)
            if state is not None and size_bytes:
                shared.partitions.dirty[partition] = state
                shared.dirty_rows += count
                shared.dirty_bytes += size_bytes
            else:
                (found,) = self._apply_batches(partition, stamp + start, [batch.part(start, end)])
                others.append((start, end, found))
        run = StampRun(stamp, end)
        if not others:
            return run
        answers: list[Answer] = list(run)  # type: ignore[arg-type]  # it has no contexts
        for start, end, found in others:
            if found is None:
                return None
            answers[start:end] = found  # type: ignore[assignment]
        return answers

    def _apply_batches(self, partition: GroupId, stamp: int, batches: list[LogBatch]) -> list[Answers | None]:
        state = self._shared.to_change(partition)
        if state is None or state.has_applied(self._index):
            return [None] * len(batches)
        before = state.dirty_size
        answers = state.apply_batches(self._index, stamp, batches)
        self._on_changed(partition, state, before)
        return answers

    def _apply_joints(self, shares: list[Share], known: Iterator[LogBatch]) -> None:
        """Apply transactions, each with all its shares or none."""
        index = self._index
        states = {each: self._shared.to_change(each) for each in {share.partition: None for share in shares}}
        behind = {each: state for each, state in states.items() if state is not None and not state.has_applied(index)}
        sizes = [state.dirty_size for state in behind.values()]
        for state in behind.values():
            state.begin_entry(index, shares[0].first_stamp)
        usual = {each: state for each, state in behind.items() if not state.is_redoing and not state.open.locks}
        for _, same in groupby(shares, key=_JOINT_OF):
            own, is_usual = [], True
            for share in same:
                self._count(share)
                batch, partition = next(known), share.partition
                assert isinstance(batch, PrepareRequest), "a transaction has one request for each partition"
                own.append((partition, batch, share.first_stamp))
                is_usual = is_usual and partition in usual and has_valid_puts(usual[partition], batch)
            if is_usual:
                for partition, batch, stamp in own:
                    self._answers.append([commit_puts(usual[partition], batch, stamp, own[0][2])])
            else:
                self._answers += _apply_joint(own, states, behind)
        for (partition, state), before in zip(behind.items(), sizes, strict=True):
            state.end_entry()
            self._on_changed(partition, state, before)

    def _on_changed(self, partition: GroupId, state: PartitionState, before: tuple[int, int]) -> None:
        """Count what a partition has applied since its `dirty_size` was `before`."""
        rows, size_bytes = state.dirty_size
        self._shared.dirty_rows += rows - before[0]
        self._shared.dirty_bytes += size_bytes - before[1]
        self.touched[partition] = self._shared.partitions.dirty[partition] = state

    def _count(self, share: Share) -> None:
        """Count a share for its keyspace."""
        row = self._shared.partitions.rows.get(share.partition)
        if row is not None:
            logged = self._shared.logged[row.settings.keyspace]
            logged[0] += len(share.runs) or 1
            for data in share.batches:
                logged[1] += len(data)


def _apply_joint(
    shares: list[tuple[GroupId, PrepareRequest, int]],
    states: Mapping[GroupId, PartitionState | None],
    behind: Container[GroupId],
) -> list[Answers | None]:
    """Apply the shares of any transaction, each with its stamp. Partitions that are not `behind` have the entry."""
    parts = []
    for partition, share, stamp in shares:
        state = states[partition]
        if state is None:  # the group was never sent the partition, because it was dropped before
            return [None] * len(shares)
        parts.append(JointShare(state, share, stamp, partition not in behind))
    return [None if answer is None else [answer] for answer in apply_together(parts)]
