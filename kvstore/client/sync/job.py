"""Generated from kvstore/layers/queues/job.py by tools/regenerate.py: do not edit."""

from contextlib import suppress
from types import TracebackType
from typing import Any, Self

from kvstore.client.arguments.times import Ttl
from kvstore.client.sync.exclusive_runner import inner_of, runner_of
from kvstore.client.sync.loop_thread import Handle
from kvstore.client.sync.transaction import TransactionSpace
from kvstore.core.errors import ClientClosed
from kvstore.layers.queues.job import AsyncJob


class Job[V](Handle):
    """A job that a worker has taken from a queue.

        with job:
            send(job.value)

    The client renews the job during the block, until the queue's `time_limit`. The end of the block finishes the job.
    After an exception, which is passed on, it calls `retry` with that error. If either fails, a warning is logged, and
    the job may be delivered again. If an outage prevents finishing it, the client keeps trying in the background.

    A shutdown returns the job without counting the attempt: KeyboardInterrupt, the cancellation of the task, closing
    the client during the block, or SystemExit with the status 0, 130 or 143. Every other exception counts, and so does
    an `asyncio.timeout` or `wait_for` around the block. A CancelledError from something that the block awaits counts,
    too. It is passed on as RuntimeError, or the worker would end as if it had been cancelled.

    The methods raise LockLost if the job was already finished or given back, or if another worker has taken it after
    its visibility timeout.
    """

    _inner: AsyncJob[V]

    @property
    def id(self) -> str:
        """The id that `put` has returned."""
        return self._inner.id

    @property
    def attempt(self) -> int:
        """The number of this attempt, from 1. Those that a shutdown has interrupted do not count."""
        return self._inner.attempt

    @property
    def value(self) -> V:
        """The value that was put. Raises CodecError if the codec cannot read it."""
        return self._inner.value

    def finish(self, *, tx: TransactionSpace[Any] | None = None) -> None:
        """Remove the job from the queue.

        With `tx` this is part of that transaction. Of all transactions that finish a job, at most one commits. Make it
        the last step, because the job is not renewed between this call and the commit.
        """
        runner_of(tx, self._thread).run(self._inner.finish(tx=inner_of(tx)))

    def retry(self, delay: Ttl | None = None, *, error: BaseException | str = "") -> None:
        """Return the job to the queue, due after `delay` or the queue's backoff.

        The last attempt rejects it with `error`.
        """
        self._thread.run(self._inner.retry(delay, error=error))

    def reject(self, error: BaseException | str = "") -> None:
        """Move the job to the dead letters, without further attempts. They keep the first 1,000 bytes of `error`."""
        self._thread.run(self._inner.reject(error))

    def extend(self, visibility: Ttl | None = None) -> None:
        """Keep the job from other workers for this long from now on; by default for the queue's `visibility`.

        A `with` block does this by itself. An explicit call may go beyond the queue's `time_limit`.
        """
        self._thread.run(self._inner.extend(visibility))

    def __enter__(self) -> Self:
        self._inner._store.base.check_plain_call("job.finish(tx=tx), with the block around the function")
        try:
            self._thread.run(self._inner._begin_block())
        except BaseException as error:
            self._thread.run(self._inner._end_block(error))
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with suppress(ClientClosed):
            self._thread.run(self._inner._end_block(error))
