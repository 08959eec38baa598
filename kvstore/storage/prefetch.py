"""Prefetcher: brings rows into memory before a step reads them, so that the step does not wait for the disk.

Work names the rows that it is about to read, as `Keys` and `Span`s. While the engine is *warm*, the prefetcher reads a
small sample of them, and the work goes on at once. It is *cold* while reads often have to wait for the disk.
The work then gets a `Load`, and runs in a later step, when that is done.

A load returns no data and changes none. If it names the wrong rows, or their pages are evicted again, the step is only
slower.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

UNCHECKED_BYTES_MAX: Final = 16 << 10
"""Of the requests and messages of a warm node, one is sampled whenever this many bytes of them have arrived."""
KEY_BYTES: Final = 64
"""What a key counts towards that, if the size of its request is not known."""
UNLIMITED: Final = 1 << 60


class Keys(NamedTuple):
    """Single rows. `to_rows` turns any selection of the `keys` into row keys, so that a sample costs little."""

    keys: Sequence[bytes]
    to_rows: Callable[[Sequence[bytes]], Iterable["bytes | Span"]]

    @classmethod
    def under(cls, prefix: bytes, keys: Sequence[bytes]) -> "Keys":
        return cls(keys, lambda selected: map(prefix.__add__, selected))


class Span(NamedTuple):
    """The first rows from `start` to before `end`, up to either limit, and the row that exceeds it."""

    start: bytes
    end: bytes
    rows_max: int = UNLIMITED
    bytes_max: int = UNLIMITED
    refers_to: "RefersTo | None" = None
    """Towards `rows_max`, a row counts as the rows that it refers to, if there are several. The span also ends when
    those have `bytes_max`.
    """

    @classmethod
    def of_row(cls, row_key: bytes, refers_to: "RefersTo") -> "Span":
        return cls(row_key, row_key + b"\0", refers_to=refers_to)


RefersTo = Callable[[bytes, bytes], Iterable[bytes | Span]]
"""Gets a row with its key, and returns the rows that the reader looks up for it: their keys, or `Span.of_row` if they
refer to others. It runs on any thread, and an error ends the load.
"""
Rows = Iterable[Keys | Span]


class Load:
    """Rows on their way into memory. The node gets a step when it `is_done`."""

    def __init__(self) -> None:
        self.is_done = False
        self.is_cancelled = False
        """Set by its owner if the rows are no longer needed."""


class Prefetcher:
    """This class is always warm, as an engine in memory is. `lmdb_engine/page_loader.py` extends it."""

    def __init__(self) -> None:
        self.is_cold = False
        self._unchecked_bytes = 0
        self._loads: WeakKeyDictionary[object, Load] = WeakKeyDictionary()

    def load(self, rows: Rows, *, is_background: bool = False) -> Load | None:
        """Begin to load rows. Return None if they can be read at once. Background loads yield the disk to others."""
        return None

    def is_worth_checking(self, size_bytes: int) -> bool:
        """Return whether to call `load` for a request of this size. Finding its rows takes some microseconds."""
        self._unchecked_bytes += size_bytes
        if self._unchecked_bytes < UNCHECKED_BYTES_MAX:
            return self.is_cold
        self._unchecked_bytes = 0
        return True

    def is_loaded(self, reader: object, rows: Rows, *, is_background: bool = True) -> bool:
        """Return whether a reader may read these rows now. If not, it has to ask again later for the same rows."""
        load = self._loads.get(reader) or self.load(rows, is_background=is_background)
        if load is None:
            return True
        if load.is_done:
            self._loads.pop(reader, None)
            return True
        self._loads[reader] = load
        return False

    def forget(self, reader: object) -> None:
        """Cancel the load of a reader that will ask for other rows than it did last."""
        if (load := self._loads.pop(reader, None)) is not None:
            load.is_cancelled = True
