"""Works through any number of documents, with many in each transaction."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.core.errors import CodecError, ConflictError, DuplicateValue, InvalidRequest, KvError, TransactionError
from kvstore.layers.documents.search import Tx

BATCH_KEYS: Final = 200
"""The largest number of documents in a transaction."""


async def run_in_batches(
    space: AsyncDataSpace[bytes],
    work: Callable[[Tx, Sequence[bytes]], Awaitable[object]],
    keys: Sequence[bytes],
    *,
    stops_early: bool,
) -> dict[bytes, KvError]:
    """Call `work` for all keys, and return the error of each key whose transaction has failed or has not begun.

    A batch that fails because of its size or of a document is halved, so a document fails only by itself. The other
    documents then continue, unless it `stops_early`. Any other error ends the work.
    """
    failed: dict[bytes, KvError] = {}
    done = 0
    size = BATCH_KEYS

    while batch := keys[done : done + size]:
        try:
            if len(batch) > 1:  # after a conflict, a smaller batch is more likely to succeed than the same one
                await space.run_transaction(work, batch, retries=0)
            else:
                await space.run_transaction(work, batch)
        except KvError as error:
            if depends_on_documents(error) and len(batch) > 1:
                size = len(batch) // 2
                continue
            if stops_early or not depends_on_documents(error):
                return failed | dict.fromkeys(keys[done:], error)
            failed[batch[0]] = error

        done += len(batch)
        size = min(BATCH_KEYS, size + size // 4 + 1)  # slowly, because the next documents may be just as large
    return failed


def depends_on_documents(error: KvError) -> bool:
    if isinstance(error, InvalidRequest):
        return "key" in error.facts
    return isinstance(error, TransactionError | DuplicateValue | CodecError | ConflictError)
