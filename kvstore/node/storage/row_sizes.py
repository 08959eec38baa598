"""Reads a table of a partition's rows a little at a time, to count or measure them without delaying requests.

The quota meter, the node's reports and the web page use it. An iterator goes over all rows, and each heartbeat takes
only a few slices from it. No reader of the engine is open between them, so the result is not that of one point in time.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from kvstore.core.errors import Corruption
from kvstore.storage.engine import Engine, Row
from kvstore.storage.keys import table_range
from kvstore.storage.prefetch import Span

SLICE_ROWS: Final = 1_000
SLICE_BYTES: Final = 1 << 20
"""A heartbeat reads up to this many rows or bytes."""
SCAN_ROWS: Final = 10
"""Starting a scan takes as long as reading this many rows."""


class TableScan:
    """Yields the rows and the bytes of each slice of a state's table. Damage ends it: the scrubber handles that.

    The scan stops at the key that is last when it begins. It might never catch up with a writer of ascending keys.
    Slices are empty while it waits for the disk.
    """

    def __init__(self, engine: Engine, table: bytes, storage_id: int) -> None:
        self._engine = engine
        self._start, self._end = table_range(table, storage_id)

    def will_read(self, key: bytes) -> bool:
        return self._start <= key < self._end

    def __iter__(self) -> Iterator[tuple[list[Row], int]]:
        with suppress(Corruption):
            self._end = self._after_last_key()
        while self._start < self._end:
            is_loaded = self._engine.prefetcher.is_loaded(self, [Span(self._start, self._end, SLICE_ROWS, SLICE_BYTES)])
            yield self._read_slice() if is_loaded else ([], 0)

    def _after_last_key(self) -> bytes:
        return next((key + b"\0" for key, _ in self._engine.scan(self._start, self._end, reverse=True)), self._end)

    def _read_slice(self) -> tuple[list[Row], int]:
        rows: list[Row] = []
        size = 0
        start = self._start
        self._start = self._end
        with suppress(Corruption):
            for key, row in self._engine.scan(start, self._end):
                if len(rows) >= SLICE_ROWS or size >= SLICE_BYTES:
                    self._start = key
                    break
                rows.append((key, row))
                size += len(key) + len(row)
        return rows, size


def measure_rows(engine: Engine, table: bytes, storage_id: int) -> Iterator[tuple[int, int]]:
    """Yield the number and the bytes of the rows in each slice of a table."""
    return ((len(rows), size) for rows, size in TableScan(engine, table, storage_id))


def continue_pass(slices: Iterator[tuple[int, int]]) -> bool:
    """Read as many slices as one heartbeat may. Return whether the pass has ended."""
    rows = 0
    size = 0
    for more_rows, more_bytes in slices:
        rows = rows + max(1, more_rows)
        size = size + more_bytes
        if rows >= SLICE_ROWS or size >= SLICE_BYTES:
            return False
    return True
