"""The audit: adds up the key checksums of all rows, and compares them with the total in the file's summary.

It finds what no read can: rows that are gone without a trace, and a page that has kept its earlier content. The rows of
such a page are valid, but they are not those that were committed.

A snapshot of a large file would pin its pages for hours. So each slice reads the latest rows, and the writer reports
its changes to the part that was already read.
"""

from itertools import compress
from threading import Lock

from kvstore.storage.engine import AFTER_ALL_KEYS
from kvstore.storage.lmdb_engine.checked_rows import CheckedRows, FileHealth, WrittenRows
from kvstore.storage.lmdb_engine.key_checksums import Summary, key_checksum


class Audit:
    def __init__(self, health: FileHealth, summary: Summary) -> None:
        self._health = health
        self._lock = Lock()
        self.summary = summary
        """That of the last commit."""
        self.position = b""
        self._total = 0
        """The sum of the key checksums before `position`."""

    def on_commit(self, rows: WrittenRows) -> None:
        """Called on the writer's thread."""
        with self._lock:
            self.summary = rows.summary
            if self.position:
                self._total += sum(compress(rows.differences, map(self.position.__gt__, rows.changed_keys)))

    def read_slice(self, rows: CheckedRows, rows_max: int, bytes_max: int) -> int | None:
        """See `Engine.audit`. Also raises lmdb.Error."""
        with self._lock:
            if rows.summary != self.summary:
                return 0  # a commit is ending, and only one of the two has it yet

            page, self.position = rows.page(self.position, rows_max, bytes_max)
            self._total += sum(key_checksum(key, value) for key, value in page if key < self.summary.end)
            if self.position != AFTER_ALL_KEYS:
                return sum(len(key) + len(value) for key, value in page)

            total = self._total
            self.position = b""
            self._total = 0
            if total != self.summary.total:
                raise self._health.report("rows are missing or outdated, as after a write that the disk has lost")
            return None
