"""Finds the documents of `find`, `page` and `count` in a transaction, in the order of their positions.

A search goes through the positions (`query.py`) in rounds. Each round lists entries of the index that
has the fewest in that part of the range, and reads their documents. An entry may be stale, so only the document decides
on a match and on its position.

The last entry that a round lists is its *horizon*: the round has all documents before it, and the next one begins
there. Long entries are cut, and those that are equal up to the cut are in no order. They all have the same horizon, so
one round reads them together and sorts them.
"""

from asyncio import gather
from collections.abc import Sequence
from contextvars import ContextVar
from itertools import batched
from math import inf
from typing import Final, NamedTuple

from kvstore.client.aio.transaction import AsyncTransactionSpace
from kvstore.client.foundation.foundation import Foundation
from kvstore.core.errors import RequestTooLarge
from kvstore.core.limits import KEY_BYTES_MAX
from kvstore.core.ranges import range_after
from kvstore.indexing.index_format import parsed
from kvstore.layers.documents.layout import DocumentKey, IndexEntry
from kvstore.layers.documents.query import Query, Source

Tx = AsyncTransactionSpace[bytes]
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


class _Range(NamedTuple):
    """The stored keys that a source has for one of its values."""

    start: bytes
    end: bytes
    position: slice
    """The part of such a key that is a position, or the beginning of one."""


async def search(
    tx: Tx, sources: Sequence[Source], query: Query, low: bytes, limit: int | None, keeps_data: bool
) -> tuple[list[Match], bytes | None]:
    """Return the first matching documents from a position on, and the least position of any others; None at the end."""
    low = max(low, query.low)
    round_keys = min(limit or ROUND_KEYS, ROUND_KEYS) + 1  # with the horizon
    found: list[Match] = []

    while True:
        source = await _most_selective(tx, sources, low, query.high, round_keys)
        documents, horizon = await _read_round(tx, source, low, query.high, round_keys)

        matches = []
        for key, data in documents.items():
            position = source.position(query, key, parsed(data) if source.order or query.wanted else None)
            if position is not None and low <= position and (horizon is None or position < horizon):
                matches.append(Match(position, key, data if keeps_data else b""))
        found += sorted(matches)
        _check_size(sum(len(match.data) for match in found[:limit]))

        if limit is not None and len(found) >= limit:
            return found[:limit], found[limit].position if len(found) > limit else horizon
        if horizon is None:
            return found, None

        has_advanced = horizon > low
        round_keys = min(round_keys * GROWTH, ROUND_KEYS + 1) if has_advanced else round_keys * GROWTH
        low = max(low, horizon)


def _ranges_of(tx: Tx, source: Source, low: bytes, high: bytes) -> list[_Range]:
    """Return the ranges that have all positions from `low` to before `high`, and maybe some more."""
    base = IndexEntry.prefix_of(source.index.id) if source.index else DocumentKey.PREFIX
    room = KEY_BYTES_MAX - len(Foundation.of(tx).prefix + base)
    cut = min(room, source.index.sorted_bytes) if source.index else room

    ranges = []
    for value in map(b"".join, source.values):
        is_end_exact = high and len(value + high) <= cut
        end = base + value + high if is_end_exact else range_after(base + (value + high)[:cut])
        ranges.append(_Range(base + (value + low)[:cut], end, slice(len(base + value), len(base) + cut)))
    return ranges


async def _read_round(
    tx: Tx, source: Source, low: bytes, high: bytes, round_keys: int
) -> tuple[dict[bytes, bytes], bytes | None]:
    """Return the next documents of a source as the transaction sees them, and the horizon; None at the end."""
    horizon = None
    if source.index is not None and source.is_lookup:
        holders = await tx.get_many(IndexEntry(source.index, terms).encode() for terms in source.values)
        keys = list(holders.values())
    else:
        listed, horizon = await _list_entries(tx, _ranges_of(tx, source, low, high), round_keys)
        if source.index is None:
            return {DocumentKey.decode(stored).key: data for stored, data in listed}, horizon
        keys = [key for _, key in listed]

    documents: dict[bytes, bytes] = {}
    for some in batched(dict.fromkeys(DocumentKey(key).encode() for key in keys), READ_KEYS, strict=False):
        documents |= await tx.get_many(some)
        _check_size(sum(map(len, documents.values())))
    return {DocumentKey.decode(stored).key: data for stored, data in documents.items()}, horizon


async def _list_entries(
    tx: Tx, ranges: Sequence[_Range], round_keys: int
) -> tuple[list[tuple[bytes, bytes]], bytes | None]:
    """Return the keys and values of the ranges before the horizon, and the horizon."""
    parts = [(each, await _scan(tx, each, round_keys)) for each in ranges]
    horizon = min((rows[-1][0][each.position] for each, rows in parts if len(rows) == round_keys), default=None)
    return [row for each, rows in parts for row in rows if horizon is None or row[0][each.position] < horizon], horizon


async def _scan(tx: Tx, what: _Range, limit: int) -> list[tuple[bytes, bytes]]:
    rows = []
    size = 0
    async for key, value in tx.scan(start=what.start, end=what.end, limit=limit):
        rows.append((key, value))
        size += len(value)
        _check_size(size)
    return rows


def _check_size(size: int) -> None:
    if size > (limit := held_bytes_max.get()):
        raise RequestTooLarge(
            f"the query reads more than {limit:,} bytes of documents at once: ask for pages with a lower limit, from "
            "an index that has all fields of the query"
        )


async def _most_selective(tx: Tx, sources: Sequence[Source], low: bytes, high: bytes, limit: int) -> Source:
    """Return the source that ends with the fewest entries, or else that whose next entries reach furthest."""
    if len(sources) == 1:
        return sources[0]

    # Any choice gives the right result. So these scans are no part of the transaction, where they would conflict.
    keys = Foundation.of(tx).keys

    async def reach_of(source: Source) -> tuple[int, bytes]:
        positions = []
        for start, end, position in _ranges_of(tx, source, low, high):
            positions += [key[position] async for key in keys.scan(start=start, end=end, limit=limit, keys_only=True)]
        positions = sorted(positions)[:limit]
        return -len(positions), max(positions, default=b"")

    reaches = await gather(*map(reach_of, sources))
    return sources[reaches.index(max(reaches))]
