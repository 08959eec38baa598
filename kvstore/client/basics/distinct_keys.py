"""Finds the keys that a bulk write repeats, in bounded memory."""

import sqlite3
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Any, Final

CACHE_KIB: Final = 32 << 10
"""Holds a million short keys. Beyond the cache, a scattered key takes about three times as long."""
PARAMETERS_MAX: Final = 800
"""One for each key. SQLite before 3.32 allows 999 in a statement."""


class DistinctKeys:
    """A set of keys in a temporary SQLite database, which moves to a file when it outgrows its cache."""

    def __init__(self) -> None:
        self._db = sqlite3.connect("")
        self._db.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
        self._db.execute("CREATE TABLE keys (key BLOB PRIMARY KEY, label) WITHOUT ROWID")

    def add(self, keys: Iterable[tuple[str, bytes]]) -> int:
        """Add keys, each after its keyspace, and return how many were new. Raises OSError."""
        cells = [_prefix_of(keyspace) + key for keyspace, key in keys]

        # A statement with many rows takes half the time of one for each row.
        new = 0
        for first in range(0, len(cells), PARAMETERS_MAX):
            some = cells[first : first + PARAMETERS_MAX]
            rows = ", ".join(["(?, NULL)"] * len(some))
            new += self._change(f"INSERT OR IGNORE INTO keys VALUES {rows}", [some])
        return new

    def label(self, keys: Iterable[tuple[str, bytes, str | None]]) -> None:
        """Replace the labels of keys. Raises OSError."""
        rows = ((_prefix_of(keyspace) + key, label) for keyspace, key, label in keys)
        self._change("REPLACE INTO keys VALUES (?, ?)", rows)

    def has(self, keyspace: str, key: bytes) -> bool:
        found = self._db.execute("SELECT 1 FROM keys WHERE key = ?", [_prefix_of(keyspace) + key])
        return found.fetchone() is not None

    def labelled(self, count_max: int) -> list[tuple[str, bytes]]:
        """Return the first keys that have a label, each after its keyspace."""
        rows = self._db.execute("SELECT key FROM keys WHERE label NOTNULL ORDER BY key LIMIT ?", [count_max])
        parts = (cell.partition(b"\0") for (cell,) in rows)
        return [(keyspace.decode(), key) for keyspace, _, key in parts]

    def count_labels(self) -> dict[str, int]:
        return dict(self._db.execute("SELECT label, count(*) FROM keys WHERE label NOTNULL GROUP BY label"))

    def _change(self, statement: str, rows: Iterable[Sequence[Any]]) -> int:
        try:
            return self._db.executemany(statement, rows).rowcount
        except sqlite3.OperationalError as error:
            raise OSError(0, f"the temporary file of its keys failed ({error}); TMPDIR names its folder") from error

    def clear(self) -> None:
        self._db.execute("DELETE FROM keys")

    def close(self) -> None:
        self._db.close()


@lru_cache
def _prefix_of(keyspace: str) -> bytearray:
    """Keyspace and key share a column, which is quicker to compare. For bytes, sqlite3 would look for an adapter."""
    return bytearray(f"{keyspace}\0".encode())
