"""Finds the documents of `find` and `page` in a transaction, in the order of their keys.

A search goes through the keys in rounds of growing size. Each round takes its keys from the index that has the fewest
in that part of the range, and reads their documents. An entry may be stale, so only the document decides on a match.
"""

from asyncio import gather
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from kvstore.client.aio.transaction import AsyncTransactionSpace, attempt_of
from kvstore.client.aio.view import view_of
from kvstore.client.document_format import DOCUMENTS, Index, stored_terms
from kvstore.client.rpc.scan import ScanCursor
from kvstore.core.errors import InvalidRequest

Tx = AsyncTransactionSpace[bytes]
STEP_KEYS: Final = 200
"""The number of documents that are read or indexed at once."""
GROWTH: Final = 4


class Wanted(NamedTuple):
    """A field with its default, and the terms of which it must have one."""

    field: str
    default: Any
    terms: frozenset[bytes]

    def matches(self, data: bytes) -> bool:
        return not self.terms.isdisjoint(stored_terms(data, self.field, self.default))


class _Source(NamedTuple):
    """Where the keys of documents are listed: at the end of stored keys, and as the values of unique entries."""

    prefixes: Sequence[bytes]
    unique_entries: Sequence[bytes] = ()


async def search(
    tx: Tx, catalog: dict[str, Index], wanted: Sequence[Wanted] | None, after: bytes | None, limit: int | None
) -> list[tuple[bytes, bytes]]:
    """Return the keys and the data of the first documents behind a key that match. `wanted=None` matches all."""
    sources = [_Source([DOCUMENTS])] if wanted is None else _sources_for(catalog, wanted)
    round_keys = limit or (STEP_KEYS if len(sources) > 1 else None)
    found: list[tuple[bytes, bytes]] = []

    while True:
        source = await _most_selective(tx, sources, after, round_keys)
        keys = await _keys_of(tx, source, after, round_keys)

        for first in range(0, len(keys), STEP_KEYS):
            some = keys[first : first + STEP_KEYS]
            documents = await gather(*(tx.get(DOCUMENTS + key) for key in some))
            for key, data in zip(some, documents, strict=True):
                if data is not None and all(each.matches(data) for each in wanted or ()):
                    found.append((key, data))
            if limit is not None and len(found) >= limit:
                return found[:limit]

        if round_keys is None or len(keys) < round_keys:
            return found
        after = keys[-1]
        round_keys *= GROWTH


def _sources_for(catalog: dict[str, Index], wanted: Sequence[Wanted]) -> list[_Source]:
    """Return the indexes that have all matching documents. Raises InvalidRequest if there is none."""
    sources = []
    for field, default, terms in wanted:
        index = catalog.get(field)
        if index is not None and all(index.has_all(term, default) for term in terms):
            prefixes = [index.entry(term) for term in sorted(terms) if not index.is_unique(term)]
            sources.append(_Source(prefixes, [index.entry(term) for term in sorted(terms) if index.is_unique(term)]))
    if not sources:
        raise InvalidRequest("no field has a finished index: call create_index (after drop_index for a new default)")

    # A unique term has at most one document, and needs no scan.
    return [source for source in sources if not source.prefixes][:1] or sources


async def _most_selective(tx: Tx, sources: list[_Source], after: bytes | None, limit: int | None) -> _Source:
    """Return the source that ends with the fewest keys, or else that whose next keys reach furthest."""
    if len(sources) == 1:
        return sources[0]

    # Any choice gives the right result. So these scans are no part of the transaction, where they would conflict.
    view = view_of(tx)

    async def reach_of(source: _Source) -> tuple[int, bytes]:
        ranges = (view.range_of(prefix, "", "", limit, True, prefix + (after or b"")) for prefix in source.prefixes)
        scans = [view.open_scan(what, view.options) for what in ranges]
        keys = (await _listed_keys(tx, scans, source))[:limit]
        return -len(keys), keys[-1] if keys else b""

    reaches = await gather(*map(reach_of, sources))
    return sources[reaches.index(max(reaches))]


async def _keys_of(tx: Tx, source: _Source, after: bytes | None, limit: int | None) -> list[bytes]:
    """Return the first keys of a source behind a key, as the transaction sees them."""
    view = view_of(tx)
    route = await view.route(view.deadline(None))

    # Every partition sends more rows than its share, so they are keys only. `tx.scan` would transfer their values.
    ranges = (view.range_of(prefix, "", "", limit, True, prefix + (after or b"")) for prefix in source.prefixes)
    scans = [await attempt_of(tx).scan(route, what, lambda: view.deadline(None)) for what in ranges]
    listed = await _listed_keys(tx, scans, source)

    holders = await tx.get_many(source.unique_entries)
    return sorted({*listed, *(key for key in holders.values() if key > (after or b""))})[:limit]


async def _listed_keys(tx: Tx, scans: Sequence[ScanCursor], source: _Source) -> list[bytes]:
    """Read the scans of a source's prefixes, and return the keys of the documents in order."""
    view = view_of(tx)

    async def read(scan: ScanCursor, prefix: bytes) -> list[bytes]:
        keys = []
        while rows := await scan.chunk():
            keys += [view.key_of(row)[len(prefix) :] for row in rows]
        return keys

    try:
        parts = await gather(*map(read, scans, source.prefixes))
    finally:
        for scan in scans:
            scan.close()
    return sorted({key for keys in parts for key in keys})
