"""Turn: a fair queue for the clients that wait for a key, such as that of a distributed lock.

Without a queue, a holder that releases a lock and asks for it again is faster than every client that polls. So a client
first takes its *turn*: the lock of a transaction on a key beside the lock's, which is never written. The leader grants
turns in the order of arrival (`transactions/lock_queue.py`). The client keeps the turn until it releases the lock, so
that the next one need not poll. A turn that is not renewed ends after a second.

The queue only decides the order; the lock's key excludes other holders. So it may fail in any way: a new leader or the
child of a split begins with an empty one.
"""

import asyncio
from contextlib import suppress
from functools import lru_cache
from itertools import count
from math import inf
from typing import Final

from kvstore.client.basics.tasks import cancel_all
from kvstore.client.routes.routing import Route
from kvstore.client.rpc.in_flight_limit import acquire_capacity
from kvstore.client.rpc.request_batch import OPERATION_BYTES
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.transactions.requests import LockedRows, lock_key, release_locks
from kvstore.core.errors import ClientClosed, KvError, TransactionConflict
from kvstore.core.ids import OperationId
from kvstore.core.limits import KEY_BYTES_MAX
from kvstore.partitioning.hashing import partition_of
from kvstore.transactions.messages import LockRequest

LEASE_S_MAX: Final = 1.0
"""Seconds for which a client that is paused or has crashed delays the next one."""
REPEAT_S: Final = 3.0
"""Seconds after which a waiting request is sent again. A node that has forwarded it does not notice if it is lost
in a brief partition.
"""
RESERVE_S: Final = 1.0
"""Seconds before its deadline at which a client leaves the queue: it still has to try the lock, and find its holder."""


@lru_cache(maxsize=1024)
def _turn_key(name: bytes, partitions: int, hash_tags: bool) -> bytes:
    """Return a key with the lock's prefix, for its rights, and in its partition, because another may be down."""
    home = partition_of(name, partitions, hash_tags)
    keys = (b"%b\xffturn%x" % (name, number) for number in count())
    return next(key for key in keys if partition_of(key, partitions, hash_tags) == home)


class Turn:
    """The place of one acquisition in the queue of a lock."""

    def __init__(self, runtime: ClientRuntime, route: Route, stored_name: bytes, ttl_s: float) -> None:
        self._runtime = runtime
        self._name = stored_name
        self._lease_s = min(ttl_s, LEASE_S_MAX)
        self._started = 0
        """The timestamp of its arrival, once it has had the turn."""
        self._choose_queue(route)

    def _choose_queue(self, route: Route) -> None:
        self._route = route
        self._key = _turn_key(self._name, len(route.partition_ids), route.info.hash_tags)
        self._operation: OperationId | None = None
        self._renew_at = -inf

    async def wait(self, deadline: float) -> None:
        """Wait for the turn, or renew it. Also returns after an error, and shortly before the deadline."""
        if self._route.successor is not None:  # a split has ended the queue together with its partition
            self._choose_queue(self._route.latest)

        runtime = self._runtime
        until = deadline - RESERVE_S
        if not self._renew_at <= runtime.clock() < until or len(self._key) > KEY_BYTES_MAX:
            return
        with suppress(KvError, TimeoutError):
            if self._started:
                await self._request(until)
                return
            # One request for each client: if its process is paused, each would delay the others by a lease.
            one_at_a_time = runtime.lock_queues.setdefault((self._route.info.id, self._key), asyncio.Lock())
            async with asyncio.timeout(until - runtime.clock()), one_at_a_time:
                await self._request(until)

    async def _request(self, deadline: float) -> None:
        runtime = self._runtime
        copies: list[asyncio.Future[LockedRows]] = []
        runtime.tasks.add_release(self.close)
        try:
            while not (answered := [copy for copy in copies if copy.done()]):
                # A copy gets the place of an earlier one that is still in the queue, so their lifetimes overlap.
                cancel_all(copies[:-1])
                copies = [*copies[-1:], await self._send(min(deadline, runtime.clock() + 2.5 * REPEAT_S))]
                await asyncio.wait(copies, timeout=REPEAT_S, return_when=asyncio.FIRST_COMPLETED)
            _, self._started = answered[0].result()
        except TransactionConflict:  # a client that arrived earlier has taken the turn back
            self._operation = None
            raise
        finally:
            cancel_all(copies)
            runtime.tasks.remove_release(self.close)

        self._renew_at = runtime.clock() + self._lease_s / 4

    async def _send(self, deadline: float) -> "asyncio.Future[LockedRows]":
        runtime = self._runtime
        size = len(self._key) + OPERATION_BYTES
        if runtime.closed:  # it would stay in the leader's queue
            raise ClientClosed()
        await acquire_capacity(runtime, self._route, 1, size, deadline)

        if self._operation is None:
            self._operation = OperationId(runtime.operation_ids.client, runtime.operation_ids.allocate(1))
        lock = LockRequest(*self._operation, self._started, True, max(1, int(self._lease_s * 1000)))
        return lock_key(runtime, self._route, self._key, lock, size, deadline, deadline - runtime.clock())

    def close(self) -> None:
        """Leave the queue, without waiting for the response."""
        operation = self._operation
        self._operation = None
        if operation is not None and self._route.is_valid:  # not after a fork, or in a closed client
            release_locks(self._runtime, self._route, self._route.partition_id_of(self._key), operation)
