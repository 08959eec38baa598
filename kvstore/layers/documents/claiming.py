"""The claim of a collection (`core/claims.py`). One without an index has nothing to protect, and claims nothing."""

from collections.abc import Sequence
from typing import Any

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.foundation.foundation import Foundation
from kvstore.core.errors import InvalidRequest, KvError
from kvstore.core.text_format import quoted
from kvstore.layers.documents.batches import run_in_batches
from kvstore.layers.documents.entries import (
    IndexCatalog,
    delete_stale_entries,
    read_catalog,
    read_documents,
    update_entries,
)
from kvstore.layers.documents.layout import CATALOG, DocumentKey, IndexEntry
from kvstore.layers.documents.search import Tx


async def before_write(base: Foundation[Any], tx: Tx, catalog: IndexCatalog) -> None:
    """Keep a collection claimed. Raise InvalidRequest if it was removed while this client relied on a unique index."""
    if catalog:
        await remember(base, catalog)
        await base.claim("documents")
        return

    # `drop_index` leaves an empty catalog. The second read is needed, because a snapshot may precede the first index.
    known = await base.known_claim("documents")
    if known.has_unique_index and await tx.get(CATALOG) is None and await _is_removed(base):
        raise InvalidRequest(
            f"the collection {quoted(base.prefix)} was removed with its unique index, by a range delete or FLUSHDB; "
            "nothing was written: call create_index again, or drop_index to do without. `clear` keeps the indexes"
        )


async def _is_removed(base: Foundation[Any]) -> bool:
    return await base.keys.get(CATALOG, consistency="linearizable") is None


async def remember(base: Foundation[Any], catalog: IndexCatalog) -> None:
    known = await base.known_claim("documents")
    known.has_unique_index = any(index.unique for index in catalog.values())


async def mend_indexes(space: AsyncDataSpace[bytes]) -> None:
    """Add and delete the entries that plain writes have left wrong, while queries and writers continue.

    Raises DuplicateValue, or the error of another document that its indexes cannot take, after mending the others.
    """
    catalog = await space.run_transaction(read_catalog)
    steps = [(IndexEntry.prefix_of(index.id), delete_stale_entries) for index in catalog.values()]

    failed: dict[bytes, KvError] = {}
    for prefix, work in (*steps, (DocumentKey.PREFIX, _add_missing_entries)):
        keys = [key async for key in space.scan(prefix, keys_only=True, consistency="linearizable")]
        failed |= await run_in_batches(space, work, keys, stops_early=False)
    for error in failed.values():
        raise error


async def _add_missing_entries(tx: Tx, stored: Sequence[bytes]) -> None:
    finished = [index for index in (await read_catalog(tx)).values() if index.ready]
    documents = await read_documents(tx, [DocumentKey.decode(key).key for key in stored])
    await update_entries(tx, finished, documents, documents)
