"""IdleLine: the idle workers of a busy queue wait in the leader's lock table, where a job costs them no request.

Only the first in line watches the queue (`due_watch.py`). It holds the locks of two keys that are never written:

    turn    All others wait for this lock. The next one gets it when the first has taken a job, or has left.
    gate    All others also wait for a shared lock on it, so they wake together when it opens, and look for a job.

The first opens the gate when it finds many due jobs. When it only passes on the turn, it leaves the gate closed, and
the next one takes that lock away from it. The gate opens by itself when its lease ends. So paused or dead workers delay
a job by one lease at most, however many they are.

The line only decides who looks for a job, so it may fail in any way: a new leader begins with an empty one.
A worker whose request fails leaves the line, and watches the queue itself.

Of two lock requests, the older one wins. The ages of the line are far in the future, so no transaction
that locks the range of the queue waits for an idle worker.
"""

import asyncio
from math import inf
from typing import Any, Final

from kvstore.client.basics.tasks import cancel_all
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.foundation.lock_table import LOST_AFTER_S, Grant, LockTable, TableLock
from kvstore.clocks.hybrid_clock import TIMESTAMP_MAX
from kvstore.layers.queues.layout import GATE, TURN

LEASE_S: Final = 0.5
LEASE_MS: Final = round(LEASE_S * 1000)
RENEWAL_S: Final = LEASE_S / 2
GATE_PAUSE_S: Final = 0.1
"""A worker that has joined or passed the gate waits this long, in which the first in line can close it."""
FAR_FUTURE: Final = TIMESTAMP_MAX // 2
"""A timestamp that is later than that of any transaction, even after the present one is subtracted."""


def _has_failed(grant: Grant) -> bool:
    return grant.done() and (grant.cancelled() or grant.exception() is not None)


class IdleLine:
    """The place of one queue object, from joining the line to leaving it. It waits for no response but in `wait`."""

    def __init__(self, base: Foundation[Any], table: LockTable, arrival: int, until: float) -> None:
        """Join the line at the cluster's timestamp `arrival`. The wait for the turn fails at the time `until`."""
        self._base = base
        self._clock = base.clock
        self._table = table
        self._gate_key = base.stored_key(GATE)

        self._turn_lock = table.new_lock(base.stored_key(TURN), FAR_FUTURE + arrival, LEASE_MS, exclusive=True)
        self._gate_age = FAR_FUTURE - arrival
        """It is older than that of all workers before this one."""
        self._gate_lock: TableLock | None = None
        """The lock with which this worker keeps the gate closed."""

        self._turn = self._turn_lock.request(until)
        self._passage: Grant | None = None
        """The request that waits at the gate."""
        self._passage_from = self._clock() + GATE_PAUSE_S
        self._renewals: list[Grant] = []
        self.is_first = False
        self.renew_at = inf
        self._base.tasks.add_release(self.leave)

    @property
    def has_failed(self) -> bool:
        return any(map(_has_failed, (self._turn, *self._renewals)))

    async def wait(self, deadline: float) -> bool:
        """Wait until this worker is first, the gate opens, or the line fails. Returns False at the deadline."""
        while not self._turn.done():
            now = self._clock()
            if self._passage is not None and self._passage.done():
                cancel_all([self._passage])
                self._passage = None
                self._passage_from = now + GATE_PAUSE_S
                return True
            if now >= deadline:
                return False

            if self._passage is None and now >= self._passage_from:
                # Passing the gate needs no lasting lock.
                lock = self._table.new_lock(self._gate_key, TIMESTAMP_MAX, lease_ms=1, exclusive=False)
                self._passage = lock.request(now + LOST_AFTER_S)

            awaited = [self._turn] if self._passage is None else [self._turn, self._passage]
            until = min(deadline, self._passage_from if self._passage is None else now + LOST_AFTER_S)
            await asyncio.wait(awaited, timeout=until - now, return_when=asyncio.FIRST_COMPLETED)

        if not self.has_failed:
            self.is_first = True
            self.renew()
        return True

    def renew(self) -> None:
        """Keep the turn, and the gate closed, for another lease. Only the first in line calls it."""
        now = self._clock()
        self.renew_at = now + RENEWAL_S
        if self.has_failed or not all(each.done() for each in self._renewals):
            return

        if self._gate_lock is None:
            self._gate_lock = self._table.new_lock(self._gate_key, self._gate_age, LEASE_MS, exclusive=True)

        # A renewal that takes longer fails: another worker may be first by then, and this one would wait behind it.
        deadline = now + LEASE_S
        self._renewals = [self._turn_lock.request(deadline), self._gate_lock.request(deadline)]

    def open_gate(self) -> None:
        """Wake all others, if this worker is first. Its next renewal closes the gate again."""
        if self._gate_lock is not None:
            self._gate_lock.release()
            self._gate_lock = None

    def leave(self) -> None:
        """Give up the place, or pass on the turn. It also ends `wait`."""
        if not self._base.tasks.remove_release(self.leave):
            return

        self._turn_lock.release()
        cancel_all(filter(None, (self._turn, self._passage, *self._renewals)))
