"""Takers: the calls of HTTP and gRPC that wait for a job.

Those of one caller with the same queue and settings share a queue object, and so one watch. The object outlasts its
last call by a few seconds, in which its workers usually call again.
"""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from copy import copy
from dataclasses import dataclass
from typing import Final, NamedTuple

from kvstore.client.api.client import AsyncClient
from kvstore.client.arguments.times import Ttl
from kvstore.core.errors import NotReady, Overloaded
from kvstore.layers.queues.job import AsyncJob
from kvstore.layers.queues.queue import AsyncQueue, close_search

WAIT_S_MAX: Final = 60.0
TAKERS_MAX: Final = 1_000
"""The calls of one user at a node."""
UNUSED_QUEUES_MAX: Final = 256
UNUSED_S: Final = 5.0


class Source(NamedTuple):
    """Where a call takes its job, with whose rights, and with which settings. None is the default of `queue`."""

    client: AsyncClient
    keyspace: str
    name: bytes
    visibility: Ttl | None
    attempts: int | None
    backoff: Ttl | None

    def open(self) -> AsyncQueue[bytes]:
        """Raises InvalidRequest."""
        settings = {name: getattr(self, name) for name in ("visibility", "attempts", "backoff")}
        given = {name: value for name, value in settings.items() if value is not None}
        return self.client.keyspace(self.keyspace).queue(self.name, **given)


@dataclass(slots=True)
class _SharedQueue:
    queue: AsyncQueue[bytes]
    calls: int = 0


class Takers:
    """Those of one node."""

    def __init__(self) -> None:
        self._queues: dict[Source, _SharedQueue] = {}
        self._unused: dict[Source, asyncio.TimerHandle] = {}
        """The queues without a call, oldest first, with the timers that close them."""
        self._calls_by_user: Counter[str] = Counter()
        self._is_stopped = False

    async def take(self, user: str, source: Source, wait_s: float) -> AsyncJob[bytes] | None:
        """Return a job; None if none became due. After a cancellation, a job returns to its place in the queue."""
        self._check_running()
        if self._calls_by_user[user] >= TAKERS_MAX:
            raise Overloaded(
                f"{TAKERS_MAX:,} calls of this user wait for a job at this node; no job was taken: use another node",
                retry_after_ms=1_000,
            )

        with self._using(user, source) as queue:
            job = await queue.take(timeout=wait_s)

        if job is None:
            self._check_running()
            if queue.error is not None:  # the caller would conclude that the queue is empty, and stay at this node
                raise copy(queue.error)
        return job

    def stop(self) -> None:
        """End all calls, and refuse new ones."""
        self._is_stopped = True
        for shared in self._queues.values():
            shared.queue.stop()
        for source in list(self._unused):
            self._close(source)

    def _check_running(self) -> None:
        if self._is_stopped:
            raise NotReady("the node is stopping; no job was taken: use another node")

    @contextmanager
    def _using(self, user: str, source: Source) -> Iterator[AsyncQueue[bytes]]:
        if source not in self._queues:
            self._queues[source] = _SharedQueue(source.open())
        if timer := self._unused.pop(source, None):
            timer.cancel()

        shared = self._queues[source]
        shared.calls += 1
        self._calls_by_user[user] += 1
        try:
            yield shared.queue
        finally:
            self._calls_by_user -= Counter([user])  # this also removes a count of 0
            shared.calls -= 1
            if not shared.calls:
                self._close_later(source)

    def _close_later(self, source: Source) -> None:
        self._unused[source] = asyncio.get_running_loop().call_later(UNUSED_S, self._close, source)
        if self._is_stopped or len(self._unused) > UNUSED_QUEUES_MAX:
            self._close(next(iter(self._unused)))

    def _close(self, source: Source) -> None:
        self._unused.pop(source).cancel()
        close_search(self._queues.pop(source).queue)
