"""IdleLine: the idle workers of a busy queue wait in the leader's lock table, where a job costs them no request.

Only the first in line watches the queue (`due_watch.py`). It holds the locks of two keys that are never written:

    turn    All others wait for this lock. The next one gets it when the first has taken a job, or has left.
    gate    All others also wait for a shared lock on it, so they wake together when it opens, and look for a job.

The first opens the gate when it finds many due jobs. When it only passes on the turn, it leaves the gate closed, and
the next one takes that lock away from it. The gate opens by itself when its lease ends. So paused or dead workers delay
a job by one lease at most, however many they are.

The line only decides who looks for a job, so it may fail in any way: a new leader begins with an empty one.
A worker whose request fails leaves the line, and watches the queue itself.

Of two lock requests, the older one wins (`transactions/locks.py`). The ages of the line are far in the future, so no
transaction that locks the range of the queue waits for an idle worker.
"""

import asyncio
from math import inf
from typing import Final

from kvstore.client.routes.routing import Route
from kvstore.client.rpc.bulk import cancel_all
from kvstore.client.rpc.long_polls import SHORT_POLL_S
from kvstore.client.transactions.requests import LockedReads, LockedRows, release_locks
from kvstore.clocks.hybrid_clock import TIMESTAMP_MAX
from kvstore.core.ids import OperationId
from kvstore.layers.queues.job_store import DUE, JobStore
from kvstore.transactions.messages import LockRequest
from kvstore.v1 import kv_pb2 as pb

LEASE_S: Final = 0.5
RENEWAL_S: Final = LEASE_S / 2
GATE_PAUSE_S: Final = 0.1
"""A worker that has joined or passed the gate waits this long, in which the first in line can close it."""
FAR_FUTURE: Final = TIMESTAMP_MAX // 2
"""A timestamp that is later than that of any transaction, even after the present one is subtracted."""
TURN: Final = DUE.encode() + b"\xffturn"
GATE: Final = DUE.encode() + b"\xffgate"

Grant = asyncio.Future[LockedRows]


class _LineRequest(LockedReads):
    """A request for a lock of the line."""

    __slots__ = ()

    counts_towards_limit = False  # like a long poll, it would keep the capacity from other calls

    def settle(self, reply: pb.Reply) -> None:
        reply.receipt.stamp = 0  # it repeats the age, which the client must not take for the time of the cluster
        super().settle(reply)


def _has_failed(grant: Grant) -> bool:
    return grant.done() and (grant.cancelled() or grant.exception() is not None)


class IdleLine:
    """The place of one queue object, from joining the line to leaving it. It waits for no response but in `wait`."""

    def __init__(self, store: JobStore, route: Route, arrival: int, until: float) -> None:
        """Join the line at the cluster's timestamp `arrival`. The wait for the turn fails at the time `until`."""
        self._runtime = store.runtime
        self._clock = store.runtime.clock
        self._route = route
        self._turn_key = store.base.stored_key(TURN)
        self._gate_key = store.base.stored_key(GATE)

        self._turn_lock = self._new_lock(FAR_FUTURE + arrival, exclusive=True)
        self._gate_age = FAR_FUTURE - arrival
        """It is older than that of all workers before this one."""
        self._gate_lock: LockRequest | None = None
        """The lock with which this worker keeps the gate closed."""

        self._turn = self._request(self._turn_key, self._turn_lock, until)
        self._passage: Grant | None = None
        """The request that waits at the gate."""
        self._passage_from = self._clock() + GATE_PAUSE_S
        self._renewals: list[Grant] = []
        self.is_first = False
        self.renew_at = inf
        self._runtime.tasks.add_release(self.leave)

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
                # The request ends like the poll of a watch, because nothing else shows that it was lost.
                lock = self._new_lock(TIMESTAMP_MAX, exclusive=False)
                self._passage = self._request(self._gate_key, lock, now + SHORT_POLL_S)

            awaited = [self._turn] if self._passage is None else [self._turn, self._passage]
            until = min(deadline, self._passage_from if self._passage is None else now + SHORT_POLL_S)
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

        self._gate_lock = self._gate_lock or self._new_lock(self._gate_age, exclusive=True)

        # A renewal that takes longer fails: another worker may be first by then, and this one would wait behind it.
        deadline = now + LEASE_S
        self._renewals = [
            self._request(self._turn_key, self._turn_lock, deadline),
            self._request(self._gate_key, self._gate_lock, deadline),
        ]

    def open_gate(self) -> None:
        """Wake all others, if this worker is first. Its next renewal closes the gate again."""
        if self._gate_lock is not None:
            self._release(self._gate_key, self._gate_lock)
            self._gate_lock = None

    def leave(self) -> None:
        """Give up the place, or pass on the turn. It also ends `wait`."""
        if not self._runtime.tasks.remove_release(self.leave):
            return

        self._release(self._turn_key, self._turn_lock)
        cancel_all(filter(None, (self._turn, self._passage, *self._renewals)))

    def _new_lock(self, age: int, *, exclusive: bool) -> LockRequest:
        ids = self._runtime.operation_ids
        lease_ms = round(LEASE_S * 1000) if exclusive else 1  # passing the gate needs no lasting lock
        return LockRequest(ids.client, ids.allocate(1), age, exclusive, lease_ms)

    def _request(self, key: bytes, lock: LockRequest, deadline: float) -> Grant:
        route = self._route
        call = _LineRequest(route, route.partition_id_of(key), [key], deadline, lock, deadline - self._clock())
        grant: Grant = call.create_future(self._runtime.loop)
        self._runtime.dispatcher.enqueue(call)
        return grant

    def _release(self, key: bytes, lock: LockRequest) -> None:
        if self._route.is_valid:  # not in a closed client
            operation = OperationId(self._runtime.operation_ids.client, lock.sequence)
            release_locks(self._runtime, self._route, self._route.partition_id_of(key), operation)
