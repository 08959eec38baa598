"""Scans of a replica's table of records: pages that skip damaged rows, and the search for tombstones.

Tombstones that may be collected are the records of keys that are deleted, or were set to expire. `Tombstones`
adds a key when it is deleted or gets a value with a time to live. After a crash, and when there were too many to keep
in memory, a scan over all records finds them, a few at a time.
"""

from collections.abc import Callable, Iterable, Sequence
from heapq import heappop, heappush
from operator import itemgetter
from typing import Final, NamedTuple, Protocol

from kvstore.clocks.causality import Versions, fully_expired_at
from kvstore.clocks.encoding import decode
from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.core.errors import Corruption
from kvstore.core.ids import NEVER, Millis
from kvstore.replication.summaries import Summary

Records = list[tuple[bytes, bytes]]
"""Pairs of key and encoded versions."""


RUN_ROWS_MAX: Final = 1_000
"""Tombstones that a scan reads for one `DeletedRun`, besides those that are cached. They take some 4 ms."""


class DeletedRun(NamedTuple):
    """The first records of a range, up to before the key `end`, are tombstones."""

    end: bytes
    digest: int
    """The XOR of their `record_digest`s; 0 if there are none, and then `end` is the start of the range."""


class PageReader(Protocol):
    """A table with records in the order of their keys."""

    def page(self, start: bytes, end: bytes, limit: int, bytes_max: int) -> tuple[Records, bytes]:
        """Return records from `start` to before `end` (b"": no end), and the key up to which they are complete (b"":
        the end).

        Raises Corruption, with the key among its facts.
        """
        ...


def readable_page(
    table: PageReader, start: bytes, end: bytes, limit: int, bytes_max: int
) -> tuple[Records, bytes, list[bytes]]:
    """Return a page that ends behind the first damaged row, if there is one, and that row's key."""
    try:
        records, upto = table.page(start, end, limit, bytes_max)
        return records, upto, []
    except Corruption as error:
        key = error.facts.get("key")
        if not isinstance(key, bytes) or key < start:
            raise
    records, upto = table.page(start, key, limit, bytes_max) if key > start else ([], b"")
    assert not upto, "the page before a damaged row ends there: the same page has just come to it"
    after = key + b"\0"
    return records, after if not end or after < end else b"", [key]


def filled_page(
    table: PageReader, records: Records, upto: bytes, end: bytes, limit: int, bytes_max: int
) -> tuple[Records, bytes]:
    """Continue a page up to these limits. The table keeps pages short for scans, but a distant copy needs long ones."""
    while upto and len(records) < limit:
        room_bytes = bytes_max - sum([len(key) + len(record) for key, record in records])
        if room_bytes <= 0:
            break
        try:
            more, upto = table.page(upto, end, limit - len(records), room_bytes)
        except Corruption:
            break  # the next page reports the damage
        records = records + more
    return records, upto


class SkippingTable(Protocol):
    """A table whose tombstones a scan can skip."""

    def deleted_run(self, start: bytes, end: bytes, rows_max: int = RUN_ROWS_MAX) -> DeletedRun:
        """Return tombstones with which a range begins, not always all. It reads about `rows_max` rows at most."""
        ...


class EntryPage(NamedTuple):
    entries: Records
    """Pairs of an entry and a key."""
    upto: bytes
    """The entry up to which they are complete."""
    summary: Summary | None = None
    """That of all siblings in the range at the same instant, if it was asked for and the index is complete."""


class IndexedTable(Protocol):
    """A table that derives indexes from its records. Their entries are never replicated or repaired."""

    def entry_page(self, start: bytes, end: bytes, index: bytes, limit: int, *, summarises: bool = False) -> EntryPage:
        """Return entries for the records of a range. The keys in a summary lack the prefix `start`.

        Raises Corruption, or InvalidRequest if the table cannot keep this index.
        """
        ...


class LoadingTable(Protocol):
    """A table whose records may have to come from the disk. After False, a reader asks again at its next tick."""

    @property
    def is_cold(self) -> bool:
        """Whether readers may have to wait, so that ticks should have pauses."""
        ...

    def is_page_loaded(self, reader: object, start: bytes, limit: int, bytes_max: int) -> bool: ...

    def are_loaded(self, reader: object, keys: Sequence[bytes]) -> bool: ...


class ScannedTable(PageReader, LoadingTable, Protocol):
    """The table that holds the records."""

    def known(self, key: bytes) -> Versions:
        """Return the record of a key; EMPTY_VERSIONS if there is none. Raises Corruption."""
        ...

    def digest(self, key: bytes) -> bytes:
        """Return a value that is equal for equal records; b"" if there is none. Raises Corruption."""
        ...


TOMBSTONES_MAX: Final = 100_000
"""Number kept in memory, some 25 MB: those that are due first. The others are found by the next scan."""
EXAMINED_MAX: Final = 1_000
"""Entries that one step examines for keys that are due, a few milliseconds."""
SCAN_RECORDS: Final = 200
"""Records per step of the scan, about half a millisecond."""
SCANNED_PER_WRITE: Final = 3
"""Further records for each tombstone that was written since the last step, so that the scan outruns the writers …"""
SCAN_RECORDS_MAX: Final = 2_000
"""… up to this number."""
SCAN_INTERVAL_MS: Final = 50
"""Time between two steps of the scan."""
SCAN_BYTES: Final = 1 << 20
PILE_SIBLINGS: Final = 16
"""A key with more siblings is due when its first one has expired, however recent its last write is."""
POPPED_MAX: Final = 2_000
"""Limit for the keys that are collected at once to keep up with writers."""


class _DueReader:
    """Tells the loads of due keys from those of the scan."""


class Tombstones:
    """Tombstones by the time when they may be collected: at least `after_ms` after the last write."""

    def __init__(
        self, table: ScannedTable, after_ms: Millis, gone_from: Callable[[Versions], Millis | None] = fully_expired_at
    ) -> None:
        """`gone_from` returns the wall-clock time from which a record may be collected; None: never."""
        self._gone_from = gone_from
        self._table = table
        self._after_ms = after_ms
        self._due: list[tuple[Millis, bytes]] = []
        """A heap. Entries may be outdated (the key was written again); they are checked when they are due."""
        self._first_due: dict[bytes, Millis] = {}
        """The earliest entry of each key. It stands for later ones, so a key that is often written has only one."""
        self._cursor: bytes | None = b""
        """Where the scan over all records continues; None: it is complete."""
        self._scans_again = False
        """Whether another scan follows. One that began again before its end might never reach the last keys."""
        self._since_scan = self._since_pop = 0
        """Tombstones that were recorded since the last `scan_some`, and since the last `pop_due`."""
        self._due_reader = _DueReader()
        self._all_before = NEVER
        """Tombstones due from then on may be missing, because there were too many."""

    def __len__(self) -> int:
        return len(self._due)

    @property
    def is_scanning(self) -> bool:
        """Whether the scan has more records to read."""
        return self._cursor is not None

    @property
    def next_at(self) -> Millis | None:
        """Wall-clock time at which the next tombstone may be collected."""
        first = min(self._due[0][0], self._all_before) if self._due else self._all_before
        return None if first == NEVER else first

    @property
    def none_before(self) -> Millis | None:
        """A time before which no record is due, apart from those that were popped; None during a scan."""
        if self.is_scanning:
            return None
        return NEVER if self.next_at is None else self.next_at

    def postpone_scan(self, none_before: Millis) -> None:
        """At a start: leave out the scan until the time from which records may be due."""
        self._cursor = None
        self._all_before = none_before

    def record(self, key: bytes, versions: Versions) -> None:
        """Record the present versions of a key."""
        due = self._due_at(versions)
        if due is not None:
            self._since_scan += 1
            self._since_pop += 1
            self._put(due, key)

    def retry_at(self, keys: Iterable[bytes], at: Millis) -> None:
        """Retry these keys, which could not be collected yet, at that time."""
        for key in keys:
            self._put(at, key)

    def _put(self, due: Millis, key: bytes) -> None:
        if due >= self._all_before or due >= self._first_due.get(key, NEVER):
            return
        self._first_due[key] = due
        heappush(self._due, (due, key))
        if len(self._due) > TOMBSTONES_MAX:
            kept = TOMBSTONES_MAX * 3 // 4
            self._due.sort(key=itemgetter(0))  # a sorted list is a heap, too
            self._all_before = self._due[kept][0]
            for dropped_due, dropped in self._due[kept:]:
                if self._first_due.get(dropped) == dropped_due:
                    del self._first_due[dropped]
            del self._due[kept:]

    def _due_at(self, versions: Versions) -> Millis | None:
        gone = self._gone_from(versions)
        if gone is None:
            return None
        if gone and len(versions.siblings) > PILE_SIBLINGS:
            return gone  # a key that is written all the time would otherwise keep all its expired values

        newest = max((sibling.timestamp for sibling in versions.siblings), default=0)
        return Millis(max(gone, wall_of(Timestamp(newest)) + self._after_ms))

    def scan_some(self) -> None:
        """Scan some more records."""
        if self._cursor is None:
            return
        count = min(SCAN_RECORDS_MAX, SCAN_RECORDS + SCANNED_PER_WRITE * self._since_scan)
        if not self._table.is_page_loaded(self, self._cursor, count, SCAN_BYTES):
            return
        records, upto, _ = readable_page(self._table, self._cursor, b"", count, SCAN_BYTES)
        for key, record in records:
            self.record(key, decode(record))

        self._cursor = upto or None
        self._since_scan = 0
        if self._cursor is None and self._scans_again:
            self._cursor = b""
            self._scans_again = False

    def _first_due_keys(self, wall: Millis, count: int) -> list[bytes]:
        """Return up to `count` keys that are due, and leave them in the heap."""
        first: list[tuple[Millis, bytes]] = []
        while self._due and self._due[0][0] <= wall and len(first) < count:
            first.append(heappop(self._due))
        for entry in first:
            heappush(self._due, entry)
        return [key for _, key in first]

    def pop_due(self, wall: Millis, count: int) -> dict[bytes, bytes]:
        """Remove and return keys that may be collected now, with the digests of their records.

        They are up to `count`, and more after many writes, so that they are removed faster than they come.
        """
        found: dict[bytes, bytes] = {}
        most = min(POPPED_MAX, count + 2 * self._since_pop)
        if not self._table.are_loaded(self._due_reader, self._first_due_keys(wall, most)):
            return found
        self._since_pop = 0

        for _ in range(max(most, EXAMINED_MAX)):
            if not self._due or self._due[0][0] > wall or len(found) == most:
                break
            queued, key = heappop(self._due)
            if self._first_due.get(key) != queued:
                continue  # an earlier entry of the key has replaced this one
            del self._first_due[key]

            # The key may have been written since it was queued, so its present record decides.
            try:
                due = self._due_at(self._table.known(key))
                if due is not None and due > wall:
                    self._put(due, key)
                elif due is not None and (digest := self._table.digest(key)):
                    found[key] = digest
            except Corruption:
                continue

        # Tombstones that did not fit into the heap are due now, and only a scan of all records finds them.
        if self._all_before <= wall and (not self._due or self._due[0][0] > wall):
            self._scans_again = bool(self._cursor)
            self._cursor = self._cursor or b""
            self._all_before = NEVER
        return found
