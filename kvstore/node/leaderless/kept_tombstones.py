"""Counts the deleted or expired keys whose rows stay, because a transaction has written them (`core/intents.py`)."""

from typing import Final

from kvstore.core.causality import decode, fully_expired_at
from kvstore.core.ids import Instant
from kvstore.core.intents import last_commit_of
from kvstore.replication.table_scans import SCAN_BYTES, SCAN_RECORDS, ScannedTable, readable_page

PAUSE_MS: Final = 30_000


class KeptTombstones:
    """Reads the records of one replica in passes."""

    def __init__(self) -> None:
        self.count = 0
        """The result of the last complete pass."""
        self.due_at = 0
        self._found = 0
        self._cursor = b""

    def read_page(self, now: Instant, table: ScannedTable) -> None:
        if not table.is_page_loaded(self, self._cursor, SCAN_RECORDS, SCAN_BYTES):
            return
        records, self._cursor, _ = readable_page(table, self._cursor, b"", SCAN_RECORDS, SCAN_BYTES)
        for _, record in records:
            versions = decode(record)
            if last_commit_of(versions) and (gone_at := fully_expired_at(versions)) is not None:
                self._found += gone_at <= now.wall
        if not self._cursor:
            self.count = self._found
            self._found = 0
            self.due_at = now.monotonic + PAUSE_MS
