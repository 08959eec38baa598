"""Reads the pages of a data file without LMDB, which a damaged tree can crash, and which hides their unused parts.

This is the format of LMDB 0.9 on 64-bit machines:

    page    number u64 · pad u16 · flags u16 · lower u16 · upper u16, then an offset u16 for each node.
            The bytes from `lower` to `upper` are unused. A large value has a run of pages with one such head, in which
            their number u32 stands in the place of these two
    meta    a page whose content is: magic u32 · version u32 · two u64 · the record of the tree of free pages · that of
            the main tree · last page u64 · transaction u64. A record has 48 bytes and ends with the number of rows u64
            and the root page u64. The first one begins with the size of a page u32
    node    low u16 · high u16 · flags u16 · key's length u16 · key · data. Of a leaf `high low` is the data's length,
            of a branch `flags high low` is the child's page
    data    the value; if the flag BIG is set, the number of the page where it begins. In the tree of free pages, a
            value is the number of pages u64, and their numbers
"""

import mmap
import os
import re
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from struct import Struct, iter_unpack, unpack_from
from typing import BinaryIO, Final, NamedTuple

from lmdb.verify import VerifyError, verify

from kvstore.core.errors import Corruption
from kvstore.storage.engine import Row

_HEAD_BYTES: Final = 16
_PAGE_SIZES: Final = (4 << 10, 8 << 10, 16 << 10, 32 << 10)
_BRANCH: Final = 1
_LEAF: Final = 2
_RUN: Final = 4
_BIG: Final = 1
_META_PAGES: Final = 2
_MAGIC: Final = 0xBEEFC0DE
_META = Struct("<16xI20xI36xQ32xQQ8xQ")
_HEAD = Struct("<10xHHH")
_NODE = Struct("<HHHH")

_OVERSIZED_VALUE = re.compile(r"header mp_pages \d+ != OVPAGES")
_MISCOUNTED_PAGES = re.compile(r"walked \d+ overflow pages")
_UNUSED_PAGES = re.compile(r"neither reachable nor in the freeDB|further errors suppressed")


class _Meta(NamedTuple):
    magic: int
    page_bytes: int
    free_root: int
    row_count: int
    root: int
    transaction: int


def page_problems(file: Path) -> list[str]:
    """Check the structure of all pages, and return what is wrong."""
    try:
        problems: list[str] = verify(str(file))  # type: ignore[no-untyped-call]
    except (VerifyError, OSError, struct.error) as error:
        return [str(error)]

    # If a transaction puts a large value and then a smaller one, LMDB keeps all pages of the first. py-lmdb takes
    # those for lost. A damaged number of pages gives the first message, too, but leaves no page unused.
    if any(map(_OVERSIZED_VALUE.search, problems)) and any(map(_UNUSED_PAGES.search, problems)):
        harmless = (_OVERSIZED_VALUE, _MISCOUNTED_PAGES, _UNUSED_PAGES)
        return [problem for problem in problems if not any(each.search(problem) for each in harmless)]
    return problems


def has_consecutive_commits(file: Path) -> bool:
    """Return whether the two meta pages follow each other. Otherwise LMDB may take the older one for the newer."""
    with file.open("rb") as data:
        numbers = [meta.transaction for meta in _Pages(data).metas]
    return numbers == [0, 0] or (len(numbers) == 2 and numbers[0] == numbers[1] + 1)


def free_pages(file: Path) -> set[int]:
    """Return the numbers of the free pages, as far as their tree is readable. py-lmdb gives no access to it."""
    free: set[int] = set()
    with file.open("rb") as data, suppress(struct.error):
        pages = _Pages(data)
        for _, value in pages.rows(pages.metas[0].free_root):
            (count,) = unpack_from("<Q", value)
            free.update(unpack_from(f"<{count}Q", value, 8))
    return free


def row_count(file: Path) -> int:
    """Return how many rows the file should have; 0 if no meta page is readable."""
    with file.open("rb") as data:
        return next((meta.row_count for meta in _Pages(data).metas), 0)


def readable_rows(file: Path) -> Iterator[Row]:
    """Yield the stored rows that can be reached from the root. Those of damaged pages may have any content.

    A row with an empty key stands in the place of a page that cannot be read.
    """
    with file.open("rb") as data:
        pages = _Pages(data)
        if pages.metas:
            yield from pages.rows(pages.metas[0].root)


def unused_parts(copy: BinaryIO, page_bytes: int, end: int) -> Iterator[tuple[int, int]]:
    """Yield the start and end of the unused part of each page and run in a compact copy. Raises Corruption.

    Such a file has no free pages up to `end`, and each leaf follows the runs of its large values.
    """
    run_ends: dict[int, int] = {}
    start = _META_PAGES * page_bytes
    while start < end:
        copy.seek(start)
        page = copy.read(page_bytes)
        flags, lower, upper = _HEAD.unpack_from(page)

        run_bytes = (lower | upper << 16) * page_bytes
        if flags & _RUN and 0 < run_bytes <= end - start:
            run_ends[start] = start + run_bytes
            start += run_bytes
            continue
        if not flags & (_BRANCH | _LEAF) or not _HEAD_BYTES <= lower <= upper <= page_bytes:
            raise Corruption(f"nothing was changed: page {start // page_bytes} of the copy has a damaged head")

        # Only the leaf knows where a value ends. Most leaves have no large one, and are not parsed.
        if run_ends:
            for first_page, value_bytes in _large_values(page, lower):
                run_start = first_page * page_bytes
                yield run_start + _HEAD_BYTES + value_bytes, run_ends.pop(run_start)
        yield start + lower, start + upper
        start += page_bytes


def _large_values(leaf: bytes, lower: int) -> Iterator[tuple[int, int]]:
    """Yield the first page and the length of each value that is outside its leaf."""
    for (at,) in iter_unpack("<H", leaf[_HEAD_BYTES : lower & ~1]):
        low, high, flags, key_bytes = _NODE.unpack_from(leaf, at)
        if flags & _BIG:
            yield unpack_from("<Q", leaf, at + _NODE.size + key_bytes)[0], low | high << 16


class _Pages:
    def __init__(self, data: BinaryIO) -> None:
        self._data = data
        self._file_bytes = os.fstat(data.fileno()).st_size

        self.metas: list[_Meta] = []
        """The readable meta pages, the newest first."""
        for offset in 0, *_PAGE_SIZES:  # the file may be from a machine with other pages
            self._page_bytes = offset
            meta = _Meta(*_META.unpack(self._read(1, _META.size).ljust(_META.size)))
            if meta.magic == _MAGIC and offset in (0, meta.page_bytes):
                self.metas.append(meta)
        self._page_bytes = self.metas[-1].page_bytes if self.metas else mmap.PAGESIZE
        self.metas.sort(key=lambda meta: -meta.transaction)

    def rows(self, root: int) -> Iterator[Row]:
        """Yield the rows of a tree in order, and an empty one for each page that cannot be read."""
        waiting = [root]
        visited = set()
        while waiting:
            number = waiting.pop()
            page = self._read(number, self._page_bytes)
            if len(page) < _HEAD_BYTES or number in visited:
                yield b"", b""
                continue
            visited.add(number)

            _, _, flags, lower, _ = unpack_from("<QHHHH", page)
            offsets = [
                at for (at,) in iter_unpack("<H", page[_HEAD_BYTES : lower & ~1]) if at + _NODE.size <= len(page)
            ]
            if not offsets:
                yield b"", b""
            elif flags & _BRANCH:
                waiting += [int.from_bytes(page[at : at + 6], "little") for at in reversed(offsets)]
            else:
                yield from (self._row_at(page, at) for at in offsets)

    def _row_at(self, page: bytes, at: int) -> Row:
        low, high, flags, key_bytes = _NODE.unpack_from(page, at)
        value_at = at + _NODE.size + key_bytes
        value_bytes = low | high << 16

        key = page[at + _NODE.size : value_at]
        if not flags & _BIG:
            return key, page[value_at : value_at + value_bytes]
        first_page = int.from_bytes(page[value_at : value_at + 8], "little")
        return key, self._read(first_page, _HEAD_BYTES + value_bytes)[_HEAD_BYTES:]

    def _read(self, number: int, size_bytes: int) -> bytes:
        """Read from the beginning of a page. Return b"" if the file ends too early, or the disk cannot read it."""
        with suppress(OSError):
            if number * self._page_bytes + size_bytes <= self._file_bytes:
                return os.pread(self._data.fileno(), size_bytes, number * self._page_bytes)
        return b""
