"""Generated from kvstore/client/recipes/queue.py by tests/conventions/regenerate.py: do not edit."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

from kvstore.client.options import Ttl
from kvstore.client.recipes.job_store import list_of_values
from kvstore.client.recipes.queue import AsyncQueue, JobCounts
from kvstore.client.sync.exclusive_runner import inner_of, runner_of
from kvstore.client.sync.job import Job
from kvstore.client.sync.loop_thread import Handle
from kvstore.client.sync.transaction import TransactionSpace

if TYPE_CHECKING:
    from kvstore.client.sync.space import Space
V = TypeVar("V")


class Queue(Handle, Generic[V]):
    """A queue that delivers each job at least once. Created by `queue()`; threads or tasks may share it.

        mails.put(b"ada@example.org")
        for job in mails:  # calls `take` for ever
            with job:
                send(job.value)

    A single worker gets the jobs in the order in which they became due. Several workers get them roughly so.
    """

    _inner: AsyncQueue[V]

    def put(self, value: V, *, delay: Ttl = 0, tx: TransactionSpace[Any] | None = None) -> str:
        """Add a job that is due after `delay`, and return its id. Raises the errors of a write.

        With `tx`, the job is added only if that transaction commits.
        """
        return runner_of(tx, self._thread).run(self._inner.put(value, delay=delay, tx=inner_of(tx)))

    def put_many(self, values: Iterable[V], *, delay: Ttl = 0) -> list[str]:
        """Add many jobs, and return their ids. After an error, some of them may have been added."""
        return self._thread.run(self._inner.put_many(list_of_values(values), delay=delay))

    def take(self, *, timeout: Ttl | None = None) -> Job[V] | None:
        """Wait for a due job, and hide it from other workers for the queue's `visibility`.

        Returns None if there is none within `timeout`; 0 does not wait, and the default has no limit. During an outage
        it keeps trying, and raises the last error after the `timeout`. Each request has the timeout of the client.
        """
        return (
            None if (inner := self._thread.run(self._inner.take(timeout=timeout))) is None else Job(inner, self._thread)
        )

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Job[V]:
        job = self.take()
        assert job is not None, "it waits without a limit"
        return job

    @property
    def dead_letters(self) -> "Space[V]":
        """The values of the jobs that were rejected or have used up their attempts, by id. They stay until deleted."""
        from kvstore.client.sync.space import Space

        return Space(self._inner.dead_letters, self._thread)

    def counts(self) -> JobCounts:
        """Count the jobs by scanning their keys. A job that changes meanwhile may be missed or counted twice."""
        return self._thread.run(self._inner.counts())
