"""Generated from kvstore/client/recipes/job.py by tests/conventions/regenerate.py: do not edit."""

from types import TracebackType
from typing import Any, Generic, Self, TypeVar

from kvstore.client.options import Ttl
from kvstore.client.recipes.job import AsyncJob
from kvstore.client.recipes.job_store import log
from kvstore.client.sync.exclusive_runner import inner_of, runner_of
from kvstore.client.sync.loop_thread import Handle
from kvstore.client.sync.transaction import TransactionSpace
from kvstore.core.errors import KvError, LockLost

V = TypeVar("V")


class Job(Handle, Generic[V]):
    """A job that a worker has taken from a queue.

        with job:
            send(job.value)

    The end of the block finishes the job. After an exception, which is passed on, it calls `retry` instead. If either
    fails, a warning is logged, and the job is delivered again.

    The methods raise LockLost if the job has ended, or if another worker has taken it after its visibility timeout.
    """

    _inner: AsyncJob[V]

    @property
    def id(self) -> str:
        """The id that `put` has returned."""
        return self._inner.id

    @property
    def attempt(self) -> int:
        """How often the job was taken, including this time."""
        return self._inner.attempt

    @property
    def value(self) -> V:
        """The value that was put. Raises CodecError if the codec cannot read it."""
        return self._inner.value

    def finish(self, *, tx: TransactionSpace[Any] | None = None) -> None:
        """Remove the job from the queue.

        With `tx` this is part of that transaction, which must begin after the job was taken. Of all transactions that
        finish a job, at most one commits. An `extend` during the transaction can cause a TransactionConflict.
        """
        runner_of(tx, self._thread).run(self._inner.finish(tx=inner_of(tx)))

    def retry(self, delay: Ttl | None = None) -> None:
        """Return the job to the queue, due after `delay` or the queue's backoff. The last attempt rejects it."""
        self._thread.run(self._inner.retry(delay))

    def reject(self) -> None:
        """Move the job to the dead letters, without further attempts."""
        self._thread.run(self._inner.reject())

    def extend(self, visibility: Ttl | None = None) -> None:
        """Keep the job from other workers for this long from now on; by default for the queue's `visibility`."""
        self._thread.run(self._inner.extend(visibility))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            if kind is not None:
                self.retry()
            elif not self._inner._is_settled:
                self.finish()
        except KvError as failure:
            if kind is None or not isinstance(failure, LockLost):
                log.warning(
                    "job %s of queue %r may be delivered again: %s", self._inner.id, self._inner._store.name, failure
                )
