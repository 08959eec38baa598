"""Intake: takes the messages of one channel, and holds their jobs until Celery acknowledges them.

It runs on the client's event loop, so jobs are renewed and outages are waited out whatever Celery's thread does. That
thread gets the messages from an `Inbox`. Each held job is a task inside `async with job`, so the queue's own rules
apply: the end of the block finishes the job, and a cancellation returns it.
"""

import asyncio
import socket
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from math import inf
from typing import Any, Final, Literal, NamedTuple

from kvstore.client.aio.watch import AsyncWatch
from kvstore.client.arguments.times import Ttl
from kvstore.client.basics.tasks import cancel_all
from kvstore.client.foundation.retries import Retries
from kvstore.client.values.results import EventKind
from kvstore.core.errors import KvError
from kvstore.integrations.celery.broker import ATTEMPTS, BROADCASTS, Broker, RawMessage, decode, queue_in
from kvstore.layers.queues.job import AsyncJob, put_back
from kvstore.layers.queues.job_store import log
from kvstore.layers.queues.queue import AsyncQueue, close_search, forget_scan

TAKERS: Final = 8
"""This many takes overlap if the prefetch count has room for them, so that their commits share a request and a sync."""
GATHER_S: Final = 0.02
"""An acknowledgement waits at most this long for others."""
ROOM_WAIT_S: Final = 0.25
"""A job that was taken while another queue filled the prefetch count returns to its queue after this time."""
LOOK_S: Final = 0.001
"""A take with this timeout looks for a job once. Unlike one with 0, it does not raise the errors of an outage."""
BROADCASTS_MAX: Final = 1_000
"""With this many messages in the inbox, the further broadcasts wait in the feed of the keyspace."""
SIGNALS_MAX: Final = 4096
REJECTED: Final = "Celery has rejected the message; the log of its worker has the reason"

type Verdict = Literal["finish", "requeue", "reject", "put_back"]


class Delivery(NamedTuple):
    """A message on its way to Celery's thread."""

    intake: "Intake"
    queue: str
    message: RawMessage
    is_exhausted: bool = False
    """Whether its task has used all attempts, and may only get its failure stored."""


class Inbox:
    """The deliveries of one connection, and the errors that end its consumers."""

    def __init__(self) -> None:
        self.items: deque[Delivery | Exception] = deque()
        self._arrival: asyncio.Event | None = None
        self._sockets: tuple[socket.socket, ...] = ()

    def add(self, item: Delivery | Exception) -> None:
        self.items.append(item)
        self.signal()
        if self._arrival is not None:
            self._arrival.set()

    async def wait(self, timeout_s: float | None) -> None:
        """Wait for an item, for a consumer without Celery's event loop."""
        self._arrival = asyncio.Event()
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                if not self.items:
                    await self._arrival.wait()

    def open_socket(self) -> socket.socket:
        """Return a socket that becomes readable at each `signal`, for Celery's event loop."""
        self._sockets = self._sockets or socket.socketpair()
        for each in self._sockets:
            each.setblocking(False)
        return self._sockets[0]

    def signal(self) -> None:
        for writer in self._sockets[1:]:
            with suppress(OSError):  # a full socket is readable
                writer.send(b"!")

    def clear_signals(self) -> None:
        with suppress(BlockingIOError):
            self._sockets[0].recv(SIGNALS_MAX)

    def close(self) -> None:
        sockets, self._sockets = self._sockets, ()
        for each in sockets:
            each.close()


class _Hold(NamedTuple):
    task: asyncio.Task[None]
    verdict: asyncio.Future[Verdict]


class Intake:
    """Use it only on the event loop of its broker."""

    def __init__(self, broker: Broker, inbox: Inbox, visibility: Ttl) -> None:
        self._broker = broker
        self._inbox = inbox
        self._visibility = visibility
        self._prefetch = inf
        self._changed = asyncio.Event()
        """Set when there may be room for another message."""

        self._unsettled: dict[str, _Hold | None] = {}
        """The messages that Celery has got or will get, by their tags. A broadcast has no job to hold."""
        self._verdicts: dict[str, Verdict] = {}
        """Those of the unsettled messages that Celery has already ended."""
        self._settling: asyncio.TimerHandle | None = None
        self._turns: list[object] = []
        """The takers whose jobs have found no room. They get the next room, in this order."""
        self._holds: set[asyncio.Task[None]] = set()
        self._readers: dict[str, asyncio.Task[None]] = {}
        self._watches: dict[str, AsyncWatch[bytes]] = {}

    @property
    def is_in_use(self) -> bool:
        return bool(self._readers or self._watches or self._holds)

    # --- what Celery asks for -----------------------------------------------------------------------------------------

    def set_prefetch(self, count: int) -> None:
        self._prefetch = count or inf
        self._changed.set()

    async def consume(self, name: str) -> None:
        queue = queue_in(self._broker.space, name, self._visibility)
        self._start_reader(name, self._read_queue(name, queue))

    async def subscribe(self, name: str, exchange: str) -> None:
        """Begin to watch, because a reply may arrive before its consumer starts. After an outage the reader does it."""
        with suppress(KvError):
            await self._watch(name, exchange)

    async def consume_broadcasts(self, name: str, exchange: str, is_wanted: Callable[[RawMessage], bool]) -> None:
        self._start_reader(name, self._read_broadcasts(name, exchange, is_wanted))

    def settle(self, tag: str, verdict: Verdict) -> None:
        """Each commit costs a round of the majority, so acknowledgements wait for half of the prefetch count."""
        if not self._verdicts:
            self._settling = asyncio.get_running_loop().call_later(GATHER_S, self._apply_verdicts)
        self._verdicts.setdefault(tag, verdict)
        if verdict != "finish" or len(self._verdicts) >= min(self._prefetch / 2, TAKERS):
            self._apply_verdicts()

    def _apply_verdicts(self) -> None:
        """End these jobs together. The takes that replace them then begin together, too."""
        if self._settling is not None:
            self._settling.cancel()

        verdicts, self._verdicts = self._verdicts, {}
        for tag, verdict in verdicts.items():
            if (hold := self._unsettled.pop(tag, None)) and not hold.verdict.done():
                hold.verdict.set_result(verdict)
        self._changed.set()

    def give_back(self, tag: str | None = None) -> None:
        """Return a message to its queue, or all of them."""
        self._apply_verdicts()
        for each in list(self._unsettled) if tag is None else [tag]:
            if hold := self._unsettled.pop(each, None):
                hold.task.cancel()
        self._changed.set()

    async def cancel(self, name: str) -> None:
        if reader := self._readers.pop(name, None):
            reader.cancel()
            await asyncio.wait([reader])
        if watch := self._watches.pop(name, None):
            watch.close()

    async def close(self) -> None:
        """Return the unacknowledged messages, and wait until the others are finished."""
        for name in [*self._readers, *self._watches]:
            await self.cancel(name)
        self.give_back()
        if self._holds:
            await asyncio.wait(self._holds)

    # --- queues -------------------------------------------------------------------------------------------------------

    def _start_reader(self, name: str, reading: Coroutine[Any, Any, None]) -> None:
        async def read() -> None:
            try:
                await reading
            except Exception as error:  # no outage, but for example a missing right
                self._inbox.add(error)

        reader = self._readers[name] = asyncio.create_task(read())
        reader.add_done_callback(lambda _: reading.close())  # it may be cancelled before it has begun

    async def _read_queue(self, name: str, queue: AsyncQueue[bytes]) -> None:
        taking = 0

        def may_take() -> bool:
            return len(self._unsettled) + len(self._turns) + taking < self._prefetch

        async def take_jobs() -> None:
            nonlocal taking
            while True:
                await self._wait_until(may_take)
                taking += 1
                job = await queue.take()
                while job is not None and (putting_back := await self._offer(name, job)):
                    job = await self._take_in_turn(queue, putting_back)
                taking -= 1

        takers = [asyncio.create_task(take_jobs()) for _ in range(TAKERS)]
        try:
            await asyncio.gather(*takers)
        finally:
            cancel_all(takers)
            await asyncio.wait(takers)
            close_search(queue)

    async def _take_in_turn(self, queue: AsyncQueue[bytes], putting_back: asyncio.Task[None]) -> AsyncJob[bytes] | None:
        """Take a job for the next room. If all queues raced for it, the same one would win throughout its backlog."""
        turn = object()
        self._turns.append(turn)
        try:
            await asyncio.wait([putting_back])
            await self._wait_until(lambda: len(self._unsettled) + self._turns.index(turn) < self._prefetch)
            forget_scan(queue)  # the later jobs would otherwise overtake the returned one in each turn
            return await queue.take(timeout=LOOK_S)
        finally:
            self._turns.remove(turn)
            self._changed.set()

    async def _offer(self, name: str, job: AsyncJob[bytes]) -> asyncio.Task[None] | None:
        """Pass a job to Celery, or reject it. If it finds no room, return the task that puts it back."""
        try:
            message = decode(job.value)
        except Exception as error:
            await self._end(job, "reject", error)
            return None

        # A job that comes again has the same message, and its earlier delivery may still be running here.
        tag = message["properties"]["delivery_tag"] = self._broker.base.new_id()
        message["properties"]["delivery_info"]["redelivered"] = job.attempt > 1

        verdict: asyncio.Future[Verdict] = asyncio.Future()
        task = asyncio.Task(self._hold(job, tag, verdict), loop=asyncio.get_running_loop(), eager_start=True)
        self._holds.add(task)
        task.add_done_callback(self._holds.discard)
        try:
            async with asyncio.timeout(ROOM_WAIT_S):
                await self._wait_until(self._has_room)
        except TimeoutError:
            verdict.set_result("put_back")
            return task
        except BaseException:
            task.cancel()
            raise

        self._unsettled[tag] = _Hold(task, verdict)
        self._inbox.add(Delivery(self, name, message, is_exhausted=job.attempt > ATTEMPTS))
        return None

    async def _hold(self, job: AsyncJob[bytes], tag: str, verdict: asyncio.Future[Verdict]) -> None:
        async def finish_if_acknowledged() -> None:
            # A verdict that was applied a moment ago has not reached the block yet.
            is_applied = verdict.done() and not verdict.cancelled() and verdict.result() == "finish"
            if is_applied or tag in self._verdicts:
                with suppress(KvError):  # the job is delivered again
                    await job.finish()

        tasks = self._broker.base.tasks
        async with job:
            # If the program exits, this runs before the last call of the block, which would return the job.
            tasks.add_last_call(finish_if_acknowledged)
            try:
                await self._end(job, await verdict, REJECTED)
            finally:
                tasks.remove_last_call(finish_if_acknowledged)

    async def _end(self, job: AsyncJob[bytes], verdict: Verdict, reason: Exception | str) -> None:
        """The end of the block finishes a job, and keeps trying during an outage."""
        try:
            if verdict == "requeue":
                await job.retry(error=reason)
            elif verdict == "reject":
                await job.reject(reason)
            elif verdict == "put_back":
                await put_back(job)
        except KvError as error:
            log.warning("job %s may be delivered again: %s", job.id, error)

    def _has_room(self) -> bool:
        return len(self._unsettled) < self._prefetch

    async def _wait_until(self, is_true: Callable[[], bool]) -> None:
        while not is_true():
            self._changed.clear()
            await self._changed.wait()

    # --- broadcasts ---------------------------------------------------------------------------------------------------

    async def _watch(self, name: str, exchange: str) -> AsyncWatch[bytes]:
        if name not in self._watches:
            watch = self._broker.space.watch(BROADCASTS + exchange)
            await watch.begin()
            self._watches[name] = watch
        return self._watches[name]

    async def _read_broadcasts(self, name: str, exchange: str, is_wanted: Callable[[RawMessage], bool]) -> None:
        retries = Retries(self._broker.base, f"a consumer of exchange {exchange!r}")
        while True:
            try:
                event = await anext(await self._watch(name, exchange))
            except KvError as error:
                if watch := self._watches.pop(name, None):
                    watch.close()
                await retries.pause_after(error)
                continue

            retries.on_success()
            try:
                if event.kind is not EventKind.PUT or not is_wanted(message := decode(event.value or b"")):
                    continue
            except Exception as error:
                log.warning("a malformed broadcast of exchange %r is skipped: %r", exchange, error)
                continue

            await self._wait_until(lambda: self._has_room() and len(self._unsettled) < BROADCASTS_MAX)
            tag = message["properties"]["delivery_tag"] = self._broker.base.new_id()
            self._unsettled[tag] = None
            self._inbox.add(Delivery(self, name, message))
