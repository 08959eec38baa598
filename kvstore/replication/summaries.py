"""A summary of a set of keys and their states, from which two replicas learn in one message where they differ.

It is an invertible Bloom lookup table (Eppstein et al., "What's the Difference? Efficient Set Reconciliation without
Prior Context", SIGCOMM 2011). Each element is in four cells, and a cell is the XOR of its elements. So in the XOR of
two summaries, all common elements cancel out. A cell that is left with one element shows it, and removing that element
from its other cells uncovers further ones. Unlike with a Merkle tree, neither step grows with the set.

>>> one, other = Summary(), Summary()
>>> for key in b"a", b"b", b"c":
...     one.toggle(element_of(key, b"old"))
>>> for key, state in (b"a", b"old"), (b"b", b"new"):
...     other.toggle(element_of(key, state))
>>> sorted(one.differing_keys(Summary.decode(other.encode())))
[b'b', b'c']
"""

from functools import reduce
from hashlib import blake2b
from operator import xor
from sys import getsizeof
from typing import Final

SECTIONS: Final = 4
SECTION_CELLS: Final = 128
"""An element has one cell in each section. Together they show some 350 elements, of which a changed key has two."""
HASH_BYTES: Final = 8
_MARK: Final = b"\1"
"""It keeps the zeros with which a key begins."""


def element_of(key: bytes, state: bytes) -> int:
    """Return the key, a hash of its state, and a checksum of both, by which a cell with one element is recognised."""
    content = _MARK + key + _hash(state)
    return int.from_bytes(content + _hash(content))


class Summary:
    def __init__(self, cells: list[int] | None = None) -> None:
        self._cells = cells or [0] * (SECTIONS * SECTION_CELLS)
        self.size_bytes = getsizeof(self._cells)

    def copy(self) -> "Summary":
        return Summary(self._cells.copy())

    def toggle(self, element: int) -> None:
        """Add an element, or remove one that it has."""
        for place in _places_of(element):
            before = self._cells[place]
            self._cells[place] ^= element
            self.size_bytes += getsizeof(self._cells[place]) - getsizeof(before)

    def digest(self) -> bytes:
        return _hash(_bytes_of(reduce(xor, self._cells[:SECTION_CELLS])))

    def encode(self) -> list[bytes]:
        return list(map(_bytes_of, self._cells))

    @classmethod
    def decode(cls, encoded: list[bytes]) -> "Summary":
        return cls(list(map(int.from_bytes, encoded)))

    def differing_keys(self, other: "Summary") -> set[bytes] | None:
        """Return the keys of the elements that only one of two summaries has; None if there are too many."""
        if other is self:
            return set()
        if not len(self._cells) == len(other._cells) == SECTIONS * SECTION_CELLS:
            return None
        rest = Summary(list(map(xor, self._cells, other._cells)))

        found: set[int] = set()
        places = [place for place, cell in enumerate(rest._cells) if cell]
        while places:
            cell = rest._cells[places.pop()]
            data = _bytes_of(cell)
            if cell and cell not in found and data[-HASH_BYTES:] == _hash(data[:-HASH_BYTES]):
                found.add(cell)
                rest.toggle(cell)
                places += _places_of(cell)
        return None if any(rest._cells) else {_bytes_of(each)[len(_MARK) : -2 * HASH_BYTES] for each in found}


def _places_of(element: int) -> list[int]:
    """Each byte of the checksum chooses the cell in one section."""
    return [section * SECTION_CELLS + (element >> 8 * section) % SECTION_CELLS for section in range(SECTIONS)]


def _bytes_of(cell: int) -> bytes:
    return cell.to_bytes((cell.bit_length() + 7) // 8)


def _hash(data: bytes) -> bytes:
    return blake2b(data, digest_size=HASH_BYTES).digest()
