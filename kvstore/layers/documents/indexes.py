"""Creates, rebuilds and drops the indexes of documents while writers continue.

An index first enters the catalog. A write that has not seen it either commits before that, so that the *backfill* finds
its document, or conflicts and runs again. A hashed index answers queries until its successor is ready.
"""

from collections.abc import Callable, Sequence, Set
from functools import partial
from typing import Final

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.foundation.transactions import is_in_keyspace, keyspace_of, put_until
from kvstore.client.values import codecs
from kvstore.core.errors import InvalidRequest, TransactionTooLarge
from kvstore.indexing.index_format import Index
from kvstore.layers.documents.batches import run_in_batches
from kvstore.layers.documents.claiming import claimed_for_index, remember
from kvstore.layers.documents.entries import IndexCatalog, read_catalog, read_documents, update_entries
from kvstore.layers.documents.layout import CATALOG, DROPPED, DocumentKey, IndexEntry
from kvstore.layers.documents.search import Tx

DELETED_ENTRIES_MAX: Final = 1_000
"""The entries of a dropped index that one transaction deletes."""
_IDS_CODEC: Final = codecs.typed_json(set[str])


async def create_index(space: AsyncDataSpace[bytes], new: Index, rebuild: bool) -> None:
    """Add an index unless the catalog has one with its columns, and finish it. The collection is claimed first."""
    async with claimed_for_index(space):
        await _build(space, new, rebuild)


async def _build(space: AsyncDataSpace[bytes], new: Index, rebuild: bool) -> None:
    index = await _change_catalog(space, partial(_begin, new, rebuild))

    while not index.ready:  # it repeats only if another client has begun a rebuild meanwhile
        keyspace = await space.info()
        scan = space.scan(DocumentKey.PREFIX, keys_only=True, consistency="linearizable")
        keys = [DocumentKey.decode(stored).key async for stored in scan]
        if failed := await run_in_batches(space, partial(_backfill, index), keys, stops_early=True):
            error = next(iter(failed.values()))
            if isinstance(error, TransactionTooLarge):
                await _change_catalog(space, partial(_withdraw, index))
            raise error

        index = await _change_catalog(space, partial(_finish, index), backfilled_id=keyspace.id)


async def drop_index(space: AsyncDataSpace[bytes], field: str) -> None:
    """Remove all indexes with this name. The claim ends with the last index."""

    def remove(catalog: IndexCatalog) -> bool:
        _remove(catalog, lambda index: index.field == field)
        return bool(catalog)

    base = Foundation.of(space)
    has_others = await _change_catalog(space, remove)
    if has_others or not await base.release_claim("documents"):
        return

    catalog = await space.run_transaction(read_catalog)
    if catalog:  # another client has created an index meanwhile
        await base.claim("documents")


def _begin(new: Index, rebuild: bool, catalog: IndexCatalog) -> Index:
    """Return the index to finish."""
    namesakes = [index for index in catalog.values() if index.field == new.field]
    for index in namesakes:
        if index.unique != new.unique:
            raise InvalidRequest(f"{new.field!r} has an index with unique={index.unique}: drop it first")
        if index.is_hashed and new.columns[0].default == []:  # other types may rely on the default that it has
            new.columns[0].default = index.default

    same = [index for index in namesakes if index.has_columns(new.columns)]
    if rebuild:  # the caller knows of documents without entries, so no query may rely on these indexes any more
        for index in (*same, *(each for each in namesakes if each.is_hashed)):
            index.was_ready |= index.ready
            index.ready = False
            index.rebuilds += 1
    if not same:
        return catalog.setdefault(new.id, new)

    # Clients of 1.0 refuse a paired index, so only a rebuild replaces one that they can maintain.
    newest = max(same, key=lambda index: index.is_paired)
    if rebuild and new.replaces(newest):
        new.stored_columns = newest.stored_columns  # other types may rely on their defaults
        return catalog.setdefault(new.id, new)
    return newest


async def _backfill(index: Index, tx: Tx, keys: Sequence[bytes]) -> None:
    catalog = await read_catalog(tx)
    _current(catalog, index)

    beside = [other for other in catalog.values() if other.id != index.id and not index.replaces(other)]
    await update_entries(tx, [index], {}, await read_documents(tx, keys), beside)


def _withdraw(index: Index, catalog: IndexCatalog) -> None:
    """Remove a new index that a document is too large for. While it is listed, a delete has to cover its entries."""
    _remove(catalog, lambda other: other.id == index.id and not other.ready and not other.was_ready)


def _finish(index: Index, catalog: IndexCatalog) -> Index:
    """Let an index answer queries in place of its older forms, and return it."""
    current = _current(catalog, index)
    if current.rebuilds != index.rebuilds:  # a later rebuild may know of documents that this backfill has not seen
        return current

    current.ready, current.was_ready = True, False
    _remove(catalog, current.replaces)
    return current


def _current(catalog: IndexCatalog, index: Index) -> Index:
    if index.id not in catalog:
        raise InvalidRequest(f"the index of {index.field!r} was dropped while it was built: create it again")
    return catalog[index.id]


def _remove(catalog: IndexCatalog, is_unwanted: Callable[[Index], bool]) -> None:
    for name in [name for name, index in catalog.items() if is_unwanted(index)]:
        del catalog[name]


async def _check_not_replaced(tx: Tx, keyspace_id: int) -> None:
    """A restore can bring back the unfinished index, without the entries that were written since its backup."""
    if not await is_in_keyspace(tx, keyspace_id):
        keyspace = await keyspace_of(tx)
        raise InvalidRequest(f"keyspace {keyspace.name!r} was replaced while an index was built: create it again")


async def _change_catalog[T](
    space: AsyncDataSpace[bytes], change: Callable[[IndexCatalog], T], backfilled_id: int | None = None
) -> T:
    """Change the catalog. Then delete the entries of the indexes that this call or an interrupted one has removed.

    `backfilled_id` is the id of the keyspace whose backfill the change relies on.
    """

    async def work(tx: Tx) -> tuple[T, IndexCatalog, set[str]]:
        catalog = await read_catalog(tx)
        if backfilled_id is not None:
            await _check_not_replaced(tx, backfilled_id)

        before, ids = codecs.json.encode(catalog), _ids_in(catalog)
        result = change(catalog)

        # An empty catalog is stored, because a missing one means that the collection was removed (`claiming.py`).
        if (after := codecs.json.encode(catalog)) != before or not catalog:
            await put_until(tx, CATALOG, after, 0)
        return result, catalog, await _change_dropped(tx, added=ids - _ids_in(catalog))

    result, catalog, dropped = await space.run_transaction(work)
    await remember(Foundation.of(space), catalog)

    for index_id in sorted(dropped):
        start: bytes | None = b""
        while start is not None:
            start = await space.run_transaction(_delete_entries, index_id, start)
    return result


async def _delete_entries(tx: Tx, index_id: str, start: bytes) -> bytes | None:
    """Delete some entries of a dropped index from `start` on. Return the next start; None at the end."""
    if index_id not in await _change_dropped(tx):  # another client has finished, or a restore has brought it back
        return None

    scan = tx.scan(IndexEntry.prefix_of(index_id), after=start or None, keys_only=True, limit=DELETED_ENTRIES_MAX)
    names: list[bytes] = [name async for name in scan]
    for name in names:
        await tx.delete(name)

    if len(names) == DELETED_ENTRIES_MAX:
        return names[-1]
    if start:  # a restore may have brought earlier entries back
        return b""
    await _change_dropped(tx, removed={index_id})
    return None


def _ids_in(catalog: IndexCatalog) -> set[str]:
    return {index.id for index in catalog.values()}


async def _change_dropped(tx: Tx, added: Set[str] = frozenset(), removed: Set[str] = frozenset()) -> set[str]:
    """Change and return the ids whose entries are still to be deleted."""
    before = _IDS_CODEC.decode(await tx.get(DROPPED, b"[]"))
    after = before.union(added).difference(removed)

    if after and after != before:
        await put_until(tx, DROPPED, codecs.json.encode(sorted(after)), 0)
    elif after != before:
        await tx.delete(DROPPED)
    return after
