"""JobSearch: finds and takes the next job for the workers of one queue object.

A worker scans the first keys, and takes the due ones in order. If another worker was faster, it continues at a random
one, so that the workers spread out instead of all competing for the first job. A scan costs the leader as much as a
dozen reads, so the worker scans again only after several jobs in a row were gone.
"""

import asyncio
from collections import deque
from contextlib import suppress
from math import inf
from typing import Final

from kvstore.client.basics.deadlines import block_deadline
from kvstore.client.foundation.retries import Retries
from kvstore.core.errors import KvError, TransactionConflict
from kvstore.layers.queues.due_watch import DueWatch
from kvstore.layers.queues.held_job import HeldJob
from kvstore.layers.queues.job_store import JobStore, TakenJob
from kvstore.layers.queues.layout import JobEntry

SCAN_KEYS: Final = 128
SHORT_SCAN_KEYS: Final = 8
"""For a worker that takes jobs so seldom that it uses only the first of each scan."""
SCAN_VALID_S: Final = 1.0
"""After this time a worker returns to the first job, which it may have left to a worker that has stopped."""
SCAN_WAIT_S: Final = 0.05
"""A worker waits this long for the scan of another one before it begins its own."""
JUMPS_MAX: Final = 3
JUMP_KEYS_MIN: Final = 16
"""With fewer candidates, a jump would probably find another job that is gone."""


class Delivery:
    """Takes a job for one caller of `take`. If that caller is interrupted, `close` returns the job to the queue."""

    def __init__(self, store: JobStore) -> None:
        self._store = store
        self._taking: asyncio.Task[TakenJob | None] | None = None
        self._is_closed = False

    async def take(self, entry: JobEntry) -> TakenJob | None:
        """Like `JobStore.take`. It runs in a task, because a commit may take effect after a cancellation."""
        if self._is_closed:  # a blocking caller was interrupted before its call began on the event loop
            raise asyncio.CancelledError

        self._taking = asyncio.create_task(self._store.take(entry))
        await asyncio.wait([self._taking])
        return self._taking.result()

    def close(self) -> None:
        """Return the job in the background, if one was or is being taken."""
        if self._taking is not None and not self._is_closed:
            self._store.base.tasks.start_last_call(self._give_back)
        self._is_closed = True

    async def _give_back(self) -> None:
        assert self._taking is not None, "`close` has checked it"
        with suppress(KvError):  # the job is due again after its visibility timeout
            if taken := await self._taking:
                await HeldJob(self._store, taken).release(keeps_place=True)


class JobSearch:
    """Shared by the tasks that take jobs from one queue object."""

    def __init__(self, store: JobStore, retries: Retries) -> None:
        self._store = store
        self._base = store.base
        self._clock = store.base.clock
        self._retries = retries
        self._due_watch = DueWatch(store)
        self._candidates: deque[JobEntry] = deque()
        """The due jobs of the last scan that were not tried yet."""
        self._taking: set[JobEntry] = set()
        """The jobs that the workers of this object are taking. They do not compete with each other."""
        self._scans: dict[asyncio.Event, set[JobEntry]] = {}
        """The end of each running scan, and the jobs that were being taken during it."""
        self._scanned_at = -inf
        self._taken_at = -inf
        self._searches: set[asyncio.Timeout] = set()
        """A timeout for each running call of `take`, by which `stop` ends it."""
        self.is_stopped = False

    def stop(self) -> None:
        """End all searches. It takes no lock, so that any thread and any signal handler may call it."""
        self.is_stopped = True
        if self._searches:
            with suppress(RuntimeError):  # the event loop was closed
                self._loop.call_soon_threadsafe(self._interrupt_searches)

    def close(self) -> None:
        """Give up what idle workers keep between their calls. No search may be running."""
        self._due_watch.close()

    def forget_scan(self) -> None:
        self._scanned_at = -inf

    def _interrupt_searches(self) -> None:
        while self._searches:
            self._searches.pop().reschedule(self._loop.time())

    async def take(self, delivery: Delivery, wait_s: float) -> TakenJob | None:
        """Return the next job; None after `wait_s` or a stop."""
        if self._due_watch.generation is not self._base.generation:
            # The waiting workers belong to the parent of this forked process, or to an earlier simulation.
            self._candidates = deque()
            self._taking = set()
            self._scans = {}
            self._due_watch = DueWatch(self._store)
            self._searches = set()

        self._base.check_loop()
        self._loop = asyncio.get_running_loop()
        search = asyncio.timeout(None)
        try:
            async with search:
                # `stop` sets the flag and then reads the set. This does the reverse, so no stop is missed.
                self._searches.add(search)
                return None if self.is_stopped else await self._take_with_retries(delivery, wait_s)
        except TimeoutError:
            if not search.expired():
                raise
            delivery.close()
            return None
        finally:
            self._searches.discard(search)

    async def _take_with_retries(self, delivery: Delivery, wait_s: float) -> TakenJob | None:
        if not wait_s:
            # A caller that does not wait concludes from None that the queue is empty, so it gets each error.
            return await self._take_due(delivery)

        deadline = self._clock() + wait_s
        while True:
            try:
                return await self._take_until(delivery, deadline)
            except KvError as error:
                await self._retries.pause_after(error, deadline)
            if self._clock() >= deadline:
                return None

    async def _take_until(self, delivery: Delivery, deadline: float) -> TakenJob | None:
        # A scan would seldom find a job that a current watch does not report. A short wait cannot rely on that report.
        relies_on_watch = self._due_watch.is_current and deadline > self._clock() + SCAN_VALID_S
        taken = None if relies_on_watch and not self._candidates else await self._take_due(delivery)
        while taken is None and self._clock() < deadline:
            is_due = await self._due_watch.wait(min(deadline, block_deadline.get()))
            if not is_due and self._clock() >= deadline:
                return None

            # If a surrounding `kvstore.timeout` has ended the wait, this raises DeadlineExceeded.
            taken = await self._take_due(delivery)
            if taken is None:
                self._due_watch.on_race_lost()
            else:
                self._due_watch.on_race_won()
        return taken

    async def _take_due(self, delivery: Delivery) -> TakenJob | None:
        """Take a job; None if none is due. Each is tried once, because a dead worker's transaction may lock it."""
        tried: set[JobEntry] = set()
        if self._scans and not self._candidates:
            await self._await_running_scan()
        if not self._candidates or self._clock() > self._scanned_at + SCAN_VALID_S:
            is_slow = self._clock() > self._taken_at + SCAN_VALID_S
            await self._scan(tried, SHORT_SCAN_KEYS if is_slow else SCAN_KEYS, is_contended=False)

        taken = None
        jumps = 0
        has_met_lock = False
        while self._candidates:
            entry = self._candidates.popleft()
            taken = await self._try(delivery, entry)
            if taken is not None:
                self._taken_at = self._clock()
                break

            tried.add(entry)
            if has_met_lock and self._candidates:
                continue  # one transaction may have locked many jobs, and a scan after each would find the same ones

            # A job without attempts left has become a dead letter, which is no sign of another worker.
            is_contended = entry.attempts < self._store.attempts
            if is_contended and jumps < JUMPS_MAX and len(self._candidates) >= JUMP_KEYS_MIN:
                jumps += 1
                self._jump()
            else:
                jumps = 0
                has_met_lock = await self._scan(tried, SCAN_KEYS, is_contended)

        self._retries.on_success()
        return taken

    async def _try(self, delivery: Delivery, entry: JobEntry) -> TakenJob | None:
        for entries in (self._taking, *self._scans.values()):
            entries.add(entry)
        try:
            return await delivery.take(entry)
        except TransactionConflict:
            return None
        finally:
            self._taking.discard(entry)

    async def _await_running_scan(self) -> None:
        """The scan of another worker usually finds enough candidates for all."""
        with suppress(TimeoutError):
            async with asyncio.timeout(SCAN_WAIT_S):
                await next(iter(self._scans)).wait()

    async def _scan(self, tried: set[JobEntry], limit: int, is_contended: bool) -> bool:
        """Find the candidates. Return whether a job that was tried is still there, as it is if it is locked."""
        ended = asyncio.Event()
        in_hand = self._scans[ended] = set(self._taking)
        try:
            due, has_met_lock = await self._find_due(tried, in_hand, limit)
        finally:
            self._scans.pop(ended, None)  # a client that has begun anew has another table
            ended.set()
        self._due_watch.on_scan(len(due))

        self._candidates = deque(due)
        self._scanned_at = self._clock()
        if due and is_contended:
            self._jump()
        return has_met_lock

    async def _find_due(self, tried: set[JobEntry], in_hand: set[JobEntry], limit: int) -> tuple[list[JobEntry], bool]:
        """Return the first due jobs that are in neither set, and whether a job that was tried is still there."""
        while True:
            page_keys = limit + len(tried) + len(in_hand)
            page = await self._store.first_entries(page_keys)
            entries = [entry for entry in page if entry not in tried and entry not in in_hand]
            found = await self._store.due_among(entries)

            # The other workers add to `in_hand` meanwhile. If they have got the whole page, further jobs may be due.
            due = [entry for entry in found if entry not in in_hand]
            if due or len(page) < page_keys or len(found) < len(entries):
                return due, not tried.isdisjoint(page)
            limit = SCAN_KEYS

    def _jump(self) -> None:
        """Continue at a random candidate."""
        for _ in range(self._base.rng.randrange(len(self._candidates))):
            self._candidates.popleft()
