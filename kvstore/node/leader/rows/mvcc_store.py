"""Multi-version store of a partition in leader mode: takes writes, and reads the present state or that at a stamp.

Newest first, a key's versions are in the memory table, in the one that is being flushed, and on disk behind the current
row (`row_format.py`). A read of the past gets the newest version that had taken effect then; or HistoryGone if that may
have been dropped, because it was too many versions or too long ago.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from heapq import merge
from itertools import chain, groupby, islice, takewhile

from kvstore.core.checksummed import verified_body, with_checksum
from kvstore.core.commands import Command, Kind, PutBatch
from kvstore.core.errors import Corruption, HistoryGone, RequestTooLarge
from kvstore.core.hybrid_clock import COUNTER_BITS, STAMP_MAX, Stamp, last_stamp_at, stamp_at, wall_of
from kvstore.core.ids import Millis
from kvstore.core.limits import MERGED_VALUES_BYTES_MAX, REQUEST_BYTES_MAX
from kvstore.core.transaction_messages import digest_of
from kvstore.node.leader.rows.flush import AlteredSettings, load_meta
from kvstore.node.leader.rows.gaps import GapFinder, Gaps
from kvstore.node.leader.rows.memtable import NO_WRITES, MemoryTable, TtlIndex, expiry_of_row, key_of_row
from kvstore.node.leader.rows.row_format import (
    BY_VALUE,
    DROPPED,
    Version,
    committed_of,
    expiry_of,
    pack_superseded,
    read_current,
    unpack_superseded,
)
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.keys import HISTORY, VALUE, expiry_key, history_key, removed_expiry_key, table_range, value_prefix

Row = tuple[int, bytes] | tuple[int, bytes, int]
"""Stamp and value of a key that exists; and when it expires, if it does, in milliseconds since 1970."""
PageRow = tuple[bytes, int, bytes] | tuple[bytes, int, bytes, int]
"""The same, after the key."""

UNUSED_BYTES_MAX = 8 << 20
"""Limit of what one page reads without returning it, so that a step stays short: values of a scan for keys only,
keys that are deleted or expired, and versions that are newer than its snapshot.
"""
ROW_EFFORT = 2_048
"""Effort is counted in bytes. Examining a row takes about as long as reading this many."""
NEWER_VERSIONS_MAX = 1_000
"""The memory tables have more versions of a key than the history keeps. A read of the past passes at most this many."""
COLLECTED_ROWS_MIN = 256
COLLECTED_BYTES_MIN = 4 << 20
"""Outdated rows are read to remove them. One call reads this much, and more to keep up with a flush."""
LARGE_VALUE_BYTES = 16 << 10
DAMAGED_ROW_STAMP = 1
"""Stands for the stamp of a damaged row. No write has so small a stamp."""
_DELETE = int(Kind.DELETE)  # members of an enum are slow to look up
IDLE_MS = 10_000
"""After this time without entries, a leader proposes one if outdated rows wait for the log's time."""


class History:
    """How much history a partition keeps: up to `versions` of a key, each for `seconds` after it was replaced.

    Versions that exceed the count cannot be read any more; `flush.py` describes when they are deleted. Before the stamp
    `start`, earlier settings may have kept less.
    """

    __slots__ = ("seconds", "start", "versions")

    def __init__(self, versions: int, seconds: int, start: int = 0) -> None:
        self.versions, self.seconds, self.start = versions, seconds, start

    def after(self, altered: AlteredSettings | None) -> "History":
        """Return the history of a partition that began with this one."""
        if altered is None:
            return self
        return History(altered.history_versions, altered.history_seconds, altered.history_from)

    def complete_from(self, stamp: int, versions: int) -> int:
        """Return from when on every replica has that many versions of each key, if the settings change at `stamp`."""
        return self.horizon(stamp) if self.is_kept and versions <= self.versions else stamp

    @property
    def is_kept(self) -> bool:
        return self.versions > 1 and self.seconds > 0

    def horizon(self, stamp: int) -> int:
        """Return the stamp before which superseded versions may be deleted."""
        return max(self.start, stamp - ((self.seconds * 1000) << COUNTER_BITS))

    def error(self, why: str) -> HistoryGone:
        """Return the error for reads of history that is not kept."""
        return HistoryGone(
            f"{why}: this keyspace keeps history_versions={self.versions} of a key, and history_seconds={self.seconds} "
            "of each after it was replaced; `keyspace alter` keeps more from then on",
            history_versions=self.versions,
            history_seconds=self.seconds,
        )


def _key_of(row: PageRow | bytes) -> bytes:
    return row if isinstance(row, bytes) else row[0]


def _merged(sources: list[Iterator[PageRow | bytes]]) -> Iterator[PageRow | bytes]:
    """Merge the rows of partitions. That keeps a row of each in memory: raises RequestTooLarge if they are large."""
    begun, size = [], 0
    for source in sources:
        if (first := next(source, None)) is not None:
            size += 0 if isinstance(first, bytes) else len(first[2])
            if size > MERGED_VALUES_BYTES_MAX:
                raise RequestTooLarge("the values are too large to merge their partitions")
            begun.append(chain([first], source))
    return merge(*begun, key=_key_of)


class PartitionRows:
    """The rows of `data` in the engine, with everything that was applied since they were written."""

    def __init__(self, engine: Engine, data: int, history: History, *, alone: bool, is_shared: bool) -> None:
        """Load the metadata. Raises Corruption. `alone`: no other replica can repair a damaged row."""
        self._is_single_replica, self._is_shared = alone, is_shared
        self._engine, self.data = engine, data
        self._meta = load_meta(engine, data)
        self._history = self._flushed_history = history.after(self._meta.altered)
        """The history as of the applied entry, and as of the rows on disk, from which a restart applies entries."""
        self.applied, self.stamp = self._meta.applied, self._meta.stamp
        self.log_time = wall_of(Stamp(self.stamp))
        """The time according to the log, in milliseconds since 1970."""
        self.closed_timestamp = self._meta.closed_timestamp
        """The closed timestamp: leaders may have served snapshots up to it (`proposals.py`)."""
        self._expiries = TtlIndex(engine, data)
        self.is_expiring = self._expiries.has_rows
        """Whether there are, or were, values that expire. Without them expiry has no cost."""
        self._expired_from = expiry_key(data, 0)
        """Up to where the index was searched for expired values."""
        self._purged_to = b""
        """Up to where all history was dropped before its time, for lack of space; later history comes after it."""
        self.collected_bytes = 0
        """Size of the rows that were read to remove them. Only differences have a meaning."""
        self.expired_rows = 0
        """Rows of expired values that were removed since this was opened."""
        self._prefix = value_prefix(data)
        self._dirty, self._flushing = MemoryTable(), NO_WRITES
        self._gaps = Gaps()
        self._large_stamps: dict[bytes, int] = {}
        """The stamps of large values without expiry that conditions have read since the last flush began."""
        self.unused_bytes = 0
        """Effort of all that reads have examined and not returned. Only differences have a meaning."""

    # ── writes ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def put(self, command: Command, stamp: int, committed: int) -> None:
        """Write a put or a delete at a stamp. `committed` is when its whole batch or transaction took effect (0:
        `stamp`).
        """
        if command.kind == _DELETE:
            self._dirty.put(command.key, stamp, None, 0, committed)
            return
        expires = 0
        if command.ttl_ms:
            expires = command.expiry(self.log_time)
            self._expiries.add(expires)
            self.is_expiring = True
        self._dirty.put(command.key, stamp, command.value, expires, committed)

    def put_all(self, batch: PutBatch, stamp: int) -> None:
        self._dirty.put_all(batch.keys, batch.values, range(stamp, stamp + len(batch)))

    # ── the present ───────────────────────────────────────────────────────────────────────────────────────────────────

    def next_expiry(self) -> Millis:
        """Return when the next value may expire, by the log's time; `memtable.NEVER` if none does."""
        return self._expiries.next_after(self.log_time)

    def read(self, key: bytes) -> Row | None:
        """Return the current value; None if the key does not exist. Raises Corruption."""
        table = self._dirty if key in self._dirty.newest else self._flushing
        version = table.get(key) if key in table.newest else None
        if version is None:
            record = self._engine.get(self._prefix + key)
            if record is None:
                return None
            version = read_current(record)
        stamp, value, expires = version
        if not expires:
            return None if value is None else (stamp, value)
        return (stamp, value, expires) if value is not None and expires > self.log_time else None

    def stamp_of(self, key: bytes) -> int:
        """Return the stamp of the value that a reader would get; 0 if there is none."""
        if key in self._large_stamps and key not in self._dirty.newest:
            return self._large_stamps[key]
        try:
            current = self.read(key)
        except Corruption:
            if not self._is_single_replica:
                raise
            return DAMAGED_ROW_STAMP
        if current is None:
            return 0
        if len(current[1]) > LARGE_VALUE_BYTES and len(current) == 2 and key not in self._dirty.newest:
            self._large_stamps[key] = current[0]
        return current[0]

    def lasting_stamp(self, key: bytes) -> int | None:
        """Return the same for any later time of the log; None if the value expires, or its row is damaged."""
        try:
            row = self.read(key)
        except Corruption:
            return None
        return 0 if row is None else row[0] if len(row) == 2 else None

    def row_stamp(self, key: bytes) -> int:
        """Return the stamp of the key's row, also of a tombstone; 0 if there is none."""
        version = self._dirty.get(key)
        if version is not None:
            return version[0]
        record = self._engine.get(self._prefix + key)
        return 0 if record is None else read_current(record)[0]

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
        `as_of`: the state at that stamp. The rows of the partitions `beside` it are merged in. Raises Corruption,
        HistoryGone, or the RequestTooLarge of `_merged`.
        """
        rows: list[PageRow] = []
        sources = [each._rows(start, end, as_of, UNUSED_BYTES_MAX // (1 + len(beside))) for each in (self, *beside)]
        size, unused_max = 0, self.unused_bytes + UNUSED_BYTES_MAX
        for row in _merged(sources) if beside else sources[0]:
            if isinstance(row, bytes):
                if rows or may_be_empty:
                    return rows, rows[-1][0] + b"\0" if rows else row
                continue
            row_size = len(row[0]) + 16 + (0 if keys_only else len(row[2]))
            is_full = size >= bytes_max or self.unused_bytes >= unused_max or size + row_size > REQUEST_BYTES_MAX
            if rows and (is_full or len(rows) == limit):
                return rows, rows[-1][0] + b"\0"
            size += row_size
            if keys_only:
                self.unused_bytes += len(row[2])
                row = (row[0], row[1], b"", *row[3:])
            rows.append(row)
        return rows, b""

    def digest(self, start: bytes, end: bytes) -> bytes:
        """Return `core.transaction_messages.digest_of` the rows of a range. Raises Corruption."""
        return digest_of(row[:2] for row in self._rows(start, end, 0, UNUSED_BYTES_MAX) if not isinstance(row, bytes))

    def _rows(self, start: bytes, end: bytes, as_of: int, skipped_max: int) -> Iterator[PageRow | bytes]:
        """Yield the rows of a range; and the key to continue at, whenever it has skipped this many bytes."""
        if as_of:
            self._check_kept(as_of, 0)
        now, gaps, pause_at = self.log_time, self._gaps, self.unused_bytes + skipped_max
        time, latest = (wall_of(Stamp(as_of)), as_of) if as_of else (now, STAMP_MAX)
        gaps.follow(self._dirty)
        for first, last in gaps.outside(start, end, as_of or last_stamp_at(Millis(now))):
            finder, key = GapFinder(gaps if self.is_consistent else Gaps(), first), first
            for key, (stamp, value, expires) in self.newest_versions(first, last):
                if value is None or 0 < expires <= now:
                    finder.pass_deleted(key, max(stamp, expires << COUNTER_BITS))
                elif finder.start is not None:
                    finder.end_at_value(key)
                if stamp > latest:
                    if (row := self.read_at(key, as_of)) is not None:
                        yield (key, *row)
                        continue
                elif value is not None and not 0 < expires <= time:
                    yield (key, stamp, value, expires) if expires else (key, stamp, value)
                    continue
                self.unused_bytes += ROW_EFFORT + len(value or b"")
                if self.unused_bytes >= pause_at and (not end or key + b"\0" < end):
                    finder.cut(key + b"\0")
                    pause_at = self.unused_bytes + skipped_max
                    yield key + b"\0"
            if last != end:  # a known gap begins there
                finder.cut(last)
            elif finder.keys:
                finder.cut(key + b"\0")

    @property
    def is_consistent(self) -> bool:
        """Whether all rows are of the same time. Until an interrupted flush is redone, some are newer than others."""
        return self.applied.index >= self._meta.redo_until

    def newest_versions(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, Version]]:
        """Yield the newest version of each key, even if it is a deletion or expired."""
        in_memory = self._newest_in_memory(start, end)
        waiting, prefix_bytes = next(in_memory, None), len(self._prefix)
        last = self._prefix + end if end else table_range(VALUE, self.data)[1]
        for row, record in self._engine.scan(self._prefix + start, last):
            key = row[prefix_bytes:]
            while waiting is not None and waiting[0] < key:
                yield waiting
                waiting = next(in_memory, None)
            if waiting is None or waiting[0] != key:
                yield key, read_current(record)
        if waiting is not None:
            yield waiting
            yield from in_memory

    def _newest_in_memory(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, Version]]:
        """Yield the same of the memory tables. The time depends on the keys that are read, not on all in the tables."""
        dirty, flushing = self._dirty, self._flushing
        for key, _ in groupby(merge(*flushing.runs.between(start, end), *dirty.sort_keys().between(start, end))):
            table = dirty if key in dirty.newest else flushing
            yield key, table.version_at(table.newest[key])

    # ── the past ─────────────────────────────────────────────────────────────────────────────────────────────────

    def read_at(self, key: bytes, as_of: int) -> Row | None:
        """Return what a read at that stamp would have returned. Raises HistoryGone or Corruption."""
        row = self.read(key)
        if row is not None and row[0] <= as_of and len(row) == 2:
            return row  # the usual case: unchanged since then, and it does not expire
        newer = 0
        for happened, (stamp, value, expires) in self._versions_with_times(key):
            if happened <= as_of:
                if value is None or 0 < expires <= wall_of(Stamp(as_of)):
                    return None
                return (stamp, value, expires) if expires else (stamp, value)
            newer += 1
            if newer >= max(self._history.versions, NEWER_VERSIONS_MAX):
                break
            self.unused_bytes += 2 * ROW_EFFORT + len(value or b"")  # and the row that leads to the next version
        self._check_kept(as_of, newer)
        return None

    def _check_kept(self, as_of: int, newer: int) -> None:
        """Check that a key did not exist at `as_of`, if it has `newer` later versions and no older one here.

        Raises HistoryGone if that is unknown.
        """
        if as_of >= self.stamp:
            return
        history, since = self._history, max(self._meta.past_from, self._history.horizon(self.stamp))
        if not history.is_kept:
            raise history.error("old versions are not kept here")
        if as_of < since:
            raise history.error("the state of that time is not kept any more")
        if newer >= history.versions:
            raise history.error(f"the key was written {newer} times since")

    def _versions_with_times(self, key: bytes, before: int = 0) -> Iterator[tuple[int, Version]]:
        """Yield the versions of a key with the stamps at which they took effect, newest first.

        Deletions and expired versions are included. `before` is as in `iter_versions`; 0: everything.
        """
        oldest = before or 1 << 64
        for table in (self._dirty, self._flushing):
            for place in table.places(key):
                if table.stamps[place] >= oldest:
                    continue
                oldest = table.stamps[place]
                version = (oldest, table.values[place], table.expiries.get(place, 0))
                yield table.committed.get(place, oldest), version
        record = self._engine.get(self._prefix + key)
        if record is not None and before and read_current(record)[0] >= before:
            record = self._replaced_by(before, key)
        while record is not None:
            version = read_current(record)
            if version[0] < oldest:  # a flush in progress may have written versions of the tables
                yield committed_of(record), version
            record = self._replaced_by(version[0], key)

    def _replaced_by(self, stamp: int, key: bytes) -> bytes | None:
        """Return the row of the version that the write at that stamp superseded, if it is kept."""
        row = self._engine.get(history_key(self.data, stamp))
        superseded = unpack_superseded(row) if row is not None else None
        if superseded is None or superseded.key != key or superseded.record == DROPPED:
            return None
        return superseded.record

    def versions_of(self, key: bytes) -> list[Version]:
        """Return the versions of a key that are kept, newest first, also expired ones. Raises Corruption."""
        return list(self.iter_versions(key))

    def version_from(self, key: bytes, stamp: int) -> Version | None:
        """Return the version of a key with this stamp; if that is not kept, the next one that is. Raises Corruption."""
        for table in (self._dirty, self._flushing):
            if (place := table.place_of(stamp)) is not None:
                return table.version_at(place)
        later = list(takewhile(lambda version: version[0] >= stamp, self.iter_versions(key)))
        return later[-1] if later else None

    def version_before(self, key: bytes, stamp: int) -> Version | None:
        """Return the version that the write at this stamp has replaced, if it is kept. Raises Corruption."""
        for table in (self._dirty, self._flushing):
            if (place := table.place_of(stamp)) is not None:
                older = table.place_before(place)
                return next(self.iter_versions(key, stamp), None) if older is None else table.version_at(older)
        record = self._replaced_by(stamp, key)
        return None if record is None else read_current(record)

    def iter_versions(self, key: bytes, before: int = 0) -> Iterator[Version]:
        """Yield the same one by one. `before` is the stamp of one of them: only older ones then. Raises Corruption."""
        kept = self._history.versions if self._history.is_kept else 1
        return (version for _, version in islice(self._versions_with_times(key, before), kept))

    def changed_after(self, key: bytes, stamp: int) -> bool:
        """Return whether the key was written or deleted after that stamp, or may have been. Raises Corruption.

        Part of the state machine. Replicas drop deletions at different times. So for a missing key only the time counts
        from which on all replicas certainly have its deletion. An expired value counts as if it had never existed.
        """
        happened, (_, value, expires) = next(self._versions_with_times(key), (0, (0, None, 0)))
        if value is not None and not 0 < expires <= self.log_time:
            return happened > stamp
        remembered = self._history.horizon(self.stamp) if self._history.is_kept else self.stamp
        return stamp < remembered or (value is None and happened > stamp)

    # ── values that have expired ──────────────────────────────────────────────────────────────────────────────────────

    @property
    def keeps_history(self) -> bool:
        return self._history.is_kept

    @property
    def removed_expiry(self) -> int:
        """The latest expiry of a value whose row was removed in a shared group; 0: none was. Raises Corruption."""
        record = self._engine.get(removed_expiry_key(self.data))
        return 0 if record is None else int.from_bytes(verified_body(record, "state meta"))

    def expired_after(self, time: int, key: bytes) -> Iterator[tuple[int, bytes, int]]:
        """Yield expiry, key and stamp of the current versions that have expired after (`time`, `key`), in that order.

        Raises Corruption.
        """
        if not self.is_expiring:
            return
        now, in_memory = self.log_time, []
        self.next_expiry()
        for table in (self._dirty, self._flushing) if self._expiries.passed_in_memory >= time else ():
            in_memory += [(at, table.keys[place]) for place, at in table.expiries.items() if time <= at <= now]
        rows = self._engine.scan(expiry_key(self.data, time, key), expiry_key(self.data, now + 1))
        on_disk = ((expiry_of_row(row), key_of_row(row)) for row, _ in rows)
        for found, _ in groupby(merge(sorted([each for each in in_memory if each > (time, key)]), on_disk)):
            if found <= (time, key):
                continue
            stamp, _, expires = next(self.iter_versions(found[1]), (0, None, 0))
            if expires == found[0]:
                yield expires, found[1], stamp

    # ── removal of outdated rows ──────────────────────────────────────────────────────────────────────────────────────

    def collect(
        self, batch: DiskBatch, rows_max: int = COLLECTED_ROWS_MIN, *, everything: bool = False, start: bytes = b""
    ) -> bytes:
        """Delete some of the history that is outdated (or any), and the tombstones that end there.

        Examines rows from `start` on, and returns where to continue. The state on disk defines outdated: entries
        that a restart applies again must find the tombstones as they were.
        """
        first, end = table_range(HISTORY, self.data)
        start = max(first, start, self._purged_to if everything else b"")
        if everything and self._meta.past_from < self._meta.stamp:
            self._meta = self._meta._replace(past_from=self._meta.stamp)
            self._meta.put(batch, self.data)
        late_enough = history_key(self.data, self._flushed_history.horizon(self._meta.stamp))
        horizon = end if everything else late_enough
        last, bytes_left = b"", self._collected_bytes_max
        for row, record in islice(self._engine.scan(start, min(end, horizon)), rows_max):
            if bytes_left <= 0:
                break
            last, bytes_left = row, bytes_left - len(record)
            if record[:1] == BY_VALUE:  # the usual case
                batch.delete(row)
                continue
            try:
                version = unpack_superseded(record)
            except Corruption:  # outdated, and so short that it contains nothing
                batch.delete(row)
                continue
            stamp = int.from_bytes(row[-8:], "big")
            if version.by_tombstone and row >= late_enough:  # every replica has to keep the deletion for the same time
                if version.record != DROPPED:
                    batch.put(row, pack_superseded(version.key, DROPPED, by_tombstone=True))
                continue
            if version.by_tombstone:
                flushing = self._flushing.get(version.key)
                if flushing is not None and flushing[0] == stamp:
                    continue  # its tombstone is being flushed: once on disk, this row leads to it
                self._collect_tombstone(batch, version.key, stamp)
            batch.delete(row)
        self.collected_bytes += self._collected_bytes_max - bytes_left
        if last:
            start = last + b"\0"
        if everything:
            self._purged_to = start
        return start

    @property
    def _collected_bytes_max(self) -> int:
        return COLLECTED_BYTES_MIN + 2 * self._flushing.size_bytes

    def waits_for_time(self, wall: Millis) -> bool:
        """Return whether rows are outdated by the wall clock, but not yet by the log's time."""
        history, log_time = self._history, self.log_time
        if wall < log_time + IDLE_MS:
            return False
        kept_ms = history.seconds * 1000 if history.is_kept else 0
        ranges = [[history_key(self.data, history.horizon(stamp)) for stamp in (self.stamp, stamp_at(wall))]]
        if self.is_expiring:
            ranges.append([expiry_key(self.data, max(0, time - kept_ms) + 1) for time in (log_time, wall)])
        return any(True for start, end in ranges if start < end for _ in self._engine.scan(start, end))

    def _collect_tombstone(self, batch: DiskBatch, key: bytes, stamp: int) -> None:
        if key in self._flushing.newest or key in self._dirty.newest:
            return
        record = self._engine.get(self._prefix + key)
        try:
            if record is not None and read_current(record)[:2] == (stamp, None):
                batch.delete(self._prefix + key)
        except Corruption:  # reported when it is read
            return

    def remove_expired(self, batch: DiskBatch, rows_max: int = COLLECTED_ROWS_MIN, *, everything: bool = False) -> None:
        """Delete some expired values that are too old for any permitted read of the past.

        `everything`: no reads of the past are permitted. `state_machine.py` describes when a value may be deleted.
        Later writes expire later than everything examined here, so no row is examined twice.
        """
        if not self.is_expiring:
            return
        kept_ms = self._flushed_history.seconds * 1000 if self._flushed_history.is_kept and not everything else 0
        late_enough = expiry_key(self.data, max(0, wall_of(Stamp(self._meta.stamp)) - kept_ms) + 1)
        if late_enough <= self._expired_from:
            return
        removed, bytes_left = 0, self._collected_bytes_max
        for row, _ in islice(self._engine.scan(self._expired_from, late_enough), rows_max):
            if bytes_left <= 0:
                break
            self._expired_from = row + b"\0"
            key = key_of_row(row)
            if key in self._flushing.newest or key in self._dirty.newest:
                continue  # the flush of the newer write removes the row
            record = self._engine.get(self._prefix + key)
            bytes_left -= len(record or b"")
            if record is not None and expiry_of(record) == expiry_of_row(row):
                batch.delete(self._prefix + key)
                self.expired_rows, removed = self.expired_rows + 1, expiry_of_row(row)
            batch.delete(row)
        self.collected_bytes += self._collected_bytes_max - bytes_left
        if removed and self._is_shared:
            with suppress(Corruption):  # a damaged row is replaced
                removed = max(removed, self.removed_expiry)
            batch.put(removed_expiry_key(self.data), with_checksum(removed.to_bytes(8)))
