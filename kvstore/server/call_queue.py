"""The calls of an HTTP or Redis port that wait for the node's CPU. During a flood, it refuses those that are late.

Their clients have no congestion window, and do not tell their timeouts. If all calls began at once, they would wait
unseen in the event loop and in sockets, and their callers could not tell whether they were executed.

So only a few calls run together, and each turn of the event loop begins one more. An idle loop turns within
microseconds. Calls that wait for a lock, a leader or a distant replica therefore hold up no others.

A *flood* is a queue that has kept growing until its calls wait a second. A burst or a pause of the node makes it grow
only once, so their calls are served. So are those of a growing pool of callers that stays below that wait.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable
from contextvars import Context
from math import inf
from time import monotonic
from typing import Final

from kvstore.core.errors import Overloaded
from kvstore.server.access.authentication import host_of

LATE_S: Final = 0.25
GROWTH: Final = 1.05
GROWTHS_OF_FLOOD: Final = 4
"""A late queue keeps growing if it has grown by that factor so many times, at least `LATE_S` apart."""
FLOOD_WAIT_S: Final = 1.0
CALM_S: Final = 1.0
"""A flood has ended when no call was late for this time."""
EXPECTED_WAIT_S_MAX: Final = LATE_S / 2
"""During a flood, a call that would wait longer may be refused on arrival."""
SWAMPED_FACTOR: Final = 2
"""A flooded port is *swamped* if so many calls pass its queue for each one that runs."""

FLOODED: Final = Overloaded("the node gets more calls than it can serve; nothing was done", retry_after_ms=1_000)

Resume = Callable[[bool], None]
"""Learns whether its call may run. If not, it has to refuse the call."""


class CallQueue:
    """A call counts as running from `try_begin` or its `Resume` until `end`, also if it is refused.

    A connection has at most one call here, so the limit of connections bounds the queue.
    """

    def __init__(self, running_max: int, *, calls_per_turn_min: int = 1) -> None:
        """Calls that need another process must wait here even if the loop is idle: set `calls_per_turn_min` to 0."""
        self._running_max = running_max
        self._calls_per_turn_min = calls_per_turn_min
        self._loop = asyncio.get_running_loop()
        self._context = Context()
        """A call must not inherit the deadline of another one."""
        self._running = 0
        self._waiting: OrderedDict[Resume, tuple[float, str]] = OrderedDict()
        """When each call has arrived, and its host; the oldest first."""
        self._by_host: OrderedDict[str, deque[Resume]] = OrderedDict()
        """Hosts take turns, so that one cannot crowd out the others. The first one is next."""
        self._is_scheduled = False

        self._begun_at: deque[float] = deque()
        """When waiting calls have begun, within the last `EXPECTED_WAIT_S_MAX`."""
        self._late_at = self._grown_at = -inf
        self._growths = self._grown_length = 0
        self._is_flooded = False

    def is_swamped(self) -> bool:
        """Return whether a flooded port has so many connections that their refusals crowd out its work."""
        arrivals_per_s = len(self._waiting) / LATE_S
        begun_per_s = len(self._begun_at) / EXPECTED_WAIT_S_MAX
        return arrivals_per_s > SWAMPED_FACTOR * begun_per_s

    def turns_away(self, address: str) -> bool:
        """Return whether a new call or connection should be refused at once. Each host may have one waiting call."""
        if not self._is_flooded or len(self._waiting) <= max(len(self._begun_at), self._running_max):
            return False
        return host_of(address) in self._by_host and self._note_late(monotonic())

    def try_begin(self) -> bool:
        """Return whether a call may run at once. Otherwise `add` it."""
        if self._waiting or self._running >= self._running_max:
            return False
        self._running += 1
        return True

    def add(self, address: str, resume: Resume) -> None:
        """Let a call of the client with this address wait."""
        host = host_of(address)
        self._waiting[resume] = monotonic(), host
        self._by_host.setdefault(host, deque()).append(resume)
        self._schedule()

    async def begin(self, address: str) -> bool:
        """Wait until a call may run. Return False if it is refused. `end` must follow, even after a cancellation."""
        if self.try_begin():
            return True

        decision: asyncio.Future[bool] = self._loop.create_future()
        self.add(address, lambda may_run: None if decision.cancelled() else decision.set_result(may_run))
        return await decision

    def end(self) -> None:
        self._running -= 1
        if self._waiting:
            self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._serve, context=self._context)

    def _serve(self) -> None:
        """Begin the calls of one turn, and refuse the late ones of a flood."""
        self._is_scheduled = False
        if self._waiting and self._calls_per_turn_min:
            self._schedule()

        now = monotonic()
        room = max(self._calls_per_turn_min, self._running_max - self._running)
        for _ in range(min(room, len(self._waiting))):
            host = next(iter(self._by_host))
            self._by_host.move_to_end(host)
            self._resume_first(host, may_run=True)
            self._begun_at.append(now)
        while self._begun_at and self._begun_at[0] < now - EXPECTED_WAIT_S_MAX:
            self._begun_at.popleft()

        while self._waiting:
            since, host = next(iter(self._waiting.values()))
            if now - since < LATE_S or not self._note_late(now):
                return
            self._resume_first(host, may_run=False)

    def _resume_first(self, host: str, *, may_run: bool) -> None:
        resume = self._by_host[host].popleft()
        if not self._by_host[host]:
            del self._by_host[host]
        del self._waiting[resume]

        self._running += 1
        resume(may_run)

    def _note_late(self, now: float) -> bool:
        """Note that a call is late or would be, and return whether there is a flood."""
        if now - self._late_at >= CALM_S:
            self._growths = self._grown_length = 0
            self._is_flooded = False
        self._late_at = now

        if now - self._grown_at >= LATE_S and len(self._waiting) > GROWTH * self._grown_length:
            self._growths += 1
            self._grown_at = now
            self._grown_length = len(self._waiting)

        oldest_since, _ = next(iter(self._waiting.values()))
        if self._growths >= GROWTHS_OF_FLOOD and now - oldest_since >= FLOOD_WAIT_S:
            self._is_flooded = True
        return self._is_flooded
