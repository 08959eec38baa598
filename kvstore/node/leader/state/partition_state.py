"""State machine of leader mode: everything that one replica of a partition has applied.

Applying is deterministic: the same entries give the same answers and the same visible state on every replica. Applied
values can be read from memory at once (`_dirty`). They reach the engine later, many at a time, and finally the applied
index; until then the log makes them durable. Values of a flush in progress are read from `_flushing`.

Time is that of the log: the largest stamp applied. A value expires at the stamp of its entry plus its ttl. It is gone
for every command and reader from the entry on whose stamp has reached that, whatever clocks show. Its row stays as long
as a deleted version would, and until the state on disk has reached that time, too: entries that a restart applies again
must find it as it was.

The state counts in *positions*: the index of an entry plus `offset`, which is not 0 only after a hand-over. Methods
take indexes of the log. Once a seal is flushed, nothing changes the rows, so that another group can take them over.
"""

from collections.abc import Iterable, Sequence

from kvstore.core.commands import SEQUENCE_MAX, PutBatch, Status, WriteBatch, decode_payload
from kvstore.core.crdt.ordered_updates import value_after
from kvstore.core.crdt.state import Refusal
from kvstore.core.errors import Corruption
from kvstore.core.hybrid_clock import COUNTER_BITS, STAMP_MAX
from kvstore.core.ids import Index, Millis
from kvstore.core.limits import VALUE_BYTES_DEFAULT
from kvstore.core.log_entries import (
    AlterPartition,
    Entry,
    LogPosition,
    Seal,
    SealPartition,
    UnsealPartition,
    decode_entry,
    has_commands,
    is_group_entry,
)
from kvstore.core.transaction_messages import (
    PLAIN_BATCHES,
    Decision,
    DecisionForgotten,
    DecisionQuery,
    LogBatch,
    PrepareRequest,
    TransactionBatch,
    decode_logged,
)
from kvstore.node.leader.rows.flush import AlteredSettings, Flush, PartitionMeta
from kvstore.node.leader.rows.memtable import NO_WRITES, BufferedPuts, MemoryTable, columns_of
from kvstore.node.leader.rows.mvcc_store import COLLECTED_ROWS_MIN, History, PartitionRows
from kvstore.node.leader.state.edit_replies import EditReplies, KeptReply
from kvstore.node.leader.state.transactions import (
    OpenTransactions,
    apply_decision,
    apply_decision_forgotten,
    apply_decision_query,
    apply_prepare,
    redo_prepare,
)
from kvstore.node.leader.state.write_batches import apply_batch, redo_batch
from kvstore.node.storage.amortized import DEFERRED_ENTRIES_MIN, DeferredFree
from kvstore.node.storage.answers import Answer, Answers
from kvstore.node.storage.client_table import PARTS_PER_ROW, ClientTable
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.group_metadata import has_retained_feed, load_seal, put_retained_feed, put_seal

RUN_WRITES = 2_048
"""Keys are sorted for scans and for the flush in runs of this length, as they come."""


class PartitionState(PartitionRows):
    """One copy of a partition's state, over the rows of `data` in the engine.

    `alone`: there is no other replica to repair it. Reads of a damaged row fail all the same, but a write that depends
    on it takes it for an unknown version: the key can be deleted and overwritten. `is_shared`: its group carries many
    partitions, so its rows may need format level 2.
    """

    def __init__(
        self,
        engine: Engine,
        data: int,
        history: History,
        *,
        alone: bool = False,
        value_bytes_max: int = VALUE_BYTES_DEFAULT,
        offset: int = 0,
        is_shared: bool = False,
    ) -> None:
        super().__init__(engine, data, history, alone=alone, is_shared=is_shared)
        self.offset = offset
        self.seal = self._flushing_seal = self._stored_seal = load_seal(engine, data)
        """Set while the partition is being handed over. It then serves no requests."""
        self.retains_feed = self._is_retention_stored = not is_shared or has_retained_feed(engine, data)
        """Whether a client may have a position in its log (`log_retention.py`). This never ends."""
        self.altered = self._meta.altered
        """The settings that the log has set; None while the partition has those of its creation."""
        self.value_bytes_max = value_bytes_max if self.altered is None else self.altered.value_bytes_max
        self.client_table = ClientTable(engine, data, alone=alone, has_run_table=is_shared)
        self.replies = EditReplies(engine, data)
        self._edited = (0, 0)
        """The position of the last entry with edits, and the size of the values that they have read."""
        self.open = OpenTransactions(engine, data)
        self.is_redoing = False
        """Whether the rows may already have what is being applied."""
        self.last_change = self.applied.index
        """The last entry with batches of this partition, or a later one."""
        self._flush: Flush | None = None
        self._replay_stamp = 0
        """The stamp of the last complete flush. Until the present one is complete, a crash leaves the entries after it
        to be applied again, and they need their answers. If this partition is ahead of its group, other partitions need
        its answers to their joint transactions.
        """
        self._collect_from = b""
        """Up to where history was examined since a slice was last on disk."""
        self.deferred_free = DeferredFree()
        """Memory tables that are on disk, and can be freed."""

    @property
    def is_single_replica(self) -> bool:
        return self._is_single_replica

    def set_alone(self, alone: bool) -> None:
        """Handle that the group has lost its other replicas, or got some."""
        self._is_single_replica = alone
        self.client_table.set_alone(alone)

    # ── log entries ───────────────────────────────────────────────────────────────────────────────────────────────────

    def apply(self, entry: Entry, batches: Sequence[LogBatch] | None = None) -> list[Answers | None]:
        """Apply the next committed entry. Return the answers by batch. `batches` are the decoded ones, if known.

        An answer is None if a prepared transaction has locked one of the batch's keys: it had no effect, and must be
        proposed again when that transaction is decided. Raises Corruption if a row that it needs is damaged, and not
        `alone`; this object must not be used any more then.
        """
        assert entry.index == self.applied.index + 1, f"entry {entry.index} after {self.applied}"
        answers: list[Answers | None] = []
        position = LogPosition(entry.term, entry.index)
        if is_group_entry(entry.payload):
            content = decode_entry(entry.payload)
            for change in content.changes:
                if isinstance(change, AlterPartition):
                    self.alter(content.first_stamp, change)
                    continue
                assert isinstance(change, SealPartition | UnsealPartition), "the group has one partition for ever"
                self.apply_seal(entry.index, content.first_stamp, change)
            self.advance(position, content.next_stamp, max(self.closed_timestamp, content.closed_timestamp))
        elif has_commands(entry.payload):
            payload = decode_payload(entry.payload)
            decoded = list(map(decode_logged, payload.batches)) if batches is None else batches
            answers = self.apply_batches(entry.index, payload.first_stamp, decoded)
            stamp = payload.first_stamp + sum(map(len, decoded))
            self.advance(position, stamp, max(self.closed_timestamp, payload.closed_timestamp))
        else:
            self.applied = position
        return answers

    def apply_batches(self, index: Index, stamp: int, batches: Iterable[LogBatch]) -> list[Answers | None]:
        """Apply the partition's batches in the entry at `index`, at consecutive stamps.

        `self.stamp` stays that of the previous entry until the whole entry is applied. Validation depends on it
        (`changed_after`), and replicas apply the earlier batches of an entry in different ways.
        """
        answers: list[Answers | None] = []
        self.begin_entry(index, stamp)
        for batch in batches:
            if isinstance(batch, PLAIN_BATCHES):
                answers.append((redo_batch if self.is_redoing else apply_batch)(self, batch, stamp))
            else:
                answer = _apply_transaction(self, batch, stamp)
                answers.append(None if answer is None else [answer])
            stamp += len(batch)
        self.end_entry()
        return answers

    def apply_new_puts(self, index: Index, stamp: int, batch: PutBatch, start: int, end: int) -> int:
        """Do what `apply_batches` does for the usual part of a batch: puts that are neither retried, redone nor locked.

        Return the bytes that this adds to `dirty_bytes`; 0, without any effect, for other puts. The caller has to
        `advance` the state before it is used.
        """
        position, window, first = index + self.offset, self.client_table.window(batch.client), batch.first + start
        if first <= window.sequence_max or position <= self._meta.redo_until or self.open.locks.prepared:
            return 0
        table = self._dirty
        size_bytes = table.size_bytes
        if end - start == 1:
            table.put(batch.keys[start], stamp, batch.values[start])
        else:
            table.put_all(batch.keys[start:end], batch.values[start:end], range(stamp, stamp + end - start))
        window.written(first, end - start, stamp)
        self.last_change = position  # type: ignore[assignment]  # a call of Index would cost a tenth of this method
        if len(table.keys) - table.sorted_writes >= RUN_WRITES:
            self.end_entry()
        return table.size_bytes - size_bytes

    def puts_are_new_after(self, index: int, client: int) -> int | None:
        """Return the sequence after which the entry at `index` writes all puts of a client; None if there is none."""
        if self.has_applied(index) or not self.is_consistent or self.open.locks.prepared or self.seal is not None:
            return None
        sequence_max = self.client_table.new_after(client)
        return None if sequence_max == SEQUENCE_MAX else sequence_max

    def apply_buffered(self, puts: BufferedPuts) -> None:
        """Take over puts that the group has applied. The caller has to `advance` the state before it is used."""
        keys, values, stamps, sequences, clients, last_index = columns_of(puts)
        self._dirty.put_all(keys, values, stamps)
        self.client_table.add_written(clients, sequences, stamps)
        self.last_change = Index(last_index + self.offset)
        self.end_entry()

    def begin_entry(self, index: Index, stamp: int) -> None:
        """Prepare for what the entry at `index` has for this partition, from this stamp on."""
        self.log_time, self.last_change = stamp >> COUNTER_BITS, index + self.offset  # type: ignore[assignment]
        self.is_redoing = self.last_change <= self._meta.redo_until

    def end_entry(self) -> None:
        """Handle that this was applied: sort the new keys of the memory table for its flush, if there are enough."""
        if len(self._dirty.keys) - self._dirty.sorted_writes >= RUN_WRITES:
            self._dirty.sort_keys()
            self._gaps.follow(self._dirty)

    def advance(self, applied: LogPosition, stamp: int, closed_timestamp: int) -> None:
        """Advance to a later position of the log, without entries for this partition in between."""
        self.applied = LogPosition(applied.term, Index(applied.index + self.offset)) if self.offset else applied
        self.stamp, self.log_time, self.closed_timestamp = stamp, Millis(stamp >> COUNTER_BITS), closed_timestamp

    def advance_flushed(self, applied: LogPosition, stamp: int, closed_timestamp: int) -> None:
        """Handle that the rows on disk are complete up to there, because the group was flushed."""
        position = LogPosition(applied.term, Index(applied.index + self.offset))
        if position.index > self._meta.applied.index:
            self._meta = self._meta._replace(applied=position, stamp=stamp, closed_timestamp=closed_timestamp)

    def has_applied(self, index: int) -> bool:
        return self.applied.index >= index + self.offset

    # ── settings ──────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def revision(self) -> int:
        """The revision of the keyspace whose settings the partition has."""
        return 0 if self.altered is None else self.altered.revision

    def alter(self, stamp: int, change: AlterPartition) -> bool:
        """Change the settings by an entry with this stamp. Return whether that had an effect."""
        if change.revision <= self.revision or self.seal is not None:
            return False
        history_from = self._history.complete_from(stamp, change.history_versions)
        self.altered = AlteredSettings(
            change.revision, change.history_versions, change.history_seconds, change.value_bytes_max, history_from
        )
        self._history, self.value_bytes_max = self._history.after(self.altered), change.value_bytes_max
        return True

    # ── hand-overs ────────────────────────────────────────────────────────────────────────────────────────────────────

    def apply_seal(self, index: Index, stamp: int, change: SealPartition | UnsealPartition) -> bool:
        """Seal or unseal the partition by the entry at `index`. Return whether that had an effect."""
        before = self.seal
        if isinstance(change, SealPartition):
            self.seal = before or Seal(change.hand_over, index + self.offset, stamp, self.closed_timestamp)
        elif before is not None and before.hand_over == change.hand_over:
            self.seal = None
        return self.seal is not before

    @property
    def is_frozen(self) -> bool:
        """Whether the partition is sealed, and its rows are complete up to the seal."""
        return self.seal is not None and self.seal == self._stored_seal and not self.is_flushing

    def adopt(self, applied: LogPosition, stamp: int, closed_timestamp: int) -> None:
        """Continue frozen rows at this entry of another group. The caller has to store that with `put_adopted`."""
        self.advance(applied, stamp, closed_timestamp)
        self._meta = self._meta._replace(applied=self.applied, stamp=stamp, closed_timestamp=closed_timestamp)
        self.seal = self._stored_seal = None
        self.last_change = self.applied.index

    def put_adopted(self, batch: DiskBatch) -> None:
        self._meta.put(batch, self.data)
        put_seal(batch, self.data, None)
        self._put_retention(batch)

    def _put_retention(self, batch: DiskBatch) -> None:
        if self.retains_feed and not self._is_retention_stored:
            put_retained_feed(batch, self.data)
            self._is_retention_stored = True

    # ── commands ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def value_after(self, key: bytes, update: bytes, stamp: int) -> bytes | Refusal | None:
        """Return a CRDT after an update. If no other replica can repair it, a damaged value counts as a plain one."""
        try:
            current = self.read(key)
        except Corruption:
            if not self._is_single_replica:
                raise
            return Refusal(Status.WRONG_TYPE, 0)
        value = value_after(current[1] if current is not None else None, update, stamp, self.value_bytes_max)
        if isinstance(value, Refusal) and value.status == Status.FAILED_CONDITION and current is not None:
            return Refusal(value.status, current[0])
        return value

    def edited_bytes(self, more: int) -> int:
        """Count `more` bytes for the edits of the entry that is being applied. Return their total."""
        position, size = self._edited
        self._edited = (self.last_change, more + size * (position == self.last_change))
        return self._edited[1]

    def keep_reply(self, client: int, sequence: int, stamp: int, kept: KeptReply) -> None:
        """Keep the reply to an edit. Its size counts towards the next flush, even if the edit wrote nothing."""
        self.replies.add(client, sequence, stamp, kept)
        self._dirty.size_bytes += len(kept.key) + len(kept.reply)

    def outcome(self, client: int, sequence: int) -> Answer | None:
        """Return the answer to an operation; None if it is unknown or forgotten. Raises Corruption."""
        return self.client_table.find(client, sequence, self.stamp)

    def expired_reads(self) -> set[bytes]:
        """Return the keys that have expired since prepared transactions have read them. Raises Corruption.

        A reader that found one missing would be ordered after the transaction, and could still miss its writes.
        """
        locks = self.open.locks
        if not (self.is_expiring and locks.prepared):
            return set()
        since = min(each.stamp for each in locks.prepared.values()) >> COUNTER_BITS
        return {key for _, key, _ in self.expired_after(since, b"") if locks.is_read(key)}

    def _may_remove_expired(self) -> bool:
        """Return whether no reader needs the row of an expired value to find out that it has to wait."""
        try:
            return not self.expired_reads()
        except Corruption:  # reported when it is read
            return True

    def takes_at_once(self, batch: WriteBatch | PrepareRequest) -> bool:
        """Return whether no operation of the batch was applied before, and no prepared transaction can delay it."""
        return batch.first > self.client_table.new_after(batch.client) and not self.open.locks.prepared

    # ── flushes ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def reclaim(self, batch: DiskBatch, *, everything: bool, wall: Millis | None = None) -> bool:
        """Remove some outdated rows; `everything`: also history that is not outdated. Return whether an entry with the
        time `wall` would make more rows outdated.
        """
        if self.seal is not None:
            return False
        self.collect(batch, everything=everything)
        if self._may_remove_expired():
            self.remove_expired(batch, everything=everything)
        return wall is not None and self.waits_for_time(wall)

    @property
    def dirty_rows(self) -> int:
        return len(self._dirty)

    @property
    def dirty_size(self) -> tuple[int, int]:
        """`dirty_rows` and `dirty_bytes`."""
        return len(self._dirty.keys), self._dirty.size_bytes

    @property
    def dirty_bytes(self) -> int:
        """Approximate size of everything that was applied and is in no flush yet."""
        return self._dirty.size_bytes

    @property
    def flushing_bytes(self) -> int:
        """Approximate size of what the flush in progress writes. Part of it may already be on disk."""
        return self._flushing.size_bytes

    @property
    def flushed(self) -> LogPosition:
        """The log position up to which the rows are complete. A restart needs all later entries."""
        return self._meta.applied

    @property
    def is_flushing(self) -> bool:
        return self._flush is not None

    @property
    def needs_flush(self) -> bool:
        """Whether there is something to flush. An interrupted flush has to be redone first."""
        return self.applied != self.flushed and not self.is_flushing and self.is_consistent and not self.is_frozen

    def begin_flush(self, group_stamp: int = STAMP_MAX) -> None:
        """Begin a flush of everything applied so far. `group_stamp`: from where a shared group would replay its log."""
        assert not self.is_flushing, "one flush at a time"
        after = PartitionMeta(
            self.applied, self.stamp, Index(0), self.closed_timestamp, self._meta.past_from, self.altered
        )
        self._flush = Flush(
            self._engine,
            self.data,
            self._dirty,
            self._dirty.sort_keys().merged(),
            self._meta,
            after,
            self._history.versions if self._history.is_kept else 1,
            expiring=self.is_expiring,
        )
        self._replay_stamp = min(self._meta.stamp, group_stamp)
        self._expiries.freeze()
        self._flushing_seal = self.seal
        self._gaps.leave(self._dirty)
        self._flushing = self._dirty
        self._dirty = MemoryTable()
        self._large_stamps.clear()
        self.client_table.freeze()
        self.replies.freeze()
        self.open.freeze()

    @property
    def has_slices(self) -> bool:
        """Whether a flush is in progress whose last slice was not returned yet."""
        return self._flush is not None and not self._flush.is_done

    @property
    def flush_end(self) -> LogPosition:
        """The log position up to which the flush in progress makes the rows complete."""
        assert self._flush is not None, "no flush is in progress"
        return self._flush.after.applied

    def flush_slice(self, batch: DiskBatch, rows_max: int, free_bytes: int | None = None) -> int:
        """Put the next rows of the flush into a batch. Return their number, at least 1.

        Earlier rows must be on disk (`end_slice`), or in the same batch. `free_bytes`: of the engine, if known.
        """
        assert self._flush is not None, "no flush is in progress"
        self._collect_from = self.collect(batch, COLLECTED_ROWS_MIN + 2 * rows_max, start=self._collect_from)
        if self._may_remove_expired():
            self.remove_expired(batch, rows_max)
        self.client_table.sweep(batch, self._replay_stamp, self.client_table.rows_to_sweep(rows_max))
        self.replies.sweep(batch, self._replay_stamp, rows_max)
        rows = self.replies.flush_slice(batch, rows_max)
        if self.replies.has_slices:
            return rows
        if self.client_table.has_slices:
            rows += self.client_table.flush_slice(batch, rows_max * PARTS_PER_ROW) // PARTS_PER_ROW
            if self.client_table.has_slices:
                return max(1, rows)
        free_bytes = self._engine.free_bytes() if free_bytes is None else free_bytes
        rows += self._flush.next_slice(batch, max(1, rows_max - rows), free_bytes) + 1
        if self._flush.after.past_from > self._meta.past_from:
            self._meta = self._meta._replace(past_from=self._flush.after.past_from)
        if self._flush.is_done:
            self.open.put_frozen(batch)
            self._put_retention(batch)
            if self._flushing_seal != self._stored_seal:
                put_seal(batch, self.data, self._flushing_seal)
        return rows

    def end_slice(self) -> bool:
        """Handle that a slice is on disk. Return whether it was the last one."""
        assert self._flush is not None, "no flush is in progress"
        self.client_table.end_slice()
        self._collect_from = b""
        if not self._flush.is_done:
            return False
        flush = self._flush
        self._meta, self._flush, self._stored_seal = flush.after, None, self._flushing_seal
        self._flushing, self._flushed_history = NO_WRITES, self._flushed_history.after(flush.after.altered)
        if len(flush.keys) >= DEFERRED_ENTRIES_MIN:
            self.deferred_free.add(flush.keys)
            flush.table.free_memory(self.deferred_free)
        self.client_table.end_flush(self.deferred_free)
        self.replies.end_flush()
        self._expiries.end_flush()
        return True


def _apply_transaction(state: PartitionState, batch: TransactionBatch, stamp: int) -> Answer | None:
    match batch:
        case PrepareRequest():
            return (redo_prepare if state.is_redoing else apply_prepare)(state, batch, stamp)
        case Decision():
            return apply_decision(state, batch, stamp)
        case DecisionQuery():
            return apply_decision_query(state, batch, stamp)
        case DecisionForgotten():
            return apply_decision_forgotten(state, batch, stamp)
