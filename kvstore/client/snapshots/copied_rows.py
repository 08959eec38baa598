"""CopiedRows: the rows of keyspaces in leader mode, and the keys among them that have changed, in bounded memory."""

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import groupby
from operator import itemgetter
from typing import Final

from kvstore.data_model.commands import StoredValue

KeyAndRow = tuple[bytes, StoredValue | None]

CACHE_KIB: Final = 8 << 10
BATCH_KEYS: Final = 1_000
BATCH_BYTES: Final = 8 << 20

_TABLES: Final = f"""
    PRAGMA cache_size = -{CACHE_KIB};
    PRAGMA journal_mode = OFF;
    CREATE TABLE rows (space, key, stamp, value, expires, PRIMARY KEY (space, key));
    CREATE INDEX expiring ON rows (expires) WHERE expires > 0;
    CREATE TABLE changed (space, key, size, PRIMARY KEY (space, key)) WITHOUT ROWID;
    CREATE TABLE being_read (space, key, size);
"""


class CopiedRows:
    """A temporary SQLite database, which moves to a file when it outgrows its cache. Its methods raise OSError.

    `space` is a number that the caller gives each keyspace.
    """

    def __init__(self) -> None:
        self._db = sqlite3.connect("")
        self._db.executescript(_TABLES)

    def store(self, space: int, rows: Sequence[KeyAndRow]) -> None:
        """Add or replace rows, and remove the keys that have none."""
        present = ((space, key, row.stamp, row.value, row.expires) for key, row in rows if row is not None)
        absent = ((space, key) for key, row in rows if row is None)
        with _explained():
            self._db.executemany("REPLACE INTO rows VALUES (?, ?, ?, ?, ?)", present)
            self._db.executemany("DELETE FROM rows WHERE space = ? AND key = ?", absent)

    def read(self, space: int) -> Iterator[KeyAndRow]:
        """Yield the rows in the order of their keys."""
        query = "SELECT key, stamp, value, expires FROM rows WHERE space = ? ORDER BY key"
        with _explained():
            for key, stamp, value, expires in self._db.execute(query, [space]):
                yield key, StoredValue(stamp, value, expires)

    def mark_changed(self, space: int, keys_and_sizes: Iterable[tuple[bytes, int]]) -> None:
        with _explained():
            self._db.executemany("REPLACE INTO changed VALUES (?, ?, ?)", ((space, *each) for each in keys_and_sizes))

    def mark_expired(self, wall: int) -> None:
        """Mark the rows that expire up to this time. No feed reports that change."""
        expired = "SELECT space, key, length(value) FROM rows WHERE expires > 0 AND expires <= ?"
        with _explained():
            self._db.execute(f"INSERT OR IGNORE INTO changed {expired}", [wall])

    @property
    def has_changed_keys(self) -> bool:
        with _explained():
            return self._db.execute("SELECT 1 FROM changed LIMIT 1").fetchone() is not None

    def changed_keys(self, *, unmarks: bool) -> Iterator[tuple[int, list[bytes]]]:
        """Yield the keys that are marked now, in batches of one space. Keys may be marked meanwhile."""
        with _explained():
            self._db.execute("DELETE FROM being_read")
            self._db.execute("INSERT INTO being_read SELECT * FROM changed ORDER BY space, key")
            if unmarks:
                self._db.execute("DELETE FROM changed")

            for space, marked in groupby(self._db.execute("SELECT * FROM being_read ORDER BY rowid"), itemgetter(0)):
                batch: list[bytes] = []
                batch_bytes = 0
                for _, key, size in marked:
                    if len(batch) == BATCH_KEYS or batch_bytes >= BATCH_BYTES:
                        yield space, batch
                        batch = []
                        batch_bytes = 0
                    batch.append(key)
                    batch_bytes += size
                yield space, batch

    def clear(self) -> None:
        with _explained():
            self._db.execute("DELETE FROM rows")
            self._db.execute("DELETE FROM changed")

    def close(self) -> None:
        self._db.close()


@contextmanager
def _explained() -> Iterator[None]:
    try:
        yield
    except sqlite3.OperationalError as error:
        raise OSError(0, f"the temporary copy of the keys failed ({error}); TMPDIR names its folder") from error
