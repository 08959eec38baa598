"""State of one replica of a leaderless partition: a record (encoded `Versions`) for each key that was ever written.

The caller merges, puts the record of a key here, and keeps a log of the records (`log.py`), which makes them durable at
first. They can be read from memory at once (`_dirty`), and reach the engine later, many at a time, in slices. Records
of a flush in progress are read from `_flushing`.

The results of operations are kept as in leader mode (`node/storage/client_table.py`). But stamps are in no order
here, so the age of an operation is counted from the largest stamp that was ever recorded.

A flush writes the changed records to the engine, in slices, in key order.

    row v(data, key) := record(encoded Versions); deleted if the record was removed

Rows go first, then answers (`node/storage/client_table.py`), the meta row last. After a crash between two slices
the applied index is still the old one, and some rows are newer than that. This does no harm, because replaying merges.
The first slice writes `redo_until`, the last entry of the flush: a record of a later entry is newer than any row, and
need not be merged with it.

Answers do not go before the rows, because the log may be found damaged after the crash, and is lost then. An operation
that is recorded and is none of the siblings counts as replaced (`replication/leaderless/record_store.py`). If its
sibling had been only in the log, it would be dropped everywhere when another replica sends it.

Rows that describe rows (the leaves of a Merkle tree) are written in the same batch as those they describe: see
`RowTree`.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Protocol

from kvstore.core.causality import EMPTY_VERSIONS, Versions, decode, encode, merged, newest_only
from kvstore.core.checksummed import verified_body, with_checksum
from kvstore.core.commands import WriteBatch
from kvstore.core.errors import Corruption
from kvstore.core.limits import REQUEST_BYTES_MAX
from kvstore.core.log_entries import Entry, LogPosition
from kvstore.node.leader.state.flush import PartitionMeta, load_meta
from kvstore.node.leaderless.log import LoggedStep, load_rounds, log_payload, put_rounds, read_step
from kvstore.node.storage.amortized import DeferredFree, SortedRuns
from kvstore.node.storage.answers import Answer
from kvstore.node.storage.client_table import PARTS_PER_ROW, WINDOW_STAMPS, ClientTable, expired
from kvstore.placement.hashing import key_hash, record_digest
from kvstore.replication.leaderless.messages import Operation, Record, Run
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.keys import VALUE, table_range, value_prefix

Change = tuple[bytes, bytes | None, bytes]
"""(key, record before, record after). The record before is b"" if there was none, and None if its row is damaged."""


class RowTree(Protocol):
    """Sums over all records of a partition, in memory, and, if it `has_rows`, over all its rows, on disk."""

    @property
    def has_rows(self) -> bool:
        """Whether `put_rows` needs the replaced records, for which the flush has to read each row."""
        ...

    def on_change(self, key: bytes, before: bytes | None, after: bytes) -> None:
        """Handle that the record of a key in memory is replaced; see `Change`."""
        ...

    def on_changes(self, keys: Sequence[bytes], hashes: list[int], old: list[int], new: list[int]) -> None:
        """Handle the same for many keys, with the digests of their records before and after."""
        ...

    def put_rows(self, batch: DiskBatch, changes: list[Change]) -> None:
        """Handle that rows are replaced in this batch: put the rows that describe them after those.

        Rows of earlier calls need not be in the engine yet. Batches reach it in their order, each completely or not at
        all.
        """
        ...


class CausalFlush:
    """One flush in progress: moves frozen records into the rows of `data`.

    `keys` are those of `records`, sorted, each once; `before` and `after` the metadata of the old and the new state.
    """

    def __init__(
        self,
        engine: Engine,
        data: int,
        records: dict[bytes, bytes],
        keys: list[bytes],
        before: PartitionMeta,
        after: PartitionMeta,
        tree: RowTree | None,
    ) -> None:
        self._engine, self._data, self._prefix = engine, data, value_prefix(data)
        self.records, self.keys, self._tree = records, keys, tree
        self._before, self.after = before, after
        self._keys_done = 0
        self.is_done = False
        """Whether the last slice was returned."""

    @property
    def has_rows(self) -> bool:
        """Whether there are more rows."""
        return self._keys_done < len(self.keys)

    def put_rows(self, batch: DiskBatch, rows_max: int) -> int:
        """Put the next rows into a batch. Return their number. Earlier rows must be on disk, or in the same batch."""
        begin = self._keys_done
        self._keys_done = end = min(len(self.keys), begin + rows_max)
        prefix, records = self._prefix, self.records
        keys = self.keys[begin:end]
        row_keys, after = [prefix + key for key in keys], [records[key] for key in keys]
        before = self._engine.get_many(row_keys) if self._tree is not None else []
        if all(after):
            batch.put_all(row_keys, list(map(with_checksum, after)))
        else:
            _put_or_delete(batch, row_keys, after)
        if self._tree is not None:
            self._tree.put_rows(batch, list(zip(keys, map(_record_in, before), after, strict=True)))
        if end > begin == 0:
            PartitionMeta(self._before.applied, self._before.stamp, self.after.applied.index).put(batch, self._data)
        return end - begin

    def end(self, batch: DiskBatch) -> None:
        """Put the last slice. All rows and answers must be on disk, or in this batch."""
        assert not (self.has_rows or self.is_done), "a flush ends once, after all of its rows"
        self.is_done = True
        self.after.put(batch, self._data)


def _put_or_delete(batch: DiskBatch, row_keys: list[bytes], after: list[bytes]) -> None:
    """Put the rows of records, and delete those of removed ones, which are b"" here."""
    for row_key, record in zip(row_keys, after, strict=True):
        if record:
            batch.put(row_key, with_checksum(record))
        else:
            batch.delete(row_key)


def _record_in(row: bytes | None) -> bytes | None:
    """Return the record in a row, as in `Change`."""
    if row is None:
        return b""
    try:
        return verified_body(row)
    except Corruption:
        return None


ROW_OVERHEAD_BYTES = 120
RUN_KEYS = 2_048
"""Keys are sorted for the flush in runs of this length, as they come."""
PAGE_ROWS_MAX = 1_000
"""Rows in a page, at most, whatever limit was requested. They take some 3 ms."""
CHUNK_KEYS_MAX = 256
READ_RECORDS_MAX = 256
READ_BYTES_MAX = 4_096
"""Larger records are read from the engine each time."""
DIGEST_BYTES = 8


class CausalState:
    """The records of one replica, over the rows of `data` in the engine. `lww`: a key keeps only its newest sibling.

    Reads of a damaged row raise Corruption, with the key among its facts, until another record replaces it. Damaged
    results of operations raise it when one of them is read, until others are flushed into the same row.
    """

    def __init__(self, engine: Engine, data: int, *, lww: bool) -> None:
        self._engine, self.data, self._lww = engine, data, lww
        self._meta = load_meta(engine, data)
        self.applied, self.stamp = self._meta.applied, self._meta.stamp
        self.gc_rounds = self._rounds_flushing = load_rounds(engine, data)
        """The last rounds of tombstone removal in which this replica voted, and which it completed. They are also in
        the log.
        """
        self._client_table = ClientTable(engine, data, alone=True)
        self._prefix = value_prefix(data)
        self.tree: RowTree | None = None
        """Gets every change; also those of the replayed log, if it is set before that."""
        self._dirty: dict[bytes, bytes] = {}
        """Removed records are b"", here and in `_flushing`."""
        self._keys = SortedRuns()
        self._fresh_keys: list[bytes] = []
        """Keys of `_dirty` that are not among the sorted ones yet."""
        self.dirty_rows = 0
        """Records put since the last flush began, counting repeated keys: all are in the log, and a start has to
        replay them.
        """
        self.dirty_bytes = 0
        self.flushing_bytes = 0
        """Size of what the flush in progress writes. Part of it may already be on disk."""
        self._flush: CausalFlush | None = None
        self._flushing: dict[bytes, bytes] = {}
        self._read_cache: dict[bytes, bytes] = {}
        """Some records that were read from the engine lately, because a change reads its record more than once."""
        self.deferred_free = DeferredFree()
        """Memory tables that are on disk, and can be freed."""

    # ── records ──────────────────────────────────────────────────────────────────────────────────────────────────

    def known(self, key: bytes) -> Versions:
        """Return the versions of a key; empty ones if it was never written. Raises Corruption."""
        record = self.record(key)
        if not record:
            return EMPTY_VERSIONS
        try:
            return decode(record)
        except Corruption as error:
            error.facts["key"] = key
            raise

    def record(self, key: bytes) -> bytes:
        """Return the record of a key; b"" if it was never written. Raises Corruption."""
        record = self._dirty.get(key)
        if record is None:
            record = self._flushing.get(key)
        if record is None:
            record = self._read_cache.get(key)
        if record is None:
            row = self._engine.get(self._prefix + key)
            record = _verified(key, row) if row is not None else b""
            if len(record) <= READ_BYTES_MAX:
                if len(self._read_cache) >= READ_RECORDS_MAX:
                    self._read_cache = {}
                self._read_cache[key] = record
        return record

    def records(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return the records of many keys. Raises Corruption."""
        dirty, record = self._dirty, self.record
        return [found if (found := dirty.get(key)) is not None else record(key) for key in keys]

    def digest(self, key: bytes) -> bytes:
        """Return the digest of a record in 8 bytes (`record_digest`); b"" if there is none. Raises Corruption."""
        record = self.record(key)
        return record_digest(key_hash(key), record).to_bytes(DIGEST_BYTES, "big") if record else b""

    def remove(self, key: bytes) -> None:
        """Remove the record of a key. The next flush deletes its row."""
        self.put(key, b"")

    def put(self, key: bytes, record: bytes) -> None:
        """Replace the record of a key. The log entry of the next `advance` must have it, too."""
        dirty = self._dirty
        before = dirty.get(key)
        if before is None:
            self._fresh_keys.append(key)
            if len(self._fresh_keys) >= RUN_KEYS:
                self._sort_keys()
            if self.tree is not None:
                before = self._record_before(key)
        if self.tree is not None:
            self.tree.on_change(key, before, record)
        dirty[key] = record
        self.dirty_rows += 1
        self.dirty_bytes += len(key) + len(record) + ROW_OVERHEAD_BYTES

    def put_all(
        self, keys: Sequence[bytes], records: Sequence[bytes], hashes: list[int], old: list[int], new: list[int]
    ) -> None:
        """Replace the records of many keys, each once, with the results of `placement.hashing.digests_of_change`."""
        if self.tree is not None:
            self.tree.on_changes(keys, hashes, old, new)
        dirty = self._dirty
        self._fresh_keys += [key for key in keys if key not in dirty]
        if len(self._fresh_keys) >= RUN_KEYS:
            self._sort_keys()
        dirty.update(zip(keys, records, strict=True))
        self.dirty_rows += len(keys)
        self.dirty_bytes += sum(map(len, keys)) + sum(map(len, records)) + len(keys) * ROW_OVERHEAD_BYTES

    def _record_before(self, key: bytes) -> bytes | None:
        """Return the present record of a key, as in `Change`."""
        try:
            return self.record(key)
        except Corruption:
            return None

    def _sort_keys(self) -> None:
        self._keys.add(self._fresh_keys)
        self._fresh_keys = []

    def advance(self, end: LogPosition) -> None:
        """Set the log position up to which all records were put."""
        self.applied = end

    @staticmethod
    def log_payload(
        records: list[Record],
        operations: list[Operation],
        removed: Sequence[bytes] = (),
        rounds: tuple[int, int] | None = None,
    ) -> bytes:
        """Encode a log entry: see `log.py`."""
        return log_payload(records, operations, removed, rounds)

    # ── pages ────────────────────────────────────────────────────────────────────────────────────────────────────

    def page(self, start: bytes, end: bytes, limit: int, bytes_max: int) -> tuple[list[Record], bytes]:
        """Return records of keys from `start` to before `end` (b"": no end) in key order, those of deleted keys
        included.

        The second value is how far the page goes: it has everything before that key; b"": everything. The page has at
        least one record if there are any. It ends at `limit` of them (0: no limit) or at `PAGE_ROWS_MAX`, once it has
        `bytes_max` bytes, or before the one that would exceed the size of a message. Raises Corruption.
        """
        records: list[Record] = []
        records_max = min(limit or PAGE_ROWS_MAX, PAGE_ROWS_MAX)
        size = 0
        for key, found, is_row in self._scan_records(start, end, min(records_max + 1, CHUNK_KEYS_MAX)):
            if not found:
                continue  # removed
            row_size = len(key) + len(found)
            if records and (len(records) >= records_max or size >= bytes_max or size + row_size > REQUEST_BYTES_MAX):
                return records, key
            records.append((key, _verified(key, found) if is_row else found))
            size += row_size
        return records, b""

    def _scan_records(self, start: bytes, end: bytes, chunk_keys: int) -> Iterator[tuple[bytes, bytes, bool]]:
        """Yield (key, record, False) from memory, or (key, row, True) from the engine."""
        in_memory = self._keys_in_memory(start, end, chunk_keys)
        waiting = next(in_memory, None)
        last = self._prefix + end if end else table_range(VALUE, self.data)[1]
        skipped = len(self._prefix)
        for row_key, row in self._engine.scan(self._prefix + start, last):
            key = row_key[skipped:]
            while waiting is not None and waiting < key:
                yield waiting, self.record(waiting), False
                waiting = next(in_memory, None)
            if waiting == key:
                yield key, self.record(key), False
                waiting = next(in_memory, None)
            else:
                yield key, row, True
        while waiting is not None:
            yield waiting, self.record(waiting), False
            waiting = next(in_memory, None)

    def _keys_in_memory(self, start: bytes, end: bytes, chunk_keys: int) -> Iterator[bytes]:
        """Yield the keys in memory, sorted, a few at a time: there may be many more than in a page."""
        self._sort_keys()
        flushing = self._flush.keys if self._flush is not None else []
        while True:
            low = bisect_left(flushing, start)
            found = {*self._keys.first(start, chunk_keys), *flushing[low : low + chunk_keys]}
            keys = sorted(found)[:chunk_keys]
            if end and keys and keys[-1] >= end:
                yield from keys[: bisect_left(keys, end)]
                return
            yield from keys
            if len(keys) < chunk_keys:
                return
            start = keys[-1] + b"\0"

    # ── operations ───────────────────────────────────────────────────────────────────────────────────────────────

    def remember(self, client: int, sequence: int, stamp: int) -> None:
        """Record an operation whose write was accepted. Until the next flush, the log must have it, too."""
        window = self._client_table.window(client)
        if stamp > self.stamp:
            self.stamp = stamp
            if sequence > window.sequence_max:
                window.written(sequence, 1, stamp)
                return
        elif stamp < self.stamp - WINDOW_STAMPS:
            return  # outdated already
        # Recorded as if decided now, so that the last answer of a row is its latest.
        window.record_answer(sequence, (0, stamp, self.stamp))

    def remember_all(self, client: int, sequence: int, count: int, stamp: int) -> None:
        """Record `count` operations that are new (`is_new`), at consecutive stamps."""
        if stamp <= self.stamp:
            for offset in range(count):
                self.remember(client, sequence + offset, stamp + offset)
            return
        self.stamp = stamp + count - 1
        self._client_table.window(client).written(sequence, count, stamp)

    def is_new(self, client: int, sequence: int) -> bool:
        """Return whether no operation of the client is recorded from this one on."""
        return sequence > self._client_table.window(client).sequence_max

    def outcome(self, client: int, sequence: int) -> Answer | None:
        """Return (0, stamp) of an accepted operation; None if it is unknown or forgotten. Raises Corruption."""
        if sequence > self._client_table.window(client).sequence_max:
            return None  # the usual case
        answer = self._client_table.recorded(client, sequence)
        return answer[:2] if answer is not None and answer[1] >= self.stamp - WINDOW_STAMPS else None

    def operation_runs(self, start: bytes, bound: int, limit: int) -> tuple[list[Run], bytes] | None:
        """Return a page of the operations recorded below the stamp `bound`; None until all of them are flushed."""
        is_flushed = self._meta.stamp >= bound
        return self._client_table.written_runs(start, bound - WINDOW_STAMPS, bound, limit) if is_flushed else None

    def known_outcome(self, client: int, sequence: int) -> Answer | None:
        """Return the same for a client; None if it was not executed. Raises OperationExpired if that is unknown."""
        answer = self.outcome(client, sequence)
        if answer is None and not self.is_new(client, sequence):
            if self._client_table.recorded(client, sequence) is not None:
                raise expired(client, sequence)
            self._client_table.check_age(client, sequence, self.stamp - WINDOW_STAMPS)
        return answer

    def check_age(self, batch: WriteBatch) -> None:
        """Refuse a retry whose first answer is forgotten: it could be executed twice. Raises OperationExpired."""
        if not self.is_new(batch.client, batch.first):
            with suppress(Corruption):  # found again when the batch is executed
                self.known_outcome(batch.client, batch.first)

    # ── start ─────────────────────────────────────────────────────────────────────────────────────────────────────────

    def replay(self, entry: Entry) -> None:
        """Apply the next entry of the log at a start. Raises Corruption if it cannot be decoded."""
        assert entry.index > self.applied.index, f"entry {entry.index} after {self.applied}"
        step = read_step(entry.payload) if entry.payload else LoggedStep([], [])
        self.gc_rounds = step.rounds or self.gc_rounds
        for key in step.removed:
            self.remove(key)
        operations = list(step.operations)
        for key, record in step.records:
            versions = decode(record)
            if entry.index <= self._meta.redo_until:
                self._merge(key, record, versions)
            else:
                self.put(key, record)
            operations += [(each.client, each.sequence, each.stamp) for each in versions.siblings if each.client]
        for client, sequence, stamp in operations:
            self._record_operation_once(client, sequence, stamp)
        self.advance(LogPosition(entry.term, entry.index))

    def _merge(self, key: bytes, record: bytes, versions: Versions) -> None:
        """Merge a record of the log with its row, which an interrupted flush may have written."""
        try:
            known = self.known(key)
        except Corruption:  # the log has everything that the row had, here or in later entries
            known = EMPTY_VERSIONS
        together = merged(known, versions)
        if self._lww:
            together = newest_only(together)
        if together is versions:
            self.put(key, record)
        elif together is not known:
            self.put(key, encode(together))

    def _record_operation_once(self, client: int, sequence: int, stamp: int) -> None:
        """Record an operation, unless an interrupted flush has written it."""
        try:
            is_known = self.outcome(client, sequence) is not None
        except Corruption:
            is_known = False
        if is_known:
            self.stamp = max(self.stamp, stamp)
        else:
            self.remember(client, sequence, stamp)

    # ── flushes ───────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def flushed(self) -> LogPosition:
        """The log position up to which the rows are complete. A restart needs all later entries."""
        return self._meta.applied

    @property
    def is_flushing(self) -> bool:
        return self._flush is not None

    @property
    def needs_flush(self) -> bool:
        return self.applied != self.flushed and not self.is_flushing

    def rewrite_meta(self, batch: DiskBatch) -> bool:
        """Replace a damaged meta row by the same content from memory. A flush in progress writes one at its end."""
        if self._flush is None:
            self._meta.put(batch, self.data)
        return True

    def begin_flush(self) -> None:
        """Begin a flush of everything put so far."""
        assert not self.is_flushing, "one flush at a time"
        self._sort_keys()
        after = PartitionMeta(self.applied, self.stamp)
        self._rounds_flushing = self.gc_rounds
        tree = self.tree if self.tree is not None and self.tree.has_rows else None
        self._flush = CausalFlush(self._engine, self.data, self._dirty, self._keys.merged(), self._meta, after, tree)
        self._flushing, self.flushing_bytes = self._dirty, self.dirty_bytes
        self._dirty, self._keys, self.dirty_rows, self.dirty_bytes = {}, SortedRuns(), 0, 0
        self._client_table.freeze()

    @property
    def has_slices(self) -> bool:
        """Whether a flush is in progress whose last slice was not returned yet."""
        return self._flush is not None and not self._flush.is_done

    @property
    def flush_end(self) -> LogPosition:
        """The log position that must be on disk before the rows of the flush in progress."""
        assert self._flush is not None, "no flush is in progress"
        return self._flush.after.applied

    def flush_slice(self, batch: DiskBatch, rows_max: int) -> int:
        """Put the next rows of the flush into a batch. Return their number, at least 1.

        Earlier rows must be on disk (`end_slice`), or in the same batch.
        """
        assert self._flush is not None, "no flush is in progress"
        # The stamp is that of the last complete flush, because a crash may undo later ones.
        self._client_table.sweep(batch, self._meta.stamp, self._client_table.rows_to_sweep(rows_max))
        flush = self._flush
        rows = flush.put_rows(batch, rows_max)
        if not flush.has_rows:
            rows += self._client_table.flush_slice(batch, max(1, rows_max - rows) * PARTS_PER_ROW) // PARTS_PER_ROW
            if not self._client_table.has_slices:
                put_rounds(batch, self.data, self._rounds_flushing)
                flush.end(batch)
        return max(1, rows)

    def end_slice(self) -> bool:
        """Handle that a slice is on disk. Return whether it was the last one."""
        assert self._flush is not None, "no flush is in progress"
        self._client_table.end_slice()
        if not self._flush.is_done:
            return False
        flush = self._flush
        self._meta, self._flush = flush.after, None
        self._flushing, self.flushing_bytes, self._read_cache = {}, 0, {}
        self.deferred_free.add(flush.keys)
        self.deferred_free.add(flush.records)
        self._client_table.end_flush(self.deferred_free)
        return True


def _verified(key: bytes, row: bytes) -> bytes:
    """Return the record in a row. Raises Corruption that names the key."""
    try:
        return verified_body(row)
    except Corruption as error:
        raise Corruption(f"the record of a key fails its checksum ({len(row)} bytes)", key=key) from error
