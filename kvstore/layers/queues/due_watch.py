"""DueWatch: lets the idle workers of one queue object sleep until a job is due.

One watch reports each job that is added, taken or finished, so the first keys of the queue are known without requests.
These keys only decide when a worker wakes. The worker then scans, so an event that is late costs a scan, but not a job.

All idle workers learn of a new job at the same time. A worker that has lost the race for one waits a little longer for
the next. It then usually sees that job being taken, and sends neither a scan nor a transaction.

Each event still costs every watch a request. So while jobs are frequent, the losers stand in line (`idle_line.py`), and
only the first of them watches. The last winner stays outside the line, and gets the next job without a delay.
"""

import asyncio
from collections import deque
from math import inf
from typing import Final

from kvstore.client.aio.watch import AsyncWatch
from kvstore.client.values.results import EventKind
from kvstore.core.errors import FeedCompacted, KvError
from kvstore.layers.queues.idle_line import IdleLine
from kvstore.layers.queues.job_store import TIMESTAMPS_PER_S, JobStore
from kvstore.layers.queues.layout import DUE, JobEntry

KNOWN_JOBS: Final = 128
RELOAD_S: Final = 30.0
"""After this time the keys and the cluster's clock are read again. The clock may have been set."""
UNREAD_S_MAX: Final = 5.0
"""A watch that was not read for longer is replaced, because its backlog may cost more than a new watch."""
CATCH_UP_S: Final = 0.02
"""A watch that was not read for longer is read for this time before a worker wakes."""
RECHECK_S: Final = 0.1
"""A job wakes another worker after this time if it is still there. It may have been locked."""
WAIT_S_MIN: Final = 1e-6
"""`asyncio.timeout` may round a shorter wait to none. Virtual time would then stand still, and the job never be due."""
DELAY_S_FIRST: Final = 0.02
DELAY_S_MAX: Final = 0.25
"""The bound of the delay after lost races doubles from the first value to this one."""
BUSY_JOBS: Final = 5
BUSY_WINDOW_S: Final = 5.0
"""A queue is busy once that many jobs were taken within this time. With fewer, a line costs more than it saves."""
BUSY_S: Final = 60.0
"""A queue counts as busy for this long. A worker in line then watches again, to find out whether it still is."""
ROUND_TRIP_S_MAX: Final = 0.025
"""A worker that is farther from the leader joins no line. It would be slow to take a job for which nearer ones wait."""
BURST_JOBS: Final = 4
"""For this many due jobs, the first in line wakes all others. For fewer, each wakes the next."""
LINGER_S: Final = 0.1
"""A worker keeps its place in line for this long after a wait, in which it may scan or call `take` again."""


class DueWatch:
    """Tells idle workers when to scan. It has no task: one waiting worker at a time reads the watch."""

    def __init__(self, store: JobStore) -> None:
        self._store = store
        self._clock = store.base.clock
        self.generation = store.base.generation
        """A client that begins anew, as after a fork, has another one and needs a new object."""
        self._turn = asyncio.Lock()
        self._events: AsyncWatch[bytes] | None = None
        self._read_at = -inf

        self._wake_at: dict[JobEntry, float] = {}
        """The first jobs of the queue, and when each is to wake a worker, by the client's clock."""
        self._reload_at = -inf
        """When `_wake_at` becomes invalid. A job that it lacks is not due before."""
        self._offset_s = 0.0
        """The time of the cluster, less that of the client's clock."""
        self._delay_s = 0.0

        self._taken_at: deque[float] = deque(maxlen=BUSY_JOBS)
        """When the watch has reported the last jobs being taken."""
        self._busy_until = -inf
        self._line: IdleLine | None = None
        self._leaving: asyncio.TimerHandle | None = None
        self._has_seen_job = False
        """Whether the watch has ended the last wait. The line wakes a worker without knowing of a job."""

    @property
    def is_current(self) -> bool:
        """Whether the watch was read a moment ago, and would wake a worker for the next job without a delay."""
        return self._events is not None and not self._delay_s and self._clock() - self._read_at <= CATCH_UP_S

    def on_race_won(self) -> None:
        self._delay_s = 0.0
        self._leave_line()

    def on_race_lost(self) -> None:
        if self._has_seen_job:
            self._delay_s = min(max(2 * self._delay_s, DELAY_S_FIRST), DELAY_S_MAX)

    def on_scan(self, due_jobs: int) -> None:
        if self._line is not None and due_jobs >= BURST_JOBS:
            self._line.open_gate()

    def close(self) -> None:
        """End the watch, and leave the line. No worker may be waiting."""
        self._leave_line()
        self._close()

    async def wait(self, deadline: float) -> bool:
        """Wait until a job may be due. Returns False if none is at the deadline."""
        try:
            async with asyncio.timeout(self._seconds_until(deadline)):
                await self._turn.acquire()
        except TimeoutError:
            return False

        if self._leaving is not None:
            self._leaving.cancel()
        try:
            return await self._wait_in_turn(deadline)
        except FeedCompacted:
            self._close()
            return True
        except BaseException as error:
            self._leave_line()
            if isinstance(error, KvError):
                self._close()
            raise
        finally:
            if self._line is not None:
                self._leaving = self._store.base.tasks.call_later(LINGER_S, self._leave_line)
            self._turn.release()

    async def _wait_in_turn(self, deadline: float) -> bool:
        is_due = None
        while is_due is None:
            await self._update_line()
            if self._line is not None and not self._line.is_first:
                self._has_seen_job = False
                return await self._line.wait(deadline)

            is_due = await self._watch(deadline)
        self._has_seen_job = True
        return is_due

    # --- the line -----------------------------------------------------------------------------------------------------

    @property
    def _belongs_in_line(self) -> bool:
        is_busy = self._clock() < self._busy_until
        return is_busy and self._delay_s > 0 and self._store.base.round_trip_s(DUE) <= ROUND_TRIP_S_MAX

    async def _update_line(self) -> None:
        if self._line is None and self._belongs_in_line:
            table = await self._store.base.lock_table()
            arrival = round((self._clock() + self._offset_s) * TIMESTAMPS_PER_S)
            self._line = IdleLine(self._store.base, table, arrival, self._busy_until)
        self._check_line()

    def _check_line(self) -> None:
        """Leave the line if there is a reason. After a failure, the queue has to prove busy anew."""
        if self._line is None:
            return

        # The others rely on the watch of the first, and may reach a node that this client does not.
        is_blind = self._line.is_first and self._events is not None and self._events.is_cut_off()
        if self._line.has_failed or is_blind:
            self._taken_at.clear()
            self._busy_until = -inf
        if not self._belongs_in_line:
            self._leave_line()

    def _leave_line(self) -> None:
        if self._line is not None:
            self._line.leave()
        self._line = None

    def _keep_turn(self) -> float:
        """Renew the locks of the first in line if that is due, and return the time of the next renewal."""
        if self._line is not None and self._clock() >= self._line.renew_at:
            self._line.renew()
            self._check_line()
        return inf if self._line is None else self._line.renew_at

    def _on_job_taken(self) -> None:
        now = self._clock()
        self._taken_at.append(now)
        if len(self._taken_at) == BUSY_JOBS and now - self._taken_at[0] <= BUSY_WINDOW_S:
            self._busy_until = now + BUSY_S

    # --- the watch ----------------------------------------------------------------------------------------------------

    async def _watch(self, deadline: float) -> bool | None:
        """Like `wait`. Returns None as soon as the worker is to join the line."""
        unread_s = self._clock() - self._read_at
        if unread_s > UNREAD_S_MAX:
            self._close()

        # The events that were missed may remove jobs that seem due.
        is_behind = self._events is not None and unread_s > CATCH_UP_S
        not_before = self._clock() + CATCH_UP_S if is_behind else -inf
        events = self._events or await self._open()

        while self._line is not None or not self._belongs_in_line:
            renew_at = self._keep_turn()
            if self._clock() >= self._reload_at:
                await self._load()

            now = self._read_at = self._clock()
            first = min(self._wake_at, key=self._wake_at.__getitem__, default=None)
            wake_at = inf if first is None else max(self._wake_at[first], not_before)
            if first is not None and wake_at <= now:
                self._wake_at[first] = now + RECHECK_S + self._delay_s
                return True
            if now >= deadline:
                return any(self._due_at(entry) <= now for entry in self._wake_at)

            await self._read_event(events, min(wake_at, deadline, self._reload_at, renew_at))
        return None

    async def _open(self) -> AsyncWatch[bytes]:
        """Begin a watch. The keys are loaded afterwards, so the watch or the scan finds each job."""
        events = self._store.base.watch(prefix=DUE).with_short_polls()
        await events.begin()
        self._events = events
        self._reload_at = -inf
        return events

    def _close(self) -> None:
        if self._events is not None:
            self._events.close()
        self._events = None

    async def _load(self) -> None:
        entries = await self._store.first_entries(KNOWN_JOBS)
        self._offset_s = await self._store.now() / TIMESTAMPS_PER_S - self._clock()

        # A known job keeps its time. Otherwise frequent reloads would delay it again and again.
        known = self._wake_at
        self._wake_at = {entry: min(self._time_to_wake(entry), known.get(entry, inf)) for entry in entries}

        self._reload_at = self._clock() + RELOAD_S
        if len(entries) == KNOWN_JOBS:
            self._reload_before(entries[-1])

    async def _read_event(self, events: AsyncWatch[bytes], until: float) -> None:
        try:
            async with asyncio.timeout(self._seconds_until(until)) as limit:
                event = await anext(events)
        except TimeoutError:
            if limit.expired():
                return
            raise  # DeadlineExceeded of the watch

        entry = JobEntry.parse(event.key)
        if entry is None:
            return

        if event.kind is EventKind.PUT:
            self._add(entry)
        elif event.kind is EventKind.DELETE:
            self._wake_at.pop(entry, None)
            if not entry.is_running:
                self._on_job_taken()

    def _add(self, entry: JobEntry) -> None:
        self._wake_at[entry] = self._time_to_wake(entry)
        if len(self._wake_at) > 2 * KNOWN_JOBS:
            kept = sorted(self._wake_at)[:KNOWN_JOBS]
            self._wake_at = {each: self._wake_at[each] for each in kept}
            self._reload_before(kept[-1])

    def _reload_before(self, last: JobEntry) -> None:
        """Record that the jobs after this one are not known. If they are due already, reloads need a pause."""
        unknown_from = max(self._due_at(last), self._clock() + RECHECK_S)
        self._reload_at = min(self._reload_at, unknown_from)

    def _due_at(self, entry: JobEntry) -> float:
        return entry.due / TIMESTAMPS_PER_S - self._offset_s

    def _time_to_wake(self, entry: JobEntry) -> float:
        # The delay is random, so that one of the losers is first if the last winner is busy.
        delay_s = self._delay_s * self._store.base.rng.uniform(0.5, 1)
        return max(self._due_at(entry), self._clock()) + delay_s

    def _seconds_until(self, deadline: float) -> float | None:
        left_s = deadline - self._clock()
        if left_s <= 0:
            return left_s
        return None if left_s == inf else max(left_s, WAIT_S_MIN)
