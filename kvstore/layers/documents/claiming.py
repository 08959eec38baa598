"""The claim of a collection (`core/claims.py`). One without an index has nothing to protect, and claims nothing."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.foundation.foundation import Foundation
from kvstore.core.errors import (
    DeadlineExceeded,
    InvalidRequest,
    KvError,
    NotReady,
    OutcomeUnknown,
    Unavailable,
    reason_of,
)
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


@asynccontextmanager
async def claimed_for_index(space: AsyncDataSpace[bytes]) -> AsyncIterator[None]:
    """Claim a collection before the block builds an index. Then mend its indexes, unless the claim `is_checked`.

    It becomes so only if no node has missed it, because such a node accepts plain writes.
    """
    base = Foundation.of(space)
    base.check_plain_call()
    if not await base.may_claim():
        yield
        return

    claim = await base.find_claim("documents")
    is_checked = claim is not None and claim.is_checked
    is_first = not is_checked and not await space.run_transaction(read_catalog)
    if claim is None and is_first:
        is_on_all_nodes = await _claim_for_first_index(base)
    else:  # an application whose collection is of 1.0 can start during an outage
        is_on_all_nodes = is_checked or await base.try_to_claim("documents")

    yield

    claim = await base.find_claim("documents")
    if claim is None and (is_first or is_on_all_nodes):  # a range delete has removed it before it could see the catalog
        is_first, is_on_all_nodes = False, await base.try_to_claim("documents")
    elif claim is None or claim.is_checked:
        return

    if not is_first:  # until now, plain writes could go around its indexes
        await _mend_indexes(space)
    if is_on_all_nodes:
        await base.try_to_claim("documents", is_checked=True)


async def _claim_for_first_index(base: Foundation[Any]) -> bool:
    try:
        return await base.add_claim("documents")
    except (Unavailable, DeadlineExceeded, OutcomeUnknown) as error:
        raise NotReady(
            f"the first index of {quoted(base.prefix)} needs the cluster's metadata, to keep plain writes away from "
            f"the collection; no index was created: try again ({reason_of(error)})"
        ) from error


async def _mend_indexes(space: AsyncDataSpace[bytes]) -> None:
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
