"""Lets the tools that know only stored keys, such as `import` and the console, write a collection through its layer."""

from asyncio import gather
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from contextlib import suppress
from datetime import datetime
from itertools import batched, compress
from typing import Final, NamedTuple

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.arguments.times import Ttl
from kvstore.client.foundation.foundation import Foundation
from kvstore.core.claims import Claims, claim_of
from kvstore.core.errors import CodecError, InvalidRequest, KeyTooLarge, KvError, PermissionDenied
from kvstore.core.text_format import quoted
from kvstore.indexing.index_format import ID_BYTES, Index, parsed
from kvstore.layers.documents.batches import run_in_batches
from kvstore.layers.documents.documents import AsyncDocuments
from kvstore.layers.documents.entries import CATALOG_CODEC, IndexCatalog, read_catalog, read_documents
from kvstore.layers.documents.indexes import create_index, drop_index
from kvstore.layers.documents.json_documents import JsonDocuments
from kvstore.layers.documents.json_values import JsonText
from kvstore.layers.documents.layout import (
    CATALOG,
    DROPPED,
    DocumentKey,
    IndexEntry,
    key_bytes_below,
    sorted_bytes_below,
)
from kvstore.layers.documents.search import Tx

NEVER: Final = "never"
CATALOGS_AT_ONCE: Final = 500


class StoredDocument(NamedTuple):
    data: bytes
    expiry: datetime | Ttl | None
    """A time, a ttl or NEVER. None: the default ttl of the keyspace applies, if any."""


def possible_prefixes(key: bytes) -> list[bytes]:
    """Return each prefix whose collection would have this stored key, the shortest first."""
    prefixes = [key.removesuffix(name) for name in (CATALOG, DROPPED) if key.endswith(name)]
    for part in (DocumentKey.PREFIX, IndexEntry.PREFIX):
        prefixes += _texts_before(part, key)
    return sorted(prefixes, key=len)


def _texts_before(part: bytes, key: bytes) -> Iterator[bytes]:
    at = -1
    while (at := key.find(part, at + 1)) >= 0:
        yield key[:at]


def catalog_in(value: bytes) -> IndexCatalog | None:
    """Return the indexes in a value; None if it is no catalog."""
    with suppress(CodecError):
        return CATALOG_CODEC.decode(value)
    return None


async def collections_among(space: AsyncDataSpace[bytes], claims: Claims, prefixes: Iterable[bytes]) -> set[bytes]:
    """Return the prefixes that are claimed for documents, or have indexes of 1.0. The keyspace has a leader."""
    found: set[bytes] = set()
    for some in batched(prefixes, CATALOGS_AT_ONCE, strict=False):
        answers = await gather(*(_is_collection(space, claims, prefix) for prefix in some))  # they share their requests
        found.update(compress(some, answers))
    return found


async def _is_collection(space: AsyncDataSpace[bytes], claims: Claims, prefix: bytes) -> bool:
    if (claim := claim_of(claims, prefix + CATALOG)) is not None:
        return (claim.prefix, claim.layer) == (prefix, "documents")

    with suppress(PermissionDenied, KeyTooLarge):  # a user who cannot read a catalog cannot use its collection
        row = await space.read_stored(prefix + CATALOG)
        return row is not None and bool(catalog_in(row.value))
    return False


async def create_missing(space: AsyncDataSpace[bytes], indexes: IndexCatalog) -> list[str]:
    """Create the indexes of another catalog unless their fields have one. Return remarks on those that are left out."""
    present = {index.name: index for index in await JsonDocuments(space).indexes()}
    is_leaderless = (await space.info()).is_leaderless

    remarks = []
    for index in indexes.values():
        own = present.get(index.field)
        if own is not None and own.unique != index.unique:
            remarks.append(f"its index of {index.field!r} keeps unique={own.unique}, although that of the file differs")
        elif not index.ready and not index.was_ready:  # its documents may violate it
            remarks.append(f"the file's index of {index.field!r} is left out, because it was never finished")
        elif own is None or not own.ready or is_leaderless:  # without a leader, fields may have an index for each type
            await _create_like(space, index)
    return remarks


async def set_indexes(space: AsyncDataSpace[bytes], indexes: Sequence[Index]) -> None:
    """Make the indexes of another catalog the only ones of a collection."""
    collection = AsyncDocuments(space, dict)
    causal = await collection._causal()  # noqa: SLF001
    present = await (causal.catalog() if causal else space.run_transaction(read_catalog))

    wanted = [(index.columns, index.unique, index.is_paired) for index in indexes]
    unwanted = {own.field for own in present.values() if (own.columns, own.unique, own.is_paired) not in wanted}
    for field in sorted(unwanted):
        await (causal.drop_index(field) if causal else drop_index(collection._plain_space(), field))  # noqa: SLF001

    for index in sorted(indexes, key=lambda each: not each.is_paired):  # the first of two forms stands for both
        await _create_like(space, index)


async def _create_like(space: AsyncDataSpace[bytes], index: Index) -> None:
    base = Foundation.of(space)
    random_id = base.rng.getrandbits(4 * ID_BYTES)
    new = Index.of(index.columns, index.unique, index.is_paired, random_id, sorted_bytes_below(base.prefix))

    collection = AsyncDocuments(space, dict)
    if causal := await collection._causal():  # noqa: SLF001
        await causal.create_index(new)
    else:
        await create_index(collection._plain_space(), new, rebuild=False)  # noqa: SLF001 - only it may write the catalog


def check_document(prefix: bytes, key: bytes, data: bytes) -> None:
    """Raise InvalidRequest if no collection at this prefix could take a document."""
    limit = key_bytes_below(prefix)
    if not 0 < len(key) <= limit:
        raise InvalidRequest(f"the key of a document has 1 to {limit} bytes here, not {len(key)}", key=key)
    try:
        JsonText().encode(data)
    except CodecError as error:
        raise InvalidRequest(f"the document {quoted(key)} of {quoted(prefix)} is not valid: {error}", key=key) from None


async def put_in_batches(
    space: AsyncDataSpace[bytes], documents: Mapping[bytes, StoredDocument], new_keys: Set[bytes], *, checks_kinds: bool
) -> dict[bytes, KvError]:
    """Copy any number of documents, and return the error of each that has failed. `new_keys` must not exist."""

    async def work(tx: Tx, keys: Sequence[bytes]) -> None:
        await read_catalog(tx, for_write=True)  # all writers lock the catalog before their documents
        for key in await read_documents(tx, filter(new_keys.__contains__, keys)):
            raise InvalidRequest(f"the document {quoted(key)} was created meanwhile, and is kept", key=key)
        await put_stored(tx, {key: documents[key] for key in keys}, checks_kinds=checks_kinds)

    return await run_in_batches(space, work, list(documents), stops_early=False)


async def delete_in_batches(space: AsyncDataSpace[bytes], keys: Sequence[bytes]) -> None:
    """Delete any number of documents with their entries. Raises the first error."""

    async def work(tx: Tx, some: Sequence[bytes]) -> None:
        await read_catalog(tx, for_write=True)
        for key in await read_documents(tx, some):
            await AsyncDocuments(tx, dict).delete(key)

    for error in (await run_in_batches(space, work, keys, stops_early=True)).values():
        raise error


async def put_stored(tx: Tx, documents: Mapping[bytes, StoredDocument], *, checks_kinds: bool) -> None:
    """Write documents byte for byte, each with its own expiry, into the collection at the prefix of `tx`."""
    collection = AsyncDocuments(tx, dict)
    await read_catalog(tx, for_write=True)
    for key, row in (await read_documents(tx, documents)).items():
        if parsed(row.value) is None:  # a plain write has left it, and a put would refuse to replace it
            await collection.delete(key)

    await JsonDocuments(tx, checks_kinds=checks_kinds).put_many({key: each.data for key, each in documents.items()})

    # The transaction has read all that these calls need, so they send nothing.
    for key, (_, expiry) in documents.items():
        if expiry == NEVER:
            await collection.persist(key)
        elif isinstance(expiry, datetime):
            await collection.expire(key, at=expiry)
        elif expiry is not None:
            await collection.expire(key, expiry)
