"""Deletes all documents of a collection, in transactions that keep its indexes right for the writers beside them."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.basics.failed_keys import raise_after_deleting
from kvstore.core.errors import KvError
from kvstore.layers.documents.batches import run_in_batches
from kvstore.layers.documents.layout import DocumentKey
from kvstore.layers.documents.search import Tx

STEP_KEYS: Final = 1_000
"""The number of keys that one scan lists."""
Delete = Callable[[Tx, Sequence[bytes]], Awaitable[int]]
"""Deletes documents with their entries, and returns the number of those that existed."""


async def clear_in_steps(space: AsyncDataSpace[bytes], delete: Delete) -> int:
    """Delete the documents that a scan finds, and return the number of those that still existed."""
    counts: dict[bytes, int] = {}

    async def work(tx: Tx, keys: Sequence[bytes]) -> None:
        counts[keys[0]] = await delete(tx, keys)  # the next attempt begins with the same key, and replaces this

    deleted = 0
    after = None
    try:
        while keys := await _next_keys(space, after):
            failed = await run_in_batches(space, work, keys, stops_early=True)
            deleted += sum(count for first, count in counts.items() if first not in failed)
            if failed:
                raise next(iter(failed.values()))

            counts.clear()
            after = DocumentKey(keys[-1]).encode()
    except KvError as error:
        raise_after_deleting(deleted, error)
    return deleted


async def _next_keys(space: AsyncDataSpace[bytes], after: bytes | None) -> list[bytes]:
    scan = space.scan(DocumentKey.PREFIX, after=after, limit=STEP_KEYS, keys_only=True, consistency="linearizable")
    return [DocumentKey.decode(stored).key async for stored in scan]
