"""Finds the documents of `find`, `page` and `count`, in the order of their positions.

A search goes through the positions (`query.py`) in rounds. Each round lists entries of the index that
has the fewest in that part of the range, and reads their documents. An entry may be stale, so only the document decides
on a match and on its position.

The last entry that a round lists is its *horizon*: the round has all documents before it, and the next one begins
there. Long entries are cut, and those that are equal up to the cut are in no order. They all have the same horizon, so
one round reads them together and sorts them.

A document with siblings has the first position of those that match, as a list has that of its first element.
"""

from asyncio import gather
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextvars import ContextVar
from itertools import batched
from math import inf
from operator import attrgetter
from typing import Final, NamedTuple, Protocol

from kvstore.client.aio.transaction import AsyncTransactionSpace
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.values.records import Record
from kvstore.core.errors import RequestTooLarge
from kvstore.core.limits import KEY_BYTES_MAX
from kvstore.core.ranges import range_after
from kvstore.indexing.index_format import Index, parsed
from kvstore.layers.documents.layout import DocumentKey, IndexEntry
from kvstore.layers.documents.query import Query, Source

Tx = AsyncTransactionSpace[bytes]
Entries = list[tuple[bytes, bytes]]
"""The stored keys of entries, each with the key of its document."""
ROUND_KEYS: Final = 1_000
"""The number of entries up to which rounds grow, unless one makes no progress."""
GROWTH: Final = 4
READ_KEYS: Final = 256
"""The number of documents that are read together, and so before their size is known."""
held_bytes_max: Final = ContextVar("held_bytes_max", default=inf)
"""The size that the documents of one round may have, and also those that a search has found."""


class Match(NamedTuple):
    position: bytes
    key: bytes
    data: bytes
    conflict: Record[bytes] | None = None
    """The record of a document whose siblings differ. `data` is the one that has the position."""


Stored = bytes | Record[bytes]
"""A document, or the record of one whose siblings differ."""


class Rows(Protocol):
    """Where a search reads. The keys are those of `layout.py`."""

    @property
    def prefix(self) -> bytes: ...

    def scan(self, start: bytes, end: bytes, limit: int) -> AsyncIterator[tuple[bytes, Stored]]:
        """Yield the first documents of a range."""

    async def get_many(self, keys: Iterable[bytes]) -> Mapping[bytes, Stored]:
        """Return the documents that exist."""

    async def entries(self, index: Index, start: bytes, end: bytes, limit: int) -> tuple[Entries, Iterable[bytes]]:
        """Return the first entries of a range, and the keys of the documents that may match without an entry."""

    async def holders(self, entries: Iterable[bytes]) -> Iterable[bytes]:
        """Return the keys in these entries of a unique index."""

    async def peek(self, index: Index, start: bytes, end: bytes, limit: int) -> list[bytes]:
        """Return the first entries of a range for an estimate."""


class TransactionRows:
    """The rows of a transaction."""

    def __init__(self, tx: Tx) -> None:
        self._tx = tx
        self._base = Foundation.of(tx)
        self.prefix = self._base.prefix

    def scan(self, start: bytes, end: bytes, limit: int) -> AsyncIterator[tuple[bytes, bytes]]:
        return self._tx.scan(start=start, end=end, limit=limit)

    async def get_many(self, keys: Iterable[bytes]) -> Mapping[bytes, bytes]:
        return await self._tx.get_many(keys)

    async def entries(self, index: Index, start: bytes, end: bytes, limit: int) -> tuple[Entries, Iterable[bytes]]:
        return await _collect(self.scan(start, end, limit)), ()

    async def holders(self, entries: Iterable[bytes]) -> Iterable[bytes]:
        return (await self._tx.get_many(entries)).values()

    async def peek(self, index: Index, start: bytes, end: bytes, limit: int) -> list[bytes]:
        # Any choice gives the right result. So this scan is no part of the transaction, where it would conflict.
        return [key async for key in self._base.keys.scan(start=start, end=end, limit=limit, keys_only=True)]


class _Range(NamedTuple):
    """The stored keys that a source has for one of its values."""

    start: bytes
    end: bytes
    position: slice
    """The part of such a key that is a position, or the beginning of one."""


async def search(
    rows: Rows, sources: Sequence[Source], query: Query, low: bytes, limit: int | None, keeps_data: bool
) -> tuple[list[Match], bytes | None]:
    """Return the first matching documents from a position on, and the least position of any others; None at the end."""
    first = low = max(low, query.low)
    round_keys = min(limit or ROUND_KEYS, ROUND_KEYS) + 1  # with the horizon
    settled: dict[bytes, Match] = {}
    ahead: dict[bytes, Match] = {}

    while True:
        source = await _most_selective(rows, sources, low, query.high, round_keys)
        documents, horizon = await _read_round(rows, source, low, query.high, round_keys)

        # Without a snapshot, a document may have moved since its entry was listed. It counts once, at its new place.
        for key in [key for key in documents if key not in settled]:
            ahead.pop(key, None)
            match = _match_of(source, query, key, documents[key])
            if match is not None and first <= match.position:
                ahead[key] = match if keeps_data else Match(match.position, key, b"")
        for key in [key for key, match in ahead.items() if horizon is None or match.position < horizon]:
            settled[key] = ahead.pop(key)

        found = (
            sorted(settled.values(), key=attrgetter("position")) if limit or horizon is None else [*settled.values()]
        )
        _check_size(sum(_size_of(match.conflict or match.data) for match in found[:limit]))

        if limit is not None and len(found) >= limit:
            return found[:limit], found[limit].position if len(found) > limit else horizon
        if horizon is None:
            return found, None

        has_advanced = horizon > low
        round_keys = min(round_keys * GROWTH, ROUND_KEYS + 1) if has_advanced else round_keys * GROWTH
        low = max(low, horizon)


def _match_of(source: Source, query: Query, key: bytes, stored: Stored) -> Match | None:
    """Return the first position of a document. Of several siblings that have it, the newest stands for them."""
    conflict = stored if isinstance(stored, Record) else None
    best = None
    for data in _values_of(stored):
        position = source.position(query, key, parsed(data) if source.order or query.wanted else None)
        if position is not None and (best is None or position <= best.position):
            best = Match(position, key, data, conflict)
    return best


def _values_of(stored: Stored) -> list[bytes]:
    return [sibling.value for sibling in stored.siblings] if isinstance(stored, Record) else [stored]


def _size_of(stored: Stored) -> int:
    return len(stored) if isinstance(stored, bytes) else sum(map(len, _values_of(stored)))


def _ranges_of(rows: Rows, source: Source, low: bytes, high: bytes) -> list[_Range]:
    """Return the ranges that have all positions from `low` to before `high`, and maybe some more."""
    base = IndexEntry.prefix_of(source.index.id) if source.index else DocumentKey.PREFIX
    room = KEY_BYTES_MAX - len(rows.prefix + base)
    cut = min(room, source.index.sorted_bytes) if source.index else room

    ranges = []
    for value in map(b"".join, source.values):
        is_end_exact = high and len(value + high) <= cut
        end = base + value + high if is_end_exact else range_after(base + (value + high)[:cut])
        ranges.append(_Range(base + (value + low)[:cut], end, slice(len(base + value), len(base) + cut)))
    return ranges


async def _read_round(
    rows: Rows, source: Source, low: bytes, high: bytes, round_keys: int
) -> tuple[dict[bytes, Stored], bytes | None]:
    """Return the next documents of a source, and the horizon; None at the end."""
    ranges = _ranges_of(rows, source, low, high)
    if source.index is None:
        scanned = [(each, await _collect(rows.scan(each.start, each.end, round_keys))) for each in ranges]
        found, horizon = _before_horizon(scanned, round_keys)
        return {DocumentKey.decode(stored).key: data for stored, data in found}, horizon

    if source.is_lookup:
        keys = list(await rows.holders(IndexEntry(source.index, terms).encode() for terms in source.values))
        horizon = None
    else:
        parts = [(each, await rows.entries(source.index, each.start, each.end, round_keys)) for each in ranges]
        listed, horizon = _before_horizon([(each, entries) for each, (entries, _) in parts], round_keys)
        keys = [key for _, key in listed] + [key for _, (_, unlisted) in parts for key in unlisted]

    documents: dict[bytes, Stored] = {}
    for some in batched(dict.fromkeys(DocumentKey(key).encode() for key in keys), READ_KEYS, strict=False):
        documents |= await rows.get_many(some)
        _check_size(sum(map(_size_of, documents.values())))
    return {DocumentKey.decode(stored).key: data for stored, data in documents.items()}, horizon


def _before_horizon[T](
    parts: Sequence[tuple[_Range, list[tuple[bytes, T]]]], round_keys: int
) -> tuple[list[tuple[bytes, T]], bytes | None]:
    """Return the keys and values of the ranges before the horizon, and the horizon."""
    horizon = min((rows[-1][0][each.position] for each, rows in parts if len(rows) == round_keys), default=None)
    return [row for each, rows in parts for row in rows if horizon is None or row[0][each.position] < horizon], horizon


async def _collect[T: Stored](scan: AsyncIterator[tuple[bytes, T]]) -> list[tuple[bytes, T]]:
    found = []
    size = 0
    async for key, value in scan:
        found.append((key, value))
        size += _size_of(value)
        _check_size(size)
    return found


def _check_size(size: int) -> None:
    if size > (limit := held_bytes_max.get()):
        raise RequestTooLarge(
            f"the query reads more than {limit:,} bytes of documents at once: ask for pages with a lower limit, from "
            "an index that has all fields of the query"
        )


async def _most_selective(rows: Rows, sources: Sequence[Source], low: bytes, high: bytes, limit: int) -> Source:
    """Return the source that ends with the fewest entries, or else that whose next entries reach furthest."""
    if len(sources) == 1:
        return sources[0]

    async def reach_of(source: Source) -> tuple[int, bytes]:
        assert source.index is not None, "all documents are a source only if there is no other"
        positions = []
        for start, end, position in _ranges_of(rows, source, low, high):
            positions += [key[position] for key in await rows.peek(source.index, start, end, limit)]
        positions = sorted(positions)[:limit]
        return -len(positions), max(positions, default=b"")

    reaches = await gather(*map(reach_of, sources))
    return sources[reaches.index(max(reaches))]
