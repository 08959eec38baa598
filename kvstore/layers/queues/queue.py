"""AsyncQueue: adds jobs, and hands them to workers. `layout.py` describes the keys."""

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf
from typing import Any, Self

from kvstore.client.aio.transaction import AsyncTransactionSpace
from kvstore.client.arguments.times import Ttl
from kvstore.client.basics.argument_checks import check_count
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.foundation.retries import Retries
from kvstore.core.errors import InvalidRequest, KvError
from kvstore.layers.queues.backlog import measure
from kvstore.layers.queues.dead_letters import DeadLetter, check_id, discard, list_letters, requeue, requeue_all
from kvstore.layers.queues.job import AsyncJob
from kvstore.layers.queues.job_search import Delivery, JobSearch
from kvstore.layers.queues.job_store import TIMESTAMPS_PER_S, JobStore, delay_of, list_of_values
from kvstore.layers.queues.layout import DEAD, JobEntry
lazy from kvstore.client.api.space import AsyncSpace


@dataclass(frozen=True, slots=True)
class JobCounts:
    """The number of jobs of a queue in each state."""

    ready: int = 0
    delayed: int = 0
    running: int = 0
    dead: int = 0


class AsyncQueue[V]:
    """A queue that delivers each job at least once. Created by `queue()`; threads or tasks may share it.

        await mails.put(b"ada@example.org")
        async for job in mails:  # calls `take` until `stop`
            async with job:
                await send(job.value)

    A single worker gets the jobs in the order in which they became due. Several workers get them roughly so.

    An attempt counts even if the job never reached its worker, so allow more than one. Workers cannot take jobs while
    the disks are full, and a ttl does not remove jobs, so bound the queue with a quota. A waiting worker outlasts
    outages, but can get errors such as PermissionDenied. The renewal of a job conflicts with a `snapshot` transaction
    that finishes it. Use `transactional`, which tries again.
    """

    def __init__(
        self,
        space: "AsyncSpace[V]",
        base: Foundation[V],
        visibility: Ttl,
        attempts: int,
        backoff: Ttl,
        time_limit: Ttl | None,
    ) -> None:
        self._space = space
        self._codec = base.codec
        self._store = JobStore(base, visibility, attempts, backoff, time_limit)
        self._retries = Retries(base, f"a worker of queue {self._store.name!r}")
        self._search = JobSearch(self._store, self._retries)

    async def put(self, value: V, *, delay: Ttl = 0, tx: AsyncTransactionSpace[Any] | None = None) -> str:
        """Add a job that is due after `delay`, and return its id. Raises the errors of a write.

        With `tx`, the job is added only if that transaction commits.
        """
        if tx is None:
            self._store.base.check_plain_call("queue.put(…, tx=tx)")
        entry = JobEntry(delay_of(delay) + await self._store.now(), self._store.base.new_id())
        keys = self._store.keys if tx is None else self._store.base.keys_in(tx)
        data = self._codec.encode(value)

        await self._store.base.claim("queue")
        await keys.put(entry.key, data, ttl=await self._store.ttl())
        return entry.id

    async def put_many(self, values: Iterable[V], *, delay: Ttl = 0) -> list[str]:
        """Add many jobs, and return their ids. After an error, some of them may have been added."""
        self._store.base.check_plain_call("queue.put(…, tx=tx) in a loop")
        due = delay_of(delay) + await self._store.now()
        jobs = {self._store.base.new_id(): self._codec.encode(value) for value in list_of_values(values)}

        rows = {JobEntry(due, job_id).key: data for job_id, data in jobs.items()}
        await self._store.base.claim("queue")
        await self._store.keys.put_many(rows, ttl=await self._store.ttl())
        return list(jobs)

    async def take(self, *, timeout: Ttl | None = None) -> AsyncJob[V] | None:
        """Wait for a due job, and hide it from other workers for the queue's `visibility`.

        Returns None after `stop`, or if it gets no job within `timeout`, which has no limit by default. It keeps trying
        during an outage or a restore, and `error` then has the reason. With `timeout=0` it tries once, and raises such
        errors. Each request has the timeout of the client.

        If the call is cancelled or interrupted, a job that it was taking returns to its place in the queue.
        """
        self._store.base.check_plain_call()
        wait_s = inf if timeout in (None, inf) else delay_of(timeout or 0, "timeout") / TIMESTAMPS_PER_S
        delivery = Delivery(self._store)
        try:
            taken = await self._search.take(delivery, wait_s)
            return None if taken is None else AsyncJob(self._store, self._codec, taken)
        except BaseException:
            delivery.close()
            raise

    def stop(self) -> None:
        """Let the workers of this object end after their present jobs. Any thread or signal handler may call it.

        From now on `take` returns None at once, and loops over the queue end. The stored queue does not change.
        """
        self._search.stop()

    @property
    def is_stopped(self) -> bool:
        """Whether `stop` was called."""
        return self._search.is_stopped

    @property
    def error(self) -> KvError | None:
        """Why the workers of this object cannot take jobs at present; None if their last attempt has succeeded."""
        return self._retries.error

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> AsyncJob[V]:
        job = await self.take()
        if job is None:
            raise StopAsyncIteration
        return job

    @property
    def dead_letters(self) -> "AsyncSpace[V]":
        """The values of the jobs that were rejected or have used up their attempts, by id. They stay until deleted.

        Their errors are not in this space. `discard` deletes a letter together with its error.
        """
        return self._space.space(DEAD)

    async def list_dead_letters(self, *, after: str = "", limit: int = 100) -> list[DeadLetter[V]]:
        """Return the first dead letters, sorted by id, with their attempts and last errors.

        For the next ones, pass the id of the last one as `after`.
        """
        self._store.base.check_plain_call()
        if not isinstance(after, str):
            raise InvalidRequest(f"after must be the id of a dead letter, got {type(after).__name__}")
        return await list_letters(self._store, self._codec, after, check_count("limit", limit))

    async def discard(self, job_id: str) -> bool:
        """Delete a dead letter and its error, in one transaction. Returns False if there is no such letter."""
        self._store.base.check_plain_call()
        return await discard(self._store, check_id(job_id))

    async def requeue(self, job_id: str) -> bool:
        """Turn a dead letter into a job again, in one transaction. Returns False if there is no such letter.

        The job keeps its id, is due at once, and has all its attempts again.
        """
        self._store.base.check_plain_call()
        return bool(await requeue(self._store, [check_id(job_id)]))

    async def requeue_all(self) -> int:
        """Turn all dead letters into jobs again, like `requeue`, and return their number.

        After an error each is either a job or a dead letter, so the call may be repeated. Letters that arrive during
        the call may stay.
        """
        self._store.base.check_plain_call()
        return await requeue_all(self._store)

    async def counts(self) -> JobCounts:
        """Count the jobs by scanning their keys. A job that changes meanwhile may be missed or counted twice."""
        self._store.base.check_plain_call()
        backlog = await measure(self._store)
        return JobCounts(**backlog.counts)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._store.name!r}>"


def store_of(queue: AsyncQueue[Any]) -> JobStore:
    """Return the store of a queue, for a part of kvstore that has got only the public object, such as a gateway."""
    return queue._store  # noqa: SLF001


def close_search(queue: AsyncQueue[Any]) -> None:
    """End the watch of a queue object on which no worker waits, while its client stays open."""
    queue._search.close()  # noqa: SLF001


def forget_scan(queue: AsyncQueue[Any]) -> None:
    """Let the next `take` begin at the first job, which the last scan may not have found."""
    queue._search.forget_scan()  # noqa: SLF001
