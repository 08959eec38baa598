"""The keys of one partition with their versions: takes writes, and reads the present state or an earlier one.

The state machine writes to `PartitionRows`, and requests and change feeds read it. `row_format.py` has the layout.

Newest first, a key's versions are in the memory table `dirty`, in the table `flushing` that is being written, and on
disk, where each row leads to the one that it has replaced. A read of the past gets the newest version that had taken
effect then; or HistoryGone if that may have been dropped, because it was too many versions or too long ago.

Time is that of the log: the largest timestamp applied. A value expires at the timestamp of its entry plus its ttl. Once
an entry's timestamp has reached that time, the value is gone for every command and reader, whatever clocks show.

Scans cache and skip the ranges in which all keys are deleted or expired (`gaps.py`). That changes no result.
"""

from collections.abc import Iterator, Sequence
from heapq import merge
from itertools import chain, groupby, islice, takewhile
from typing import Final

from kvstore.clocks.hybrid_clock import COUNTER_BITS, TIMESTAMP_MAX, Timestamp, last_timestamp_at, wall_of
from kvstore.core.errors import Corruption
from kvstore.core.ids import Index, Millis
from kvstore.core.limits import REQUEST_BYTES_MAX
from kvstore.core.write_status import Status
from kvstore.crdt.state import Refusal
from kvstore.crdt.updates import keeps_expiry
from kvstore.data_model.commands import Command, Kind, PutBatch, command_for
from kvstore.data_model.log_entries import AlterPartition
from kvstore.data_model.typed_values import LOCK_WITHOUT_HOLDER, is_lock
from kvstore.node.leader.rows.expiry import TtlIndex, expiry_of_row, key_of_row
from kvstore.node.leader.rows.flat_merge import check_first_values, newest_versions_of
from kvstore.node.leader.rows.flush import Flush
from kvstore.node.leader.rows.gaps import GapFinder, Gaps
from kvstore.node.leader.rows.history import HistoryLimits
from kvstore.node.leader.rows.memtable import NO_WRITES, MemoryTable
from kvstore.node.leader.rows.meta_rows import AlteredSettings, PartitionMeta, load_meta
from kvstore.node.leader.rows.row_format import (
    DROPPED,
    EXPIRES,
    TIMESTAMP,
    VALUE,
    RowVersion,
    committed_of,
    read_current,
    unpack_superseded,
)
from kvstore.replication.crdt.ordered_updates import value_after
from kvstore.storage.checksummed import verified_body
from kvstore.storage.engine import Engine
from kvstore.storage.keys import expiry_key, history_key, removed_expiry_key, value_prefix, value_range
from kvstore.transactions.locks import PreparedLocks
from kvstore.transactions.messages import digest_of

Row = tuple[int, bytes] | tuple[int, bytes, int]
"""Timestamp and value of a key that exists; and when it expires, if it does, in milliseconds since 1970."""
PageRow = tuple[bytes, int, bytes] | tuple[bytes, int, bytes, int]
"""The same, after the key. Both are plain tuples, because they are sent to clients as they are."""
PAGE_KEY: Final = 0
PAGE_TIMESTAMP: Final = 1
PAGE_VALUE: Final = 2
PAGE_EXPIRES: Final = 3

UNUSED_BYTES_MAX = 8 << 20
"""Limit of what one page reads without returning it, so that a step stays short: values of a scan for keys only,
keys that are deleted or expired, and versions that are newer than its snapshot.
"""
ROW_EFFORT = 2_048
"""Effort is counted in bytes. Examining a row takes about as long as reading this many."""
DELETED_RUN_BYTES = 64 * ROW_EFFORT
"""After this effort for adjacent keys that are deleted or expired, a merged page looks for gaps in its partitions."""
NEWER_VERSIONS_MAX = 1_000
"""The memory tables have more versions of a key than the history keeps. A read of the past passes at most this many."""
SORTED_RUN_WRITES = 2_048
"""Keys are sorted for scans and for the flush in runs of this length, as they come."""
LARGE_VALUE_BYTES = 16 << 10
DAMAGED_ROW_TIMESTAMP = 1
"""Stands for the timestamp of a damaged row. No write has so small a timestamp."""
_DELETE = int(Kind.DELETE)  # members of an enum are slow to look up


def _key_of(row: PageRow | bytes) -> bytes:
    return row if isinstance(row, bytes) else row[PAGE_KEY]


def _merged_rows(partitions: Sequence["PartitionRows"], start: bytes, end: bytes) -> Iterator[PageRow | bytes]:
    """Yield the present rows of several partitions in key order, in the form of `PartitionRows._rows`.

    The merge of `flat_merge.py` is two to three times as fast, but it neither skips gaps nor finds new ones.
    """
    if any(each.has_gap_in(start, end) for each in partitions):
        yield from _merged_around_gaps(partitions, start, end)
        return

    run_bytes = 0
    for key, (timestamp, value, expires), rows in newest_versions_of(partitions, start, end):
        if value is not None and not 0 < expires <= rows.log_time:
            run_bytes = 0
            yield (key, timestamp, value, expires) if expires else (key, timestamp, value)
            continue

        if not run_bytes:
            run_start = key
        effort = ROW_EFFORT + len(value or b"")
        run_bytes += effort
        partitions[0].unused_bytes += effort  # `page` checks its limit there
        if run_bytes >= DELETED_RUN_BYTES:
            yield from _merged_around_gaps(partitions, run_start, end)
            return


def _merged_around_gaps(
    partitions: Sequence["PartitionRows"], start: bytes, end: bytes, as_of: int = 0
) -> Iterator[PageRow | bytes]:
    """Merge the `_rows` of each partition. Raises RequestTooLarge."""
    skipped_max = UNUSED_BYTES_MAX // len(partitions)
    begun = []
    size = 0
    for each in partitions:
        source = each._rows(start, end, as_of, skipped_max)
        if (first := next(source, None)) is not None:
            size += 0 if isinstance(first, bytes) else len(first[PAGE_VALUE])
            check_first_values(size)
            begun.append(chain([first], source))
    return merge(*begun, key=_key_of)


class PartitionRows:
    """The rows of `storage_id` in the engine, with everything that was applied since they were written."""

    def __init__(
        self, engine: Engine, storage_id: int, history: HistoryLimits, *, alone: bool, value_bytes_max: int
    ) -> None:
        """Load the metadata. Raises Corruption. `alone`: no other replica can repair a damaged row."""
        self.is_single_replica = alone
        self._engine = engine
        self.storage_id = storage_id

        self.meta = load_meta(engine, storage_id)
        """Describes the rows on disk."""
        self.altered = self.meta.altered
        """The settings that the log has set; None while the partition has those of its creation."""
        self.value_bytes_max = value_bytes_max if self.altered is None else self.altered.value_bytes_max
        self.history = self.flushed_history = history.with_settings(self.meta.altered)
        """The history as of the applied entry, and as of the rows on disk, from which a restart applies entries."""

        self.applied = self.meta.applied
        self.timestamp = self.meta.timestamp
        self.log_time = wall_of(Timestamp(self.timestamp))
        """The time according to the log, in milliseconds since 1970."""
        self.closed_timestamp = self.meta.closed_timestamp
        """The closed timestamp: leaders may have served snapshots up to it (`closed_timestamps.py`)."""

        self._expiries = TtlIndex(engine, storage_id)
        self.is_expiring = self._expiries.has_rows
        """Whether there are, or were, values that expire. Without them expiry has no cost."""

        self._prefix = value_prefix(storage_id)
        self.dirty = MemoryTable()
        self.flushing = NO_WRITES

        self._gaps = Gaps()
        """Ranges of keys that are known to have no values, so that scans skip their tombstones."""
        self._large_timestamps: dict[bytes, int] = {}
        """The timestamps of large values without expiry that conditions have read since the last flush began."""
        self.unused_bytes = 0
        """Effort of all that reads have examined and not returned. Only differences have a meaning."""

    # ── writes ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def put(self, command: Command, timestamp: int, committed: int) -> None:
        """Write a put or a delete. `committed` is when its batch or transaction took effect; 0: at `timestamp`."""
        if command.kind == _DELETE:
            self.dirty.put(command.key, timestamp, None, 0, committed)
            return
        expires = 0
        if command.ttl_ms:
            expires = command.expiry(self.log_time)
            self._expiries.add(expires)
            self.is_expiring = True
        self.dirty.put(command.key, timestamp, command.value, expires, committed)

    def put_all(self, batch: PutBatch, timestamp: int) -> None:
        self.dirty.put_all(batch.keys, batch.values, range(timestamp, timestamp + len(batch)))

    def sort_new_keys(self) -> None:
        """Sort the new keys of the memory table for scans and for its flush, if there are enough for a run."""
        if len(self.dirty.keys) - self.dirty.sorted_writes >= SORTED_RUN_WRITES:
            self.dirty.sort_keys()
            self._gaps.apply_puts(self.dirty)

    def alter(self, timestamp: int, command: AlterPartition) -> None:
        """Change the settings by an entry with this timestamp."""
        history_from = self.history.complete_from(timestamp, command.history_versions)
        self.altered = AlteredSettings(
            command.revision, command.history_versions, command.history_seconds, command.value_bytes_max, history_from
        )
        self.history = self.history.with_settings(self.altered)
        self.value_bytes_max = command.value_bytes_max

    def freeze(self) -> Flush:
        """Begin a new memory table, and return the flush that writes the present one."""
        table = self.dirty
        after = PartitionMeta(
            self.applied, self.timestamp, Index(0), self.closed_timestamp, self.meta.past_from, self.altered
        )
        keys = table.sort_keys().merged()
        self._expiries.freeze()
        self._gaps.end_table(table)
        self._large_timestamps.clear()
        self.flushing = table
        self.dirty = MemoryTable()
        versions = self.history.readable_versions
        return Flush(self._engine, self.storage_id, table, keys, self.meta, after, versions, expiring=self.is_expiring)

    def end_flush(self, meta: PartitionMeta) -> None:
        """Finish a flush: the frozen table is on disk, with this meta row."""
        self.meta = meta
        self.flushing = NO_WRITES
        self.flushed_history = self.flushed_history.with_settings(meta.altered)
        self._expiries.end_flush()

    # ── the present ───────────────────────────────────────────────────────────────────────────────────────────────────

    def next_expiry(self) -> Millis:
        """Return when the next value may expire, by the log's time; `NEVER` if none does."""
        return self._expiries.next_after(self.log_time)

    def read(self, key: bytes) -> Row | None:
        """Return the current value; None if the key does not exist. Raises Corruption."""
        table = self.dirty if key in self.dirty.newest else self.flushing
        version = table.get(key) if key in table.newest else None
        if version is None:
            record = self._engine.get(self._prefix + key)
            if record is None:
                return None
            version = read_current(record)
        timestamp, value, expires = version
        if not expires:
            return None if value is None else (timestamp, value)
        return (timestamp, value, expires) if value is not None and expires > self.log_time else None

    def timestamp_of(self, key: bytes) -> int:
        """Return the timestamp of the value that a reader would get; 0 if there is none."""
        if key in self._large_timestamps and key not in self.dirty.newest:
            return self._large_timestamps[key]

        try:
            current = self.read(key)
        except Corruption:
            if not self.is_single_replica:
                raise
            return DAMAGED_ROW_TIMESTAMP
        if current is None:
            return 0

        # The next condition on a large value need not read it again. A row of two fields has no expiry.
        if len(current[VALUE]) > LARGE_VALUE_BYTES and len(current) == 2 and key not in self.dirty.newest:
            self._large_timestamps[key] = current[TIMESTAMP]
        return current[TIMESTAMP]

    def holds_lock(self, key: bytes) -> bool:
        """Return whether a key holds a lock or an election. Raises Corruption if another replica can repair its row."""
        try:
            current = self.read(key)
        except Corruption:
            if not self.is_single_replica:
                raise
            return False
        return current is not None and is_lock(current[VALUE])

    def lasting_timestamp(self, key: bytes) -> int | None:
        """Return `timestamp_of` if it does not depend on the time; None if the value expires or its row is damaged."""
        try:
            row = self.read(key)
        except Corruption:
            return None
        if row is None:
            return 0
        return row[TIMESTAMP] if len(row) == 2 else None

    def write_for_update(self, key: bytes, update: bytes, timestamp: int) -> Command | Refusal:
        """Return the put or delete that a CRDT update results in.

        If no other replica can repair it, a damaged value counts as a plain one.
        """
        try:
            current = self.read(key)
        except Corruption:
            if not self.is_single_replica:
                raise
            return Refusal(Status.WRONG_TYPE, 0)

        value = value_after(current[VALUE] if current is not None else None, update, timestamp, self.value_bytes_max)
        if isinstance(value, Refusal):
            if value.status == Status.FAILED_CONDITION and current is not None:
                return Refusal(value.status, current[TIMESTAMP])
            return value

        if current is not None and len(current) > EXPIRES and keeps_expiry(update):
            return command_for(key, value, current[EXPIRES])
        return Command(0, _DELETE, key) if value is None else Command(0, Kind.PUT.value, key, value)

    def row_timestamp(self, key: bytes) -> int:
        """Return the timestamp of the key's row, also of a tombstone; 0 if there is none."""
        version = self.dirty.get(key)
        if version is not None:
            return version[TIMESTAMP]
        record = self._engine.get(self._prefix + key)
        return 0 if record is None else read_current(record)[TIMESTAMP]

    # ── ranges ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def page(
        self,
        start: bytes,
        end: bytes,
        limit: int,
        bytes_max: int,
        keys_only: bool,
        as_of: int = 0,
        *,
        may_be_empty: bool = False,
        beside: Sequence["PartitionRows"] = (),
    ) -> tuple[list[PageRow], bytes]:
        """Return rows from start to before end (b"": no end) in key order, and where the next page starts (b"": none).

        The page ends at `limit` rows (0: no limit), once it has `bytes_max` bytes, or before the row that would exceed
        the size of a message. It also ends after `UNUSED_BYTES_MAX`, but without any row only if it `may_be_empty`.
        `as_of`: the state at that timestamp. The rows of the partitions `beside` this one are merged in.
        Raises Corruption or HistoryGone, and RequestTooLarge if the values are too large for a merge.
        """
        if not beside:
            source = self._rows(start, end, as_of, UNUSED_BYTES_MAX)
        elif as_of:
            source = _merged_around_gaps([self, *beside], start, end, as_of)
        else:
            source = _merged_rows([self, *beside], start, end)

        rows: list[PageRow] = []
        size = 0
        unused_max = self.unused_bytes + UNUSED_BYTES_MAX
        for row in source:
            if isinstance(row, bytes):  # the key after many skipped ones
                if rows or may_be_empty:
                    return rows, rows[-1][PAGE_KEY] + b"\0" if rows else row
                continue

            row_size = len(row[PAGE_KEY]) + 16 + (0 if keys_only else len(row[PAGE_VALUE]))
            is_full = size >= bytes_max or self.unused_bytes >= unused_max or size + row_size > REQUEST_BYTES_MAX
            if rows and (is_full or len(rows) == limit):
                return rows, rows[-1][PAGE_KEY] + b"\0"

            size += row_size
            if keys_only:
                self.unused_bytes += len(row[PAGE_VALUE])
                value = LOCK_WITHOUT_HOLDER if len(row) > PAGE_EXPIRES and is_lock(row[PAGE_VALUE]) else b""
                row = (row[PAGE_KEY], row[PAGE_TIMESTAMP], value, *row[PAGE_EXPIRES:])  # type: ignore[assignment]
            rows.append(row)
        return rows, b""

    def has_gap_in(self, start: bytes, end: bytes) -> bool:
        """Return whether scans have found a gap in the range. Later puts may have filled it."""
        return self._gaps.overlap(start, end)

    def rows_on_disk(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Return the engine's rows with the values of a range."""
        return self._engine.scan(*value_range(self.storage_id, start, end))

    def sorted_runs_in_memory(self, start: bytes, end: bytes) -> list[Iterator[bytes]]:
        """Return the keys that the memory tables have in a range, as sorted runs. No run is empty."""
        runs = self.flushing.runs.between(start, end) if self.flushing.keys else []
        if self.dirty.keys:
            runs += self.dirty.sort_keys().between(start, end)
        return runs

    def digest(self, start: bytes, end: bytes) -> bytes:
        """Return `transactions.messages.digest_of` the rows of a range. Raises Corruption."""
        return digest_of(row[:2] for row in self._rows(start, end, 0, UNUSED_BYTES_MAX) if not isinstance(row, bytes))

    def _rows(self, start: bytes, end: bytes, as_of: int, skipped_max: int) -> Iterator[PageRow | bytes]:
        """Yield the rows of a range; and the key to continue at, whenever it has skipped this many bytes."""
        if as_of:
            self._check_kept(as_of, 0)

        # The scan shows the versions up to the timestamp `latest` that have not expired at `time`.
        now = self.log_time
        time = wall_of(Timestamp(as_of)) if as_of else now
        latest = as_of or TIMESTAMP_MAX
        pause_at = self.unused_bytes + skipped_max

        # New puts are first cut out of the gaps. The scan then skips each gap that already existed at the timestamp
        # that it reads. For the present, that is the last timestamp of the log's millisecond.
        gaps = self._gaps
        gaps.apply_puts(self.dirty)
        for first, last in gaps.outside(start, end, as_of or last_timestamp_at(Millis(now))):
            # The finder records each run of keys without a value as a new gap, when a value or `end_gap` ends it. Its
            # `start` is None between two runs. Gaps describe the present state, even in a scan of the past. Those of
            # inconsistent rows go to a `Gaps` that is thrown away.
            finder = GapFinder(gaps if self.is_consistent else Gaps(), first)
            key = first
            for key, (timestamp, value, expires) in self.newest_versions(first, last):
                if value is None or 0 < expires <= now:
                    # The key has had no value since its deletion or expiry. The shift turns milliseconds into a
                    # timestamp.
                    finder.pass_deleted(key, max(timestamp, expires << COUNTER_BITS))
                elif finder.start is not None:
                    finder.end_at_value(key)

                if timestamp > latest and (row := self.read_at(key, as_of)) is not None:
                    yield (key, *row)  # type: ignore[misc]  # mypy cannot unpack a union of tuples
                elif timestamp <= latest and value is not None and not 0 < expires <= time:
                    yield (key, timestamp, value, expires) if expires else (key, timestamp, value)
                    continue
                else:
                    self.unused_bytes += ROW_EFFORT + len(value or b"")

                # The caller may end its page after too many later versions, and keys without a row to show.
                if self.unused_bytes >= pause_at and (not end or key + b"\0" < end):
                    finder.end_gap(key + b"\0")  # now, because the caller may never resume this generator
                    pause_at = self.unused_bytes + skipped_max
                    yield key + b"\0"

            if last != end:  # a known gap begins there
                finder.end_gap(last)
            elif finder.key_count:
                finder.end_gap(key + b"\0")

    @property
    def is_consistent(self) -> bool:
        """Whether all rows are of the same time. Until an interrupted flush is redone, some are newer than others."""
        return self.applied.index >= self.meta.redo_until

    def newest_versions(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, RowVersion]]:
        """Yield the newest version of each key, even if it is a deletion or expired."""
        in_memory = self._newest_in_memory(start, end)
        waiting = next(in_memory, None)
        prefix_bytes = len(self._prefix)

        # Both sources are sorted. A version in memory hides the row of its key on disk.
        for row, record in self.rows_on_disk(start, end):
            key = row[prefix_bytes:]
            while waiting is not None and waiting[0] < key:
                yield waiting
                waiting = next(in_memory, None)
            if waiting is None or waiting[0] != key:
                yield key, read_current(record)

        if waiting is not None:
            yield waiting
            yield from in_memory

    def _newest_in_memory(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, RowVersion]]:
        """Yield the same of the memory tables. The time depends on the keys that are read, not on all in the tables."""
        dirty = self.dirty
        flushing = self.flushing
        for key, _ in groupby(merge(*self.sorted_runs_in_memory(start, end))):
            table = dirty if key in dirty.newest else flushing
            yield key, table.version_at(table.newest[key])

    # ── the past ─────────────────────────────────────────────────────────────────────────────────────────────────

    def read_at(self, key: bytes, as_of: int) -> Row | None:
        """Return what a read at that timestamp would have returned. Raises HistoryGone or Corruption."""
        row = self.read(key)
        if row is not None and row[TIMESTAMP] <= as_of and len(row) == 2:
            return row  # the usual case: unchanged since then, and it does not expire

        newer = 0
        for happened, (timestamp, value, expires) in self._versions_with_times(key):
            if happened <= as_of:
                if value is None or 0 < expires <= wall_of(Timestamp(as_of)):
                    return None
                return (timestamp, value, expires) if expires else (timestamp, value)
            newer += 1
            if newer >= max(self.history.versions, NEWER_VERSIONS_MAX):
                break
            self.unused_bytes += 2 * ROW_EFFORT + len(value or b"")  # and the row that leads to the next version

        # No version that old was found. The key did not exist, unless the version may have been dropped.
        self._check_kept(as_of, newer)
        return None

    def _check_kept(self, as_of: int, newer: int) -> None:
        """Check that a key did not exist at `as_of`, if it has `newer` later versions and no older one here.

        Raises HistoryGone if that is unknown.
        """
        if as_of >= self.timestamp:
            return
        history = self.history
        # History is complete after the horizon of its age limit, unless a full disk has dropped it up to `past_from`.
        since = max(self.meta.past_from, self.history.horizon(self.timestamp))
        if not history.is_kept:
            raise history.error("old versions are not kept here")
        if as_of < since:
            raise history.error("the state of that time is not kept any more")
        if newer >= history.versions:
            raise history.error(f"the key was written {newer} times since")

    def _versions_with_times(self, key: bytes, before: int = 0) -> Iterator[tuple[int, RowVersion]]:
        """Yield the versions of a key with the timestamps at which they took effect, newest first.

        Deletions and expired versions are included. `before` is as in `iter_versions`; 0: everything.
        """
        oldest = before or 1 << 64
        for table in (self.dirty, self.flushing):
            for position in table.positions(key):
                if table.timestamps[position] >= oldest:
                    continue
                oldest = table.timestamps[position]
                version = (oldest, table.values[position], table.expiries.get(position, 0))
                yield table.committed.get(position, oldest), version

        record = self._engine.get(self._prefix + key)
        if record is not None and before and read_current(record)[TIMESTAMP] >= before:
            record = self._replaced_by(before, key)
        while record is not None:
            version = read_current(record)
            if version[TIMESTAMP] < oldest:  # a flush in progress may have written versions of the tables
                yield committed_of(record), version
            record = self._replaced_by(version[TIMESTAMP], key)

    def _replaced_by(self, timestamp: int, key: bytes) -> bytes | None:
        """Return the row of the version that the write at that timestamp superseded, if it is kept."""
        row = self._engine.get(history_key(self.storage_id, timestamp))
        superseded = unpack_superseded(row) if row is not None else None
        if superseded is None or superseded.key != key or superseded.record == DROPPED:
            return None
        return superseded.record

    def versions_of(self, key: bytes) -> list[RowVersion]:
        """Return the versions of a key that are kept, newest first, also expired ones. Raises Corruption."""
        return list(self.iter_versions(key))

    def version_from(self, key: bytes, timestamp: int) -> RowVersion | None:
        """Return the key's version with this timestamp, or else the next one that is kept. Raises Corruption."""
        for table in (self.dirty, self.flushing):
            if (position := table.position_of(timestamp)) is not None:
                return table.version_at(position)
        later = list(takewhile(lambda version: version[TIMESTAMP] >= timestamp, self.iter_versions(key)))
        return later[-1] if later else None

    def version_before(self, key: bytes, timestamp: int) -> RowVersion | None:
        """Return the version that the write at this timestamp has replaced, if it is kept. Raises Corruption."""
        for table in (self.dirty, self.flushing):
            if (position := table.position_of(timestamp)) is not None:
                older = table.position_before(position)
                return next(self.iter_versions(key, timestamp), None) if older is None else table.version_at(older)
        record = self._replaced_by(timestamp, key)
        return None if record is None else read_current(record)

    def iter_versions(self, key: bytes, before: int = 0) -> Iterator[RowVersion]:
        """Yield `versions_of` a key; with `before`, the timestamp of one, only older ones. Raises Corruption."""
        kept = self.history.readable_versions
        return (version for _, version in islice(self._versions_with_times(key, before), kept))

    def changed_after(self, key: bytes, timestamp: int) -> bool:
        """Return whether the key was written or deleted after that timestamp, or may have been. Raises Corruption.

        All replicas must get the same result, although they drop tombstones at different times. So a missing key counts
        as changed if `timestamp` is so old that some replica may have dropped a later tombstone. An expired value
        counts as if it had never existed.
        """
        happened, (_, value, expires) = next(self._versions_with_times(key), (0, (0, None, 0)))
        if value is not None and not 0 < expires <= self.log_time:
            return happened > timestamp
        remembered = self.history.horizon(self.timestamp) if self.history.is_kept else self.timestamp
        return timestamp < remembered or (value is None and happened > timestamp)

    # ── values that have expired ──────────────────────────────────────────────────────────────────────────────────────

    @property
    def keeps_history(self) -> bool:
        return self.history.is_kept

    @property
    def removed_expiry(self) -> int:
        """The latest expiry of a value whose row was removed in a shared group; 0: none was. Raises Corruption."""
        record = self._engine.get(removed_expiry_key(self.storage_id))
        return 0 if record is None else int.from_bytes(verified_body(record, "state meta"))

    def expired_after(self, time: int, key: bytes) -> Iterator[tuple[int, bytes, int]]:
        """Yield (expiry, key, timestamp) of the current versions that have expired after (`time`, `key`), sorted.

        Raises Corruption.
        """
        if not self.is_expiring:
            return

        now = self.log_time
        in_memory = []
        # This call is made for its side effect: it sets `passed_in_memory` to the latest expiry in the memory tables
        # that the log's time has reached. If that is before `time`, the tables need no search.
        self.next_expiry()
        for table in (self.dirty, self.flushing) if self._expiries.passed_in_memory >= time else ():
            in_memory += [(at, table.keys[position]) for position, at in table.expiries.items() if time <= at <= now]
        rows = self._engine.scan(expiry_key(self.storage_id, time, key), expiry_key(self.storage_id, now + 1))
        on_disk = ((expiry_of_row(row), key_of_row(row)) for row, _ in rows)

        for found, _ in groupby(merge(sorted([each for each in in_memory if each > (time, key)]), on_disk)):
            if found <= (time, key):
                continue
            # An entry of the index counts only if the key's newest version still has that expiry.
            indexed_expiry, found_key = found
            timestamp, _, expires = next(self.iter_versions(found_key), (0, None, 0))
            if expires == indexed_expiry:
                yield expires, found_key, timestamp

    def expired_reads(self, locks: PreparedLocks) -> set[bytes]:
        """Return the keys that have expired since prepared transactions have read them. Raises Corruption.

        A reader that found one missing would be ordered after the transaction, and could still miss its writes.
        """
        if not (self.is_expiring and locks.prepared):
            return set()
        since = min(each.timestamp for each in locks.prepared.values()) >> COUNTER_BITS
        return {key for _, key, _ in self.expired_after(since, b"") if locks.is_read(key)}
