"""Stores the entries of the conflict ledger in the storage engine, oldest first, within limits of age and size.

`ConflictLedger` has two such logs, and encodes their entries. An entry belongs to one operation of a client
(`operations.py`), and has the unique timestamp at which it was recorded. A log has three kinds of rows:

    (timestamp, operation) -> the entry
    operation              -> its timestamp, to find an entry by its operation
    totals                 -> the number and the size of all entries

The rows are written through the journal, so the engine may not show them, or their removal, for a long time. Therefore
recent rows are also in memory, and the log remembers up to which timestamp it has removed rows.
"""

from collections import OrderedDict
from collections.abc import Iterator
from itertools import chain
from struct import Struct
from typing import Final

from kvstore.clocks.hybrid_clock import Timestamp, timestamp_at
from kvstore.core.errors import Corruption
from kvstore.core.ids import Millis
from kvstore.storage.checksummed import CHECKSUM_BYTES, verified_body, with_checksum
from kvstore.storage.engine import DiskBatch, Engine, Row
from kvstore.storage.keys import conflict_index_key, conflict_key, conflict_totals_key, parse_conflict_key

_TIMESTAMP = Struct(">Q")

_TOTALS = Struct(">QQ")

_INDEX_ROW_BYTES: Final = len(conflict_index_key(0, (0, 0))) + CHECKSUM_BYTES + _TIMESTAMP.size

_Operation = tuple[int, int]
"""The id of a client, and its sequence number."""


class LedgerLog:
    """Lost values in an engine. `number` distinguishes the logs in the same engine."""

    def __init__(self, number: int, engine: Engine, kept_ms: int, bytes_max: int) -> None:
        self._number = number
        self._engine = engine
        self._kept_ms = kept_ms
        self._bytes_max = bytes_max
        self._end = conflict_key(number + 1, 0)
        self._removed_up_to = 0
        """Rows up to this timestamp are removed, though the engine may still show them."""
        self._recent_rows: OrderedDict[_Operation, Row] = OrderedDict()
        """Rows that the engine does not show yet. A plain dict is slow to find its first item after removals."""
        self.evicted = 0
        """Values that were removed before their time, or not added, for lack of space; since the start."""
        self.entries, self.size_bytes = self._load_totals()

    @property
    def latest(self) -> Timestamp:
        """Timestamp of the newest row; 0 if there is none."""
        return Timestamp(next(map(timestamp_of, self.newest_first()), 0))

    # ── writing ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def put(self, batch: DiskBatch, timestamp: Timestamp, operation: _Operation, row: bytes) -> None:
        """Add the row of an operation that has none, with a timestamp larger than all before. `sweep` makes space."""
        key = conflict_key(self._number, timestamp, operation)
        size = _size(key, row)
        if not self._kept_ms or size > self._bytes_max or self._engine.is_full():
            self.evicted += 1
            return
        batch.put_log(key, row)
        batch.put_log(conflict_index_key(self._number, operation), with_checksum(_TIMESTAMP.pack(timestamp)))
        self._recent_rows[operation] = (key, row)
        self._count(batch, 1, size)

    def get(self, operation: _Operation) -> Row | None:
        """Return the row of an operation."""
        found = self._recent_rows.get(operation)
        if found is not None:
            return found
        index_row = self._engine.get(conflict_index_key(self._number, operation))
        if index_row is None:
            return None
        try:
            (timestamp,) = _TIMESTAMP.unpack(verified_body(index_row))
        except Corruption:
            return None  # `newest_first` still has the row
        key = conflict_key(self._number, timestamp, operation)
        row = self._engine.get(key) if timestamp > self._removed_up_to else None
        return (key, row) if row is not None else None

    # ── removing ─────────────────────────────────────────────────────────────────────────────────────────────────

    def sweep(self, batch: DiskBatch, wall: Millis, bytes_max: int) -> None:
        """Remove the oldest rows: outdated ones, and others while there are too many bytes; up to `bytes_max` bytes."""
        if not self.entries:
            return

        outdated = timestamp_at(Millis(max(0, wall - self._kept_ms)))
        entries = size = 0
        for key, row in self.oldest_first():
            timestamp, operation = parse_conflict_key(key)
            is_in_time = timestamp >= outdated
            if (is_in_time and self.size_bytes - size <= self._bytes_max) or size >= bytes_max:
                break

            batch.delete_log(key)
            batch.delete_log(conflict_index_key(self._number, operation))
            self._recent_rows.pop(operation, None)
            self._removed_up_to = timestamp
            self.evicted += is_in_time
            entries += 1
            size += _size(key, row)

        if entries:
            self._count(batch, -entries, -size)

    def _count(self, batch: DiskBatch, entries: int, size: int) -> None:
        self.entries += entries
        self.size_bytes += size
        batch.put_log(conflict_totals_key(self._number), with_checksum(_TOTALS.pack(self.entries, self.size_bytes)))

    # ── reading ──────────────────────────────────────────────────────────────────────────────────────────────────

    def newest_first(self, before: int = 0) -> Iterator[Row]:
        """Return all rows, or those recorded before this timestamp, newest first."""
        self._drop_stored_rows()
        end = conflict_key(self._number, before) if before else self._end
        recent = [(key, row) for key, row in reversed(self._recent_rows.values()) if key < end]
        return chain(recent, self._engine.scan(self._start, max(self._start, min(end, self._stored_end)), reverse=True))

    def oldest_first(self, after: int = 0) -> Iterator[Row]:
        """Return all rows, or those recorded after this timestamp, oldest first."""
        self._drop_stored_rows()
        start = max(self._start, conflict_key(self._number, after + 1))
        recent = [(key, row) for key, row in self._recent_rows.values() if key >= start]
        return chain(self._engine.scan(start, max(start, self._stored_end)), recent)

    @property
    def _stored_end(self) -> bytes:
        """The key at which the rows in memory begin. A commit may add them to the engine at any time."""
        return next((key for key, _ in self._recent_rows.values()), self._end)

    @property
    def _start(self) -> bytes:
        return conflict_key(self._number, self._removed_up_to + 1)

    def _drop_stored_rows(self) -> None:
        """Drop the rows from memory that the engine shows by now. It shows them in order."""
        while self._recent_rows:
            operation, (key, _) = next(iter(self._recent_rows.items()))
            if self._engine.get(key) is None:
                break
            del self._recent_rows[operation]

    def _load_totals(self) -> tuple[int, int]:
        """Return the number and size of all rows. If the row with the totals is damaged, they are counted."""
        record = self._engine.get(conflict_totals_key(self._number))
        if record is None:
            return 0, 0
        try:
            entries, size = _TOTALS.unpack(verified_body(record))
        except Corruption:
            sizes = [_size(key, row) for key, row in self.oldest_first()]
            return len(sizes), sum(sizes)
        return entries, size


def timestamp_of(row: Row) -> int:
    """Return the timestamp at which a row was recorded."""
    key, _ = row
    timestamp, _ = parse_conflict_key(key)
    return timestamp


def _size(key: bytes, row: bytes) -> int:
    """Return the size of a row, with the row that leads from the operation to it."""
    return len(key) + len(row) + _INDEX_ROW_BYTES
