"""Works through any number of documents, with many in each transaction."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any, Final, Literal, Protocol

from kvstore.client.aio.transaction import RETRIES
from kvstore.client.arguments.keys import Key
from kvstore.client.arguments.options import ConsistencyLevel, TransactionLevel, TransactionStrategy
from kvstore.client.values import codecs
from kvstore.client.values.records import KeyspaceInfo
from kvstore.core.errors import CodecError, DuplicateValue, InvalidRequest, KvError, TransactionError
from kvstore.layers.documents.search import Tx

BATCH_KEYS: Final = 200
"""The largest number of documents in a transaction."""


class PlainSpace(Protocol):
    """What documents use of an `AsyncSpace`. That class is built on transactions, which create documents, too."""

    def space(self, prefix: Key, *, codec: codecs.Codec[bytes]) -> "PlainSpace": ...

    def scan(self, *, keys_only: Literal[True], consistency: ConsistencyLevel) -> AsyncIterator[bytes]: ...

    async def info(self) -> KeyspaceInfo: ...

    async def delete_range(self, prefix: bytes) -> int: ...

    async def run_transaction[T](
        self,
        work: Callable[..., Awaitable[T]],
        *arguments: Any,
        retries: int = ...,
        strategy: TransactionStrategy | None = None,
        level: TransactionLevel = "serializable",
    ) -> T: ...


async def run_in_batches(
    space: PlainSpace,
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
            # After a conflict, a smaller batch is more likely to succeed than the same one.
            await space.run_transaction(work, batch, retries=RETRIES if len(batch) == 1 else 0)
        except KvError as error:
            if _depends_on_documents(error) and len(batch) > 1:
                size = len(batch) // 2
                continue
            if stops_early or not _depends_on_documents(error):
                return failed | dict.fromkeys(keys[done:], error)
            failed[batch[0]] = error

        done += len(batch)
        size = min(BATCH_KEYS, size + size // 4 + 1)  # slowly, because the next documents may be just as large
    return failed


def _depends_on_documents(error: KvError) -> bool:
    if isinstance(error, InvalidRequest):
        return "key" in error.facts
    return isinstance(error, TransactionError | DuplicateValue | CodecError)
