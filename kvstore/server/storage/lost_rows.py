"""Records which rows a damaged data file is known to have lost, so that an older directory may supply only those.

Any other key that the file lacks was deleted. The rows of the file are in the order of their keys, so what cannot be
read lies between two intact rows.
"""

from bisect import bisect_left, insort
from operator import attrgetter
from typing import NamedTuple

from kvstore.storage.engine import AFTER_ALL_KEYS
from kvstore.storage.lmdb_engine.key_checksums import has_key_checksum


class _Hole(NamedTuple):
    """What is lost between the keys of two intact rows."""

    after: bytes
    before: bytes
    only_row: bytes | None
    """The stored row, if no more is lost than its key. Its checksum tells which key that was."""


class LostRows:
    """Call `on_intact` or `on_damaged` for each row in the order of the file, and then `on_end`."""

    def __init__(self) -> None:
        self.keys: set[bytes] = set()
        """The keys of the rows whose values are damaged."""
        self._holes: list[_Hole] = []
        self._last_intact = b""
        self._damaged_rows = 0
        self._damaged_row = b""

    def on_damaged(self, row: bytes) -> None:
        """Handle a row whose key may be wrong. An empty one stands for a whole page."""
        self._damaged_rows += 1
        self._damaged_row = row

    def on_intact(self, key: bytes) -> None:
        if self._damaged_rows:
            only_row = self._damaged_row if self._damaged_rows == 1 and self._damaged_row else None
            insort(self._holes, _Hole(self._last_intact, key, only_row), key=attrgetter("after"))
            self._damaged_rows = 0
        self._last_intact = key

    def on_end(self) -> None:
        self.on_intact(AFTER_ALL_KEYS)

    def has(self, key: bytes) -> bool:
        if key in self.keys:
            return True
        earlier_holes = bisect_left(self._holes, key, key=attrgetter("after"))
        if not earlier_holes:
            return False
        hole = self._holes[earlier_holes - 1]
        return key < hole.before and (hole.only_row is None or has_key_checksum(key, hole.only_row))
