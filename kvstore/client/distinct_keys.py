"""Finds the keys that a bulk write repeats, in bounded memory."""

import sqlite3
from collections.abc import Iterable
from typing import Any


class DistinctKeys:
    """A set of keys in a temporary SQLite database, which moves to a file when it outgrows its cache."""

    def __init__(self) -> None:
        self._db = sqlite3.connect("")
        self._db.execute(
            "CREATE TABLE keys (keyspace TEXT, key BLOB, label, PRIMARY KEY (keyspace, key)) WITHOUT ROWID"
        )

    def add(self, keys: Iterable[tuple[str, bytes]]) -> int:
        """Add keys, each after its keyspace, and return how many were new. Raises OSError."""
        return self._change("INSERT OR IGNORE INTO keys VALUES (?, ?, NULL)", keys)

    def label(self, keys: Iterable[tuple[str, bytes, str | None]]) -> None:
        """Replace the labels of keys. Raises OSError."""
        self._change("REPLACE INTO keys VALUES (?, ?, ?)", keys)

    def count_labels(self) -> dict[str, int]:
        return dict(self._db.execute("SELECT label, count(*) FROM keys WHERE label NOTNULL GROUP BY label"))

    def _change(self, statement: str, rows: Iterable[tuple[Any, ...]]) -> int:
        try:
            return self._db.executemany(statement, rows).rowcount
        except sqlite3.OperationalError as error:
            raise OSError(0, f"the temporary file of its keys failed ({error}); TMPDIR names its folder") from error

    def clear(self) -> None:
        self._db.execute("DELETE FROM keys")

    def close(self) -> None:
        self._db.close()
