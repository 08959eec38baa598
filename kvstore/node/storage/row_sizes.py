"""Measures the rows of a state in slices, between which no reader of the engine is open."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from kvstore.core.errors import Corruption
from kvstore.node.leader.row_format import expiry_of
from kvstore.storage.engine import Engine
from kvstore.storage.keys import table_range

SLICE_ROWS: Final = 1_000
SLICE_BYTES: Final = 1 << 20
SCAN_ROWS: Final = 10
"""What a heartbeat reads at most, and the number of rows that the start of a scan counts for."""


def measure_rows(engine: Engine, table: bytes, data: int, expired_at: int = 0) -> Iterator[tuple[int, int]]:
    """Yield the number and the bytes of the rows in each slice of a table.

    `expired_at`, for the values of leader mode: those that have expired by this time count with 0 bytes.
    """
    start, end = table_range(table, data)
    while start < end:
        rows, size, start = _scan(engine, start, end, expired_at)
        yield rows, size


def _scan(engine: Engine, start: bytes, end: bytes, expired_at: int) -> tuple[int, int, bytes]:
    """Return the rows and bytes of a slice, and the key to continue at. The scrubber handles damage."""
    rows = size = expired_bytes = 0
    with suppress(Corruption):
        for key, row in engine.scan(start, end):
            if rows >= SLICE_ROWS or size >= SLICE_BYTES:
                return rows, size - expired_bytes, key
            rows, size = rows + 1, size + len(key) + len(row)
            if expired_at and 0 < expiry_of(row) <= expired_at:
                expired_bytes += len(key) + len(row)
    return rows, size - expired_bytes, end


def continue_pass(slices: Iterator[tuple[int, int]]) -> bool:
    """Read as many slices as one heartbeat may. Return whether the pass has ended."""
    rows = size = 0
    for more_rows, more_bytes in slices:
        rows, size = rows + more_rows, size + more_bytes
        if rows >= SLICE_ROWS or size >= SLICE_BYTES:
            return False
    return True
