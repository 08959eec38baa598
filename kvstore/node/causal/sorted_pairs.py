"""A sorted set of pairs, in chunks, so that a change moves only a few hundred of them."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from itertools import islice
from operator import itemgetter
from typing import Final

CHUNK_PAIRS: Final = 512


class SortedPairs[First: (bytes, int)]:
    """Pairs of a value and a key.

    >>> pairs = SortedPairs()
    >>> for pair in (2, b"a"), (1, b"b"), (3, b"c"):
    ...     pairs.add(pair)
    >>> pairs.remove((3, b"c"))
    >>> list(pairs.starting_at(2))
    [(2, b'a')]
    """

    def __init__(self) -> None:
        self._chunks: list[list[tuple[First, bytes]]] = []
        """None is empty."""

    def add(self, pair: tuple[First, bytes]) -> None:
        """Add a pair that it does not have."""
        if not self._chunks:
            self._chunks.append([pair])
            return

        at = self._chunk_of(pair)
        chunk = self._chunks[at]
        insort(chunk, pair)
        if len(chunk) > 2 * CHUNK_PAIRS:
            self._chunks[at : at + 1] = chunk[:CHUNK_PAIRS], chunk[CHUNK_PAIRS:]

    def remove(self, pair: tuple[First, bytes]) -> None:
        """Remove a pair that it has."""
        at = self._chunk_of(pair)
        chunk = self._chunks[at]
        del chunk[bisect_left(chunk, pair)]
        if not chunk:
            del self._chunks[at]

    def starting_at(self, first: First) -> Iterator[tuple[First, bytes]]:
        """Yield the pairs from this value on. The iterator is valid until the next change."""
        start = (first, b"")
        for at in range(self._chunk_of(start), len(self._chunks)):
            chunk = self._chunks[at]
            yield from islice(chunk, bisect_left(chunk, start), None)

    def _chunk_of(self, pair: tuple[First, bytes]) -> int:
        return max(0, bisect_right(self._chunks, pair, key=itemgetter(0)) - 1)
