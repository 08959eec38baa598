"""Finds the collections of a keyspace, for the shell and the gateways."""

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.values import codecs
from kvstore.layers.documents.causal import CATALOG_ROW
from kvstore.layers.documents.json_documents import JsonDocuments


async def collections_below(keyspace: AsyncDataSpace[bytes], prefix: bytes) -> list[bytes]:
    """Return the whole prefixes of the collections with indexes that begin with this one, sorted. Raises KvError."""
    base = Foundation.of(keyspace)
    space = base.decoded(prefix, codecs.raw)
    info = await space.info()
    if not info.is_leaderless:
        return [prefix + claim.prefix for claim in await space.claims() if claim.layer == "documents"]
    if info.merges:
        return []

    # Without a leader there are no claims, so only the keys of its indexes show a collection.
    keys = space.scan(keys_only=True)
    found = {prefix + key[: row.start()] async for key in keys if (row := CATALOG_ROW.search(key))}
    return [each for each in sorted(found) if await JsonDocuments(base.decoded(each, codecs.raw)).indexes()]
