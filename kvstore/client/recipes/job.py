"""AsyncJob: one delivery of a job to a worker, which finishes, returns or extends it."""

from types import TracebackType
from typing import Any, Final, Generic, Self, TypeVar

from kvstore.client.aio.transaction import AsyncTransactionSpace
from kvstore.client.codecs import Codec
from kvstore.client.options import Ttl
from kvstore.client.recipes.job_store import DEAD, Entry, JobStore, delay_of, log, stamps_of
from kvstore.core.errors import KvError, LockLost, TransactionConflict

V = TypeVar("V")
DOUBLINGS_MAX: Final = 10


class AsyncJob(Generic[V]):
    """A job that a worker has taken from a queue.

        async with job:
            await send(job.value)

    The end of the block finishes the job. After an exception, which is passed on, it calls `retry` instead. If either
    fails, a warning is logged, and the job is delivered again.

    The methods raise LockLost if the job has ended, or if another worker has taken it after its visibility timeout.
    """

    def __init__(self, store: JobStore, codec: Codec[V], entry: Entry, data: bytes) -> None:
        self.id: str = entry.id
        """The id that `put` has returned."""
        self.attempt: int = entry.attempts
        """How often the job was taken, including this time."""
        self._store = store
        self._codec = codec
        self._entry = entry
        self._data = data
        self._keys = [entry.key]
        """The keys that the job may have, oldest first. There are several if the outcome of `extend` is unknown."""
        self._is_settled = False
        """Whether the application has called `finish`, `retry` or `reject`."""

    @property
    def value(self) -> V:
        """The value that was put. Raises CodecError if the codec cannot read it."""
        return self._codec.decode(self._data)

    async def finish(self, *, tx: AsyncTransactionSpace[Any] | None = None) -> None:
        """Remove the job from the queue.

        With `tx` this is part of that transaction, which must begin after the job was taken. Of all transactions that
        finish a job, at most one commits. An `extend` during the transaction can cause a TransactionConflict.
        """
        self._is_settled = True
        if tx is not None:
            await self._remove(self._store.keys_in(tx))
            return
        for key in self._keys:
            if await self._store.keys.delete(key):
                return
        raise self._lost()

    async def retry(self, delay: Ttl | None = None) -> None:
        """Return the job to the queue, due after `delay` or the queue's backoff. The last attempt rejects it."""
        backoff = self._store.backoff * 2 ** min(self.attempt - 1, DOUBLINGS_MAX)
        wait = backoff if delay is None else delay_of(delay)
        self._is_settled = True
        if self.attempt >= self._store.attempts:
            await self.reject()
        else:
            await self._rename(Entry(await self._store.now() + wait, self.id, self.attempt).key)

    async def reject(self) -> None:
        """Move the job to the dead letters, without further attempts."""
        self._is_settled = True
        await self._rename(DEAD + self.id)
        self._store.log_dead_letter(self._entry)

    async def extend(self, visibility: Ttl | None = None) -> None:
        """Keep the job from other workers for this long from now on; by default for the queue's `visibility`."""
        wait = self._store.visibility if visibility is None else stamps_of(visibility, "visibility")
        key = self._entry._replace(due=await self._store.now() + wait).key
        self._keys.append(key)
        await self._rename(key)
        self._keys = [key]

    async def _rename(self, key: str) -> None:
        async def rename(tx: AsyncTransactionSpace[bytes]) -> None:
            await self._remove(tx)
            await tx.put(key, self._data, ttl=await self._store.ttl())

        await self._store.keys.run_transaction(rename, strategy="optimistic")

    async def _remove(self, tx: AsyncTransactionSpace[bytes]) -> None:
        """Delete the key of the job. Because it is read first, the commit fails if another worker takes the job."""
        for key in self._keys:
            if await tx.get_for_update(key) is not None:
                await tx.delete(key)
                return
        if self._keys != [self._entry.key] and await self._store.keys.get_many(self._keys):
            raise TransactionConflict(
                f"job {self.id} was extended after the transaction began; nothing was written: run it again"
            )
        raise self._lost()

    def _lost(self) -> LockLost:
        return LockLost(
            f"job {self.id} has already ended, or another worker has taken it; nothing was written: for long jobs, "
            "call extend() or raise the queue's visibility"
        )

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            if kind is not None:
                await self.retry()  # also after `finish`, whose transaction may have been rolled back
            elif not self._is_settled:
                await self.finish()
        except KvError as failure:
            if kind is None or not isinstance(failure, LockLost):
                log.warning("job %s of queue %r may be delivered again: %s", self.id, self._store.name, failure)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id} of {self._store.name!r}, attempt {self.attempt}>"
