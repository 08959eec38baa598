"""AsyncQueue: adds jobs, and finds the next one for a worker. `job_store.py` describes the keys.

A worker scans the first keys, and takes the due ones in order. If another worker was faster, it scans again and
continues at a random one, so that the workers spread out instead of all competing for the first job.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Any, Final, Generic, Self, TypeVar

from kvstore.client.aio.transaction import AsyncTransactionSpace
from kvstore.client.deadlines import block_deadline
from kvstore.client.options import Ttl
from kvstore.client.recipes.job import AsyncJob
from kvstore.client.recipes.job_store import DEAD, DUE, STAMPS_PER_S, Entry, JobStore, delay_of, list_of_values, log
from kvstore.client.results import EventKind
from kvstore.core.errors import FeedCompacted, KvError, TransactionConflict, TransactionExpired

if TYPE_CHECKING:
    from kvstore.client.aio.space import AsyncSpace

V = TypeVar("V")
SCAN_KEYS: Final = 128
SCAN_VALID_S: Final = 1.0
"""After this time a worker returns to the first job, which it may have left to a worker that has stopped."""
PAUSE_S: Final = 0.02
"""A worker without a job looks again after this time before it begins a watch, which costs more than a scan."""
WATCH_S_MAX: Final = 30.0
"""After this time an idle worker reads the cluster's clock again, which may have been set."""
RETRY_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class JobCounts:
    """The number of jobs of a queue in each state."""

    ready: int = 0
    delayed: int = 0
    running: int = 0
    dead: int = 0


class AsyncQueue(Generic[V]):
    """A queue that delivers each job at least once. Created by `queue()`; threads or tasks may share it.

        await mails.put(b"ada@example.org")
        async for job in mails:  # calls `take` for ever
            async with job:
                await send(job.value)

    A single worker gets the jobs in the order in which they became due. Several workers get them roughly so.
    """

    def __init__(self, space: "AsyncSpace[V]", visibility: Ttl, attempts: int, backoff: Ttl) -> None:
        self._space = space
        self._store = JobStore(space, visibility, attempts, backoff)
        self._clock = space._runtime.clock
        self._candidates: deque[Entry] = deque()
        """The due jobs of the last scan that were not tried yet."""
        self._scanned_at = -inf

    async def put(self, value: V, *, delay: Ttl = 0, tx: AsyncTransactionSpace[Any] | None = None) -> str:
        """Add a job that is due after `delay`, and return its id. Raises the errors of a write.

        With `tx`, the job is added only if that transaction commits.
        """
        entry = Entry(delay_of(delay) + await self._store.now(), self._store.new_id())
        keys = self._store.keys if tx is None else self._store.keys_in(tx)
        await keys.put(entry.key, self._space._codec.encode(value), ttl=await self._store.ttl())
        return entry.id

    async def put_many(self, values: Iterable[V], *, delay: Ttl = 0) -> list[str]:
        """Add many jobs, and return their ids. After an error, some of them may have been added."""
        due = delay_of(delay) + await self._store.now()
        jobs = {self._store.new_id(): self._space._codec.encode(value) for value in list_of_values(values)}
        rows = {Entry(due, job_id).key: data for job_id, data in jobs.items()}
        await self._store.keys.put_many(rows, ttl=await self._store.ttl())
        return list(jobs)

    async def take(self, *, timeout: Ttl | None = None) -> AsyncJob[V] | None:
        """Wait for a due job, and hide it from other workers for the queue's `visibility`.

        Returns None if there is none within `timeout`; 0 does not wait, and the default has no limit. During an outage
        it keeps trying, and raises the last error after the `timeout`. Each request has the timeout of the client.
        """
        wait_s = inf if timeout in (None, inf) else delay_of(timeout or 0, "timeout") / STAMPS_PER_S
        deadline = self._clock() + wait_s
        has_warned = False
        while True:
            try:
                return await self._take_until(deadline)
            except KvError as error:
                may_pass = error.retryable or isinstance(error, TransactionExpired)  # the process was paused
                if not may_pass or self._clock() + RETRY_S >= min(deadline, block_deadline.get()):
                    raise
                if not has_warned:
                    log.warning("a worker of queue %r cannot take jobs, and keeps trying: %s", self._store.name, error)
                    has_warned = True
            await asyncio.sleep(RETRY_S)

    async def _take_until(self, deadline: float) -> AsyncJob[V] | None:
        has_paused = False
        while (job := await self._take_due()) is None and self._clock() < deadline:
            if has_paused:
                await self._wait_until_due(min(deadline, block_deadline.get(), self._clock() + WATCH_S_MAX))
            else:
                await asyncio.sleep(PAUSE_S)
            has_paused = not has_paused
        return job

    async def _take_due(self) -> AsyncJob[V] | None:
        """Take a job; None if none is due. Each is tried once, because a dead worker's transaction may lock it."""
        tried: set[Entry] = set()
        if not self._candidates or self._clock() > self._scanned_at + SCAN_VALID_S:
            await self._scan(tried, is_contended=False)
        while self._candidates:
            entry = self._candidates.popleft()
            with suppress(TransactionConflict):
                if taken := await self._store.claim(entry):
                    return AsyncJob(self._store, self._space._codec, *taken)
            tried.add(entry)
            await self._scan(tried, is_contended=entry.attempts < self._store.attempts)
        return None

    async def _scan(self, tried: set[Entry], is_contended: bool) -> None:
        now = await self._store.now()
        due = [entry for entry in await self._store.first_entries(SCAN_KEYS) if entry.due <= now and entry not in tried]
        first = self._space._runtime.rng.randrange(len(due)) if due and is_contended else 0
        self._candidates = deque(due[first:])
        self._scanned_at = self._clock()

    async def _wait_until_due(self, deadline: float) -> None:
        """Wait until a job may be due. The watch begins before the scan, so one of the two finds each job."""
        with suppress(FeedCompacted):
            async with self._store.keys.watch(prefix=DUE)._with_short_polls() as events:
                entries = await self._store.first_entries(1)
                offset_s = await self._store.now() / STAMPS_PER_S - self._clock()
                while True:
                    deadline = min([deadline, *(entry.due / STAMPS_PER_S - offset_s for entry in entries)])
                    if deadline <= self._clock():
                        return
                    try:
                        async with asyncio.timeout(deadline - self._clock()):
                            event = await anext(events)
                    except TimeoutError:
                        return
                    entries = [Entry.parse(event.key)] if event.kind is EventKind.PUT else []

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> AsyncJob[V]:
        job = await self.take()
        assert job is not None, "it waits without a limit"
        return job

    @property
    def dead_letters(self) -> "AsyncSpace[V]":
        """The values of the jobs that were rejected or have used up their attempts, by id. They stay until deleted."""
        return self._space.space(DEAD)

    async def counts(self) -> JobCounts:
        """Count the jobs by scanning their keys. A job that changes meanwhile may be missed or counted twice."""
        now = await self._store.now()
        states: Counter[str] = Counter()
        async for key in self._store.keys.scan(DUE, keys_only=True):
            entry = Entry.parse(key)
            states["ready" if entry.due <= now else "running" if entry.is_running else "delayed"] += 1
        async for _ in self._store.keys.scan(DEAD, keys_only=True):
            states["dead"] += 1
        return JobCounts(**states)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._store.name!r}>"
