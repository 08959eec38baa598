"""Reads rows only to bring their pages into memory, for the threads of `page_loader.py`.

A load is a queue of row keys and of spans, which are ranges of rows (`storage/prefetch.py`). The rows of a span may
refer to others, which are read, too. Several threads may share a load, each with its own transaction.
"""

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final, NamedTuple

import lmdb

from kvstore.storage.lmdb_engine.key_checksums import KEY_CHECKSUM_BYTES
from kvstore.storage.prefetch import Span

_OVERFLOW_BYTES: Final = 4_080
"""A larger value takes several pages."""


class _References:
    """What the rows of one span refer to, directly or not. Each is read once, and together up to its `bytes_max`."""

    def __init__(self, span: Span) -> None:
        self.bytes_left = span.bytes_max
        self._known: set[bytes] = set()

    def add(self, others: Iterable[bytes | Span]) -> list["_Referred"]:
        """Record rows that are referred to, and return those that were not known yet."""
        by_key = {each if isinstance(each, bytes) else each.start: each for each in others}
        new = [_Referred(each, self) for key, each in by_key.items() if key not in self._known]
        self._known.update(by_key)
        return new


class _Referred(NamedTuple):
    row: bytes | Span
    references: _References


class _Rest(NamedTuple):
    """The part of a span that is not read yet."""

    span: Span
    references: _References


Items = deque[bytes | Span | _Referred | _Rest]


class RowReader:
    """Takes the items of a load from the left. What it finds goes there, too, so rows are read in the step's order."""

    def __init__(
        self,
        transaction: "lmdb.Transaction[memoryview]",
        checksums_end: bytes,
        items: Items,
        must_stop: Callable[[], bool],
    ) -> None:
        """The rows before the key `checksums_end` have key checksums. They are left for the step to verify."""
        self._transaction = transaction
        self._checksums_end = checksums_end
        self._items = items
        self._must_stop = must_stop

    def run(self) -> None:
        """Raises lmdb.Error, and what `refers_to` raises."""
        with suppress(IndexError):  # other threads take items, too
            while not self._must_stop():
                item = self._items.popleft()
                if isinstance(item, bytes):
                    self._read_row(item)
                elif isinstance(item, Span):
                    self._read_neighbours(item.start)
                    self._read_span(item, _References(item))
                elif item.references.bytes_left <= 0:
                    continue
                elif isinstance(item, _Rest):
                    self._read_span(*item)
                else:
                    self._read_referred(*item)

    def _read_row(self, key: bytes) -> memoryview | None:
        if (value := self._transaction.get(key)) is not None:
            self._touch_last_page(value)
        else:
            self._read_neighbours(key)
        return value

    def _read_neighbours(self, key: bytes) -> None:
        """Read the rows on both sides of a key, by which the step checks that it is absent (`checked_rows.py`)."""
        cursor = self._transaction.cursor()
        if has_next := cursor.set_range(key):
            self._touch_last_page(cursor.value())
            if cursor.key() == key:
                return
        if cursor.prev() if has_next else cursor.last():
            self._touch_last_page(cursor.value())

    def _read_referred(self, row: bytes | Span, references: _References) -> None:
        key = row if isinstance(row, bytes) else row.start
        if (value := self._read_row(key)) is None:
            return
        references.bytes_left -= len(key) + len(value)
        if isinstance(row, Span) and row.refers_to is not None:
            self._items.extendleft(references.add(row.refers_to(key, self._value_of(key, value)))[::-1])

    def _read_span(self, span: Span, references: _References) -> None:
        """Read rows until one refers to others, or the turn ends."""
        start, end, rows_left, bytes_left, refers_to = span
        check_at = bytes_left

        cursor = self._transaction.cursor()
        for found, value in cursor.iternext() if cursor.set_range(start) else ():
            key = found.tobytes()
            self._touch_last_page(value)
            if key >= end or rows_left <= 0 or bytes_left <= 0:
                return

            others = [] if refers_to is None else [*refers_to(key, self._value_of(key, value))]
            rows_left -= len(others) or 1
            bytes_left -= len(key) + len(value)

            is_stopped = False
            if bytes_left <= check_at:  # about once for each page
                check_at = bytes_left - _OVERFLOW_BYTES
                is_stopped = self._must_stop()

            # The rows that this one refers to are read next, and then the rest of the span.
            following = key + b"\0"
            if others or is_stopped or following == end:
                rest = span._replace(start=following, rows_max=rows_left, bytes_max=bytes_left)
                later = [_Rest(rest, references)] if following < end else []
                self._items.extendleft([*later, *references.add(others)[::-1]])
                return

    def _touch_last_page(self, value: memoryview) -> None:
        """py-lmdb touches every 4,096th byte of a value, which may miss its last page. A search for the last byte
        reads that page without the interpreter lock.
        """
        if len(value) > _OVERFLOW_BYTES:
            self._transaction.get(value[-1:])

    def _value_of(self, key: bytes, stored: memoryview) -> bytes:
        row = stored.tobytes()
        return row[KEY_CHECKSUM_BYTES:] if key < self._checksums_end else row
