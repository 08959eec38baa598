"""The records of one leaderless or multileader replica: recent ones in memory, the others in the storage engine.

A *record* is all that the replica knows of a key: its siblings and their version vector, encoded. The replication
protocol merges a write into the record, `put`s the result here, and appends it to its log, which makes it durable. Each
mode has a subclass that replays its log at a start.

A record is looked up in three places, in this order:

    _dirty      put since the last flush began
    _flushing   being written by the flush in progress
    the engine  one row for each key

The node's flush scheduler calls `begin_flush`, then `flush_slice` and `end_slice` for each disk batch. Afterwards a
start no longer needs the log up to there.

A flush writes the records first, then the recent operations of clients, and last the meta row, which has the log
position. Operations must not go first, because the log may be found damaged after a crash. The disk would then have an
operation without its value. Such a write counts as overwritten, so its value would be dropped everywhere when another
replica sends it.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from typing import Protocol

from kvstore.clocks.causality import EMPTY_VERSIONS, Versions
from kvstore.clocks.encoding import decode
from kvstore.core.errors import Corruption
from kvstore.core.limits import REQUEST_BYTES_MAX
from kvstore.core.ranges import KeyRange
from kvstore.data_model.log_entries import LogPosition
from kvstore.node.causal.deleted_runs import DeletedRuns
from kvstore.node.causal.derived_indexes import DerivedIndexes
from kvstore.node.causal.flush import CausalFlush
from kvstore.node.causal.operations import RecentOperations
from kvstore.node.leader.rows.meta_rows import PartitionMeta, load_meta
from kvstore.node.storage.amortized import DeferredFree, SortedRuns
from kvstore.node.storage.client_table import PARTS_PER_ROW, ClientTable
from kvstore.partitioning.hashing import key_hash, record_digest
from kvstore.replication.leaderless.messages import Record
from kvstore.replication.table_scans import RUN_ROWS_MAX, DeletedRun, EntryPage
from kvstore.storage.checksummed import verified_body
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.keys import value_prefix, value_range
from kvstore.storage.prefetch import Keys, Span

ROW_OVERHEAD_BYTES = 120
"""Memory that a record takes besides its key and content."""
SORTED_RUN_KEYS = 2_048
"""Keys are sorted for the flush in runs of this length, as they come."""
PAGE_ROWS_MAX = 1_000
"""Rows in a page, at most, whatever limit was requested. They take some 3 ms."""
CHUNK_KEYS_MAX = 256
"""Keys in memory that a page fetches at once."""
READ_RECORDS_MAX = 256
"""Records in the cache of reads."""
READ_BYTES_MAX = 4_096
"""Larger records are read from the engine each time."""
DIGEST_BYTES = 8


class RecordObserver(Protocol):
    """Gets every change of a record before it happens. The Merkle tree is one."""

    def on_change(self, key: bytes, before: bytes | None, after: bytes) -> None:
        """Handle that a record is replaced. b"" stands for no record; `before` is None if its row is damaged."""
        ...

    def on_changes(self, keys: Sequence[bytes], hashes: list[int], old: list[int], new: list[int]) -> None:
        """Handle the same for many keys, with their hashes and the digests of their records before and after."""
        ...


class CausalState:
    """The records of one replica, over the rows that `storage_id` names in the engine.

    Reads of a damaged row raise Corruption, with the key among its facts, until another record replaces it. Damaged
    results of operations raise it when one of them is read, until others are flushed into the same row.
    """

    def __init__(self, engine: Engine, storage_id: int) -> None:
        self._engine = engine
        self.data = storage_id
        """The storage id: the number in the keys of all rows of this state."""
        self._meta = load_meta(engine, storage_id)
        self.applied = self._meta.applied
        """The last log entry whose changes are here."""

        self._client_table = ClientTable(engine, storage_id, alone=True)
        self.operations = RecentOperations(self._client_table, self._meta.timestamp)
        # The protocols see records and operations as one table.
        self.remember = self.operations.remember
        self.remember_once = self.operations.remember_once
        self.forget = self.operations.forget
        self.operation_runs = self.operations.runs_below
        self.keep_copied = self.operations.keep_copied
        self.draw_bound = self.operations.draw_bound
        self.remember_all = self.operations.remember_all
        self.remember_fingerprint = self.operations.remember_fingerprint
        self.fingerprint = self.operations.fingerprint
        self.is_new = self.operations.is_new
        self.outcome = self.operations.outcome

        self._prefix = value_prefix(storage_id)
        self.tree: RecordObserver | None = None
        """Gets every change; also those of the replayed log, if it is set before that."""
        self.indexes: DerivedIndexes | None = None
        """Gets every change, too. It begins without any index, so it needs none of those before."""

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
        """Approximate size of what the flush in progress has yet to write."""

        self._flush: CausalFlush | None = None
        self._flushing: dict[bytes, bytes] = {}
        self._read_cache: dict[bytes, bytes] = {}
        """Some records that were read from the engine lately, because a change reads its record more than once."""
        self._deleted = DeletedRuns()
        self.deferred_free = DeferredFree()
        """Memory tables that are on disk, and can be freed."""

    @property
    def timestamp(self) -> int:
        """The largest timestamp of a write that was ever recorded here."""
        return self.operations.timestamp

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
        dirty = self._dirty
        return [found if (found := dirty.get(key)) is not None else self.record(key) for key in keys]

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
            if len(self._fresh_keys) >= SORTED_RUN_KEYS:
                self._sort_keys()
            if self.tree is not None:
                before = self._record_before(key)
        if self.tree is not None:
            self.tree.on_change(key, before, record)
        if self._deleted.blocks:
            self._deleted.forget(key)
        if self.indexes is not None and self.indexes.by_collection:
            self.indexes.on_change(key, record)
        dirty[key] = record
        self.dirty_rows += 1
        self.dirty_bytes += len(key) + len(record) + ROW_OVERHEAD_BYTES

    def put_all(
        self, keys: Sequence[bytes], records: Sequence[bytes], hashes: list[int], old: list[int], new: list[int]
    ) -> None:
        """Replace the records of many keys, each once, with the results of `partitioning.hashing.digests_of_change`."""
        if self.tree is not None:
            self.tree.on_changes(keys, hashes, old, new)
        for key in keys if self._deleted.blocks else ():
            self._deleted.forget(key)
        if self.indexes is not None and self.indexes.by_collection:
            for key, record in zip(keys, records, strict=True):
                self.indexes.on_change(key, record)
        dirty = self._dirty
        self._fresh_keys += [key for key in keys if key not in dirty]
        if len(self._fresh_keys) >= SORTED_RUN_KEYS:
            self._sort_keys()
        dirty.update(zip(keys, records, strict=True))
        self.dirty_rows += len(keys)
        self.dirty_bytes += sum(map(len, keys)) + sum(map(len, records)) + len(keys) * ROW_OVERHEAD_BYTES

    def _record_before(self, key: bytes) -> bytes | None:
        """Return the present record of a key; None if its row is damaged."""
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

    # ── pages ────────────────────────────────────────────────────────────────────────────────────────────────────

    def page(self, start: bytes, end: bytes, limit: int, bytes_max: int) -> tuple[list[Record], bytes]:
        """Return the records from `start` to before `end` (b"": no end) in key order, also those of deleted keys.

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

    def entry_page(self, start: bytes, end: bytes, index: bytes, limit: int, *, summarises: bool = False) -> EntryPage:
        """Return a page of the entries that an index has for a range of records (`derived_indexes.py`)."""
        assert self.indexes is not None, "a replica serves pages only after it has opened"
        limit = min(limit or PAGE_ROWS_MAX, PAGE_ROWS_MAX)
        return self.indexes.page(self, KeyRange(start, end), index, limit, summarises)

    def deleted_run(self, start: bytes, end: bytes, rows_max: int = RUN_ROWS_MAX) -> DeletedRun:
        """Return tombstones with which a range begins, not always all. It reads about `rows_max` rows at most."""
        if self.is_cold:  # only the rows from the start of a page on are loaded for it
            return DeletedRun(start, 0)
        return self._deleted.find(self, start, end, rows_max)

    @property
    def is_cold(self) -> bool:
        """Whether reads of the engine often have to wait for the disk (`storage/prefetch.py`)."""
        return self._engine.prefetcher.is_cold

    def is_page_loaded(self, reader: object, start: bytes, limit: int, bytes_max: int) -> bool:
        """Return whether background work may read this page now, as `Prefetcher.is_loaded` does."""
        span = Span(*value_range(self.data, start, b""), min(limit or PAGE_ROWS_MAX, PAGE_ROWS_MAX), bytes_max)
        return self._engine.prefetcher.is_loaded(reader, [span])

    def are_loaded(self, reader: object, keys: Sequence[bytes]) -> bool:
        """Return the same for the records of some keys."""
        return self._engine.prefetcher.is_loaded(reader, [Keys.under(self._prefix, keys)])

    def _scan_records(self, start: bytes, end: bytes, chunk_keys: int) -> Iterator[tuple[bytes, bytes, bool]]:
        """Yield (key, record, False) from memory, or (key, row, True) from the engine."""
        in_memory = self._keys_in_memory(start, end, chunk_keys)
        waiting = next(in_memory, None)
        skipped = len(self._prefix)
        for row_key, row in self._engine.scan(*value_range(self.data, start, end)):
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

    # ── flushes ───────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def flushed(self) -> LogPosition:
        """The log position up to which the rows are complete. A restart needs all later entries."""
        return self._meta.applied

    @property
    def newest_in_rows(self) -> int:
        """At a start: the last log entry of which the rows may have changes, also from an interrupted flush."""
        return max(self._meta.applied.index, self._meta.redo_until)

    def dirty_versions(self) -> Iterator[tuple[bytes, Versions]]:
        """Yield the records that were put since the last flush began."""
        return ((key, decode(record)) for key, record in self._dirty.items() if record)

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
        after = PartitionMeta(self.applied, self.timestamp)
        self._flush = CausalFlush(self.data, self._dirty, self._keys.merged(), self._meta, after)
        self._flushing = self._dirty
        self.flushing_bytes = self.dirty_bytes
        self._dirty = {}
        self._keys = SortedRuns()
        self.dirty_rows = 0
        self.dirty_bytes = 0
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
        # The timestamp is that of the last complete flush, because a crash may undo later ones.
        swept_max = self._client_table.rows_to_sweep(rows_max)
        self._client_table.sweep(batch, self._meta.timestamp, swept_max, lambda: self.operations.horizon)
        flush = self._flush
        rows = flush.put_rows(batch, rows_max)
        if not flush.has_rows:
            rows += self._client_table.flush_slice(batch, max(1, rows_max - rows) * PARTS_PER_ROW) // PARTS_PER_ROW
            if not self._client_table.has_slices:
                flush.end(batch)
        return max(1, rows)

    def end_slice(self) -> bool:
        """Handle that a slice is on disk. Return whether it was the last one."""
        assert self._flush is not None, "no flush is in progress"
        self._client_table.end_slice()
        self._read_cache = {}
        if not self._flush.is_done:
            if count_before := len(self._flushing):  # writers must not wait for the end of a long flush
                self._flush.release_written()
                self.flushing_bytes = self.flushing_bytes * len(self._flushing) // count_before
            return False
        flush = self._flush
        self._meta = flush.after
        self._flush = None
        self._flushing = {}
        self.flushing_bytes = 0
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
