"""Conflict ledger of a node: values that its replicas dropped or refused, kept for a while for clients to read.

A value is recorded in the batch that makes its loss durable, so that no crash can separate the two. Several replicas
may drop the same value, and one may do so repeatedly. It has the same identity everywhere, and is in each ledger once.

The values are in two logs, in the order in which they were recorded, with limits of time and space. Refused values have
a log of their own with a quarter of the space. So a client that gets a thousand refusals a second does not displace the
values of others, which were dropped without an error.

The rows of a log are written like log entries, which the engine may not show for a long time (`storage/journal.py`). So
recent rows are also in memory, and removed ones are not read again. The first rows are always the oldest.

Writes that this node refused because its clock was too far ahead (`ClockRefusals`) are lost only if no other node
accepted them. The client sends such a write to another node, which nearly always accepts it; then this node's replica
receives the operation. So refused values wait in memory until the client must have given up. If the replica still
does not know the operation, they go to the conflict ledger. A crash loses them, but the client has got an error.
"""

from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import chain
from struct import Struct
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from kvstore.core.causality import Sibling
from kvstore.core.checksummed import CHECKSUM_BYTES, verified_body, with_checksum
from kvstore.core.commands import Kind, WriteBatch
from kvstore.core.dropped_values import DroppedValue, Reason
from kvstore.core.errors import Corruption
from kvstore.core.hybrid_clock import HybridClock, Stamp, stamp_at
from kvstore.core.ids import METADATA_GROUP, GroupId, Instant, Millis
from kvstore.node.config import ConflictsConfig
from kvstore.node.replicas.registry import Replicas
from kvstore.node.requests.messages import ConflictsRequest
from kvstore.node.step_output import StepOutput
from kvstore.storage.engine import DiskBatch, Engine, Row
from kvstore.storage.keys import conflict_index_key, conflict_key, conflict_totals_key, parse_conflict_key

SWEEP_BYTES: Final = 256 << 10
"""Bytes that are removed at once, besides as many as were added. This takes a few milliseconds if the values are
small.
"""

_REFUSED_SHARE: Final = 4
"""One part in this many of the space is for refused values."""
PAGE_ROWS_MAX: Final = 1_000
"""Rows that are read for one page."""
PAGE_BYTES_MAX: Final = 1 << 20
"""A page ends with the row that exceeds this size."""

_ENCODER = msgspec.msgpack.Encoder()
_ROW = msgspec.msgpack.Decoder(tuple[GroupId, DroppedValue])


class LedgerEntry(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A lost value, the group whose replica dropped it, and the stamp at which it was recorded."""

    stamp: int
    group: GroupId
    lost: DroppedValue

    def without_values(self) -> "LedgerEntry":
        """Return the entry without its values, for clients that only count entries."""
        shortened = replace(self.lost, loser=replace(self.lost.loser, value=None), winner=None)
        return replace(self, lost=shortened)


class LedgerPage(msgspec.Struct, frozen=True, gc=False):
    """Entries recorded before some stamp, newest first."""

    noted: list[LedgerEntry]
    upto: int
    """The page has all entries from this stamp on; 0: all entries."""


class ConflictLedger:
    """The ledger of one node. Dropped and refused values are in separate logs."""

    def __init__(self, config: ConflictsConfig, engine: Engine) -> None:
        kept_ms, refused_bytes = config.kept_s * 1000, config.bytes_max // _REFUSED_SHARE
        self.dropped = _BoundedLog(0, engine, kept_ms, config.bytes_max - refused_bytes)
        self.refused = _BoundedLog(1, engine, kept_ms, refused_bytes)
        self._clock = HybridClock(max(self.dropped.latest, self.refused.latest))
        self.counts = dict.fromkeys(Reason, 0)
        """Values recorded since the start, by reason."""

    # ── writing ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def record(self, out: StepOutput) -> None:
        """Record the values that replicas dropped in this step."""
        for lost in self._add(out, out.lost):
            self.counts[lost.reason] += 1

    def adopt(self, out: StepOutput, entries: list[LedgerEntry]) -> None:
        """Record the entries of a node that leaves. They get new stamps, and are not counted again."""
        self._add(out, [(entry.group, entry.lost) for entry in entries])

    def _add(self, out: StepOutput, values: list[tuple[GroupId, DroppedValue]]) -> list[DroppedValue]:
        """Record values. Return those that are new."""
        before, added = self.size_bytes, []
        for group, lost in values:
            log = self.refused if lost.reason.is_refusal else self.dropped
            expires = lost.loser.expires
            if 0 < expires <= out.now.wall or log.get(lost.id) is not None:
                continue  # expired, so that no client could read it, or recorded already
            row = with_checksum(_ENCODER.encode((group, lost)))
            log.put(out.batch, self._clock.reserve(out.now.wall, 1), lost.id, row)
            added.append(lost)
        if self.size_bytes > before:
            self.sweep(out, SWEEP_BYTES + self.size_bytes - before)
        return added

    def sweep(self, out: StepOutput, bytes_max: int = SWEEP_BYTES) -> None:
        """Remove outdated entries, and the oldest if there are too many; up to this many bytes."""
        for log in (self.dropped, self.refused):
            log.sweep(out.batch, out.now.wall, bytes_max)

    @property
    def entries(self) -> int:
        return self.dropped.entries + self.refused.entries

    @property
    def size_bytes(self) -> int:
        return self.dropped.size_bytes + self.refused.size_bytes

    @property
    def evicted(self) -> int:
        """Values that were removed before their time, or not recorded, for lack of space; since the start."""
        return self.dropped.evicted + self.refused.evicted

    # ── reading ──────────────────────────────────────────────────────────────────────────────────────────────────

    def read_page(self, out: StepOutput, request: ConflictsRequest) -> LedgerPage:
        """Return a page of entries. Damaged rows are left out and reported in the step's output."""
        found: list[LedgerEntry] = []
        size = 0
        for count, row in enumerate(self._rows(request), 1):
            entry = _decode_entry(out, row)
            if entry is not None and entry.group in request.groups and entry.lost.key.startswith(request.prefix):
                found.append(entry.without_values() if request.brief else entry)
            size += len(row[1])
            if count >= PAGE_ROWS_MAX or size >= PAGE_BYTES_MAX or len(found) >= request.limit > 0:
                return LedgerPage(found, _stamp_of(row))
        return LedgerPage(found, 0)

    def has_entries_after(self, stamp: int) -> bool:
        return any(log.entries and log.latest > stamp for log in (self.dropped, self.refused))

    def read_after(self, out: StepOutput, stamp: int) -> LedgerPage:
        """Return a page of the entries after a stamp, oldest first. Its `upto` is the stamp of its last row."""
        found: list[LedgerEntry | None] = []
        size = 0
        for row in merge(self.dropped.oldest_first(stamp), self.refused.oldest_first(stamp), key=_stamp_of):
            found.append(_decode_entry(out, row))
            stamp, size = _stamp_of(row), size + len(row[1])
            if len(found) >= PAGE_ROWS_MAX or size >= PAGE_BYTES_MAX:
                break
        return LedgerPage([entry for entry in found if entry is not None], stamp)

    def _rows(self, request: ConflictsRequest) -> Iterable[Row]:
        """Return the rows, newest first."""
        logs = (self.dropped, self.refused)
        if request.operation is not None:
            return filter(None, [log.get(request.operation) for log in logs])
        rows = [log.newest_first(request.before) for log in logs]
        return merge(*rows, key=_stamp_of, reverse=True)


def _stamp_of(row: Row) -> int:
    return parse_conflict_key(row[0])[0]


def _decode_entry(out: StepOutput, row: Row) -> LedgerEntry | None:
    """Decode a row; None if it is damaged."""
    key, value = row
    try:
        group, lost = _ROW.decode(verified_body(value, "a value in the conflict ledger"))
    except (Corruption, msgspec.DecodeError, msgspec.ValidationError) as error:
        out.damaged.append((METADATA_GROUP, str(error)))
        return None
    return LedgerEntry(parse_conflict_key(key)[0], group, lost)


# ── log of lost values ────────────────────────────────────────────────────────────────────────────────────────────────

_STAMP = Struct(">Q")

_TOTALS = Struct(">QQ")

_INDEX_ROW_BYTES: Final = len(conflict_index_key(0, (0, 0))) + CHECKSUM_BYTES + _STAMP.size

_Operation = tuple[int, int]


class _BoundedLog:
    """Lost values in an engine. `number` distinguishes the logs in the same engine."""

    def __init__(self, number: int, engine: Engine, kept_ms: int, bytes_max: int) -> None:
        self._number, self._engine = number, engine
        self._kept_ms, self._bytes_max = kept_ms, bytes_max
        self._end = conflict_key(number + 1, 0)
        self._removed_up_to = 0
        """Rows up to this stamp are removed, though the engine may still show them."""
        self._recent_rows: OrderedDict[_Operation, Row] = OrderedDict()
        """Rows that the engine does not show yet. A dict would pass all removed rows to find its first one."""
        self.evicted = 0
        """Values that were removed before their time, or not added, for lack of space; since the start."""
        self.entries, self.size_bytes = self._load_totals()

    @property
    def latest(self) -> Stamp:
        """Stamp of the newest row; 0 if there is none."""
        return Stamp(next((parse_conflict_key(key)[0] for key, _ in self.newest_first()), 0))

    # ── writing ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def put(self, batch: DiskBatch, stamp: Stamp, operation: _Operation, row: bytes) -> None:
        """Add the row of an operation that has none, with a stamp larger than all before. `sweep` makes space."""
        key = conflict_key(self._number, stamp, operation)
        size = _size(key, row)
        if not self._kept_ms or size > self._bytes_max or self._engine.is_full():
            self.evicted += 1
            return
        batch.put_log(key, row)
        batch.put_log(conflict_index_key(self._number, operation), with_checksum(_STAMP.pack(stamp)))
        self._recent_rows[operation] = (key, row)
        self._count(batch, 1, size)

    def get(self, operation: _Operation) -> Row | None:
        """Return the row of an operation."""
        found = self._recent_rows.get(operation)
        if found is not None:
            return found
        place = self._engine.get(conflict_index_key(self._number, operation))
        try:
            stamp = _STAMP.unpack(verified_body(place))[0] if place is not None else 0
        except Corruption:
            return None  # `newest_first` still has the row
        key = conflict_key(self._number, stamp, operation)
        row = self._engine.get(key) if stamp > self._removed_up_to else None
        return (key, row) if row is not None else None

    # ── removing ─────────────────────────────────────────────────────────────────────────────────────────────────

    def sweep(self, batch: DiskBatch, wall: Millis, bytes_max: int = SWEEP_BYTES) -> None:
        """Remove the oldest rows: outdated ones, and others while there are too many bytes; up to `bytes_max` bytes."""
        if not self.entries:
            return
        outdated = stamp_at(Millis(max(0, wall - self._kept_ms)))
        entries = size = 0
        for key, row in self.oldest_first():
            stamp, operation = parse_conflict_key(key)
            is_in_time = stamp >= outdated
            if (is_in_time and self.size_bytes - size <= self._bytes_max) or size >= bytes_max:
                break
            batch.delete_log(key)
            batch.delete_log(conflict_index_key(self._number, operation))
            self._recent_rows.pop(operation, None)
            self._removed_up_to = stamp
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
        """Return all rows, or those recorded before this stamp, newest first."""
        self._drop_stored_rows()
        end = conflict_key(self._number, before) if before else self._end
        recent = [row for row in reversed(self._recent_rows.values()) if row[0] < end]
        return chain(recent, self._engine.scan(self._start, max(self._start, min(end, self._stored_end)), reverse=True))

    def oldest_first(self, after: int = 0) -> Iterator[Row]:
        """Return all rows, or those recorded after this stamp, oldest first."""
        self._drop_stored_rows()
        start = max(self._start, conflict_key(self._number, after + 1))
        recent = [row for row in self._recent_rows.values() if row[0] >= start]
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


def _size(key: bytes, row: bytes) -> int:
    """Return the size of a row, with the row that leads from the operation to it."""
    return len(key) + len(row) + _INDEX_ROW_BYTES


# ── writes refused because of the clock ───────────────────────────────────────────────────────────────────────────────


RETRY_WINDOW_MS: Final = 30_000
"""If a client retries for longer than this, its write may be in the ledger although it succeeded."""
WAITING_BYTES_MAX: Final = 4 << 20
"""Size of the keys and values that wait."""
_VALUE_OVERHEAD_BYTES: Final = 500


class _Refused(NamedTuple):
    due: Millis
    group: GroupId
    values: list[DroppedValue]
    size_bytes: int


class ClockRefusals:
    """Refused writes that wait for the outcome of their retries."""

    def __init__(self) -> None:
        self._rejected: deque[_Refused] = deque()
        self._size_bytes = 0
        self.unrecorded = 0
        """Values that were not recorded, for lack of space."""

    def add(self, now: Instant, group: GroupId, batch: WriteBatch) -> None:
        """Record the puts of a checked batch that was refused."""
        puts = [command for command in batch.commands if command.kind == Kind.PUT]
        size = sum(len(put.key) + len(put.value) + _VALUE_OVERHEAD_BYTES for put in puts)
        if self._size_bytes + size > WAITING_BYTES_MAX:
            self.unrecorded += len(puts)
            return
        values = []
        for put in puts:
            expires = now.wall + put.ttl_ms if put.ttl_ms else 0
            sibling = Sibling(0, 0, stamp_at(now.wall), put.value, batch.client, put.sequence, expires)
            values.append(DroppedValue(put.key, Reason.CLOCK_AHEAD, sibling))
        self._rejected.append(_Refused(Millis(now.monotonic + RETRY_WINDOW_MS), group, values, size))
        self._size_bytes += size

    def report_lost(self, out: StepOutput, replicas: Replicas) -> None:
        """Report values as lost if their time is over and no node has accepted them."""
        while self._rejected and self._rejected[0].due <= out.now.monotonic:
            refused = self._rejected.popleft()
            self._size_bytes -= refused.size_bytes
            out.lost += [
                (refused.group, lost) for lost in refused.values if not _is_known(replicas, refused.group, lost)
            ]


def _is_known(replicas: Replicas, group: GroupId, lost: DroppedValue) -> bool:
    """Return whether this node's replica knows the write. If its record is damaged, the value counts as lost."""
    host = replicas.partition(group)
    if host is None or host.state is None:
        return True  # dropped with the keyspace
    try:
        return host.state.outcome(*lost.id) is not None
    except Corruption:
        return False
