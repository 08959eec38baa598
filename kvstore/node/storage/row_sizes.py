"""Measures the rows of a state in slices, between which no reader of the engine is open."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from kvstore.core.errors import Corruption
from kvstore.storage.engine import Engine
from kvstore.storage.keys import table_range

SLICE_ROWS: Final = 1_000
SLICE_BYTES: Final = 1 << 20
SCAN_ROWS: Final = 10
"""What a heartbeat reads at most, and the number of rows that the start of a scan counts for."""


RowTest = Callable[[bytes], bool]


def measure_rows(engine: Engine, table: bytes, data: int, is_free: RowTest | None = None) -> Iterator[tuple[int, int]]:
    """Yield the number and the bytes of the rows in each slice of a table. Rows that are free count with 0 bytes.

    The scan stops at the key that is last when it begins. It might never catch up with a writer of ascending keys.
    """
    start, end = table_range(table, data)
    with suppress(Corruption):
        end = next((key + b"\0" for key, _ in engine.scan(start, end, reverse=True)), end)
    while start < end:
        rows, size, start = _scan(engine, start, end, is_free)
        yield rows, size


def _scan(engine: Engine, start: bytes, end: bytes, is_free: RowTest | None) -> tuple[int, int, bytes]:
    """Return the rows and bytes of a slice, and the key to continue at. The scrubber handles damage."""
    rows = size = free = 0
    with suppress(Corruption):
        for key, row in engine.scan(start, end):
            if rows >= SLICE_ROWS or size >= SLICE_BYTES:
                return rows, size - free, key
            rows, size = rows + 1, size + len(key) + len(row)
            if is_free is not None and is_free(row):
                free += len(key) + len(row)
    return rows, size - free, end


def continue_pass(slices: Iterator[tuple[int, int]]) -> bool:
    """Read as many slices as one heartbeat may. Return whether the pass has ended."""
    rows = size = 0
    for more_rows, more_bytes in slices:
        rows, size = rows + more_rows, size + more_bytes
        if rows >= SLICE_ROWS or size >= SLICE_BYTES:
            return False
    return True
