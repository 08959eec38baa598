"""Locks of the leader's lock table without a transaction, on keys that are never written.

Waiting for one costs no further request, and the older of two requests wins (`transactions/locks.py`). A new leader
begins with an empty table, so such a lock may order the work of clients, but never protect it.
"""

from asyncio import Future
from typing import Any, Final

from kvstore.client.routes.routing import Route
from kvstore.client.rpc.long_polls import SHORT_POLL_S
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.transactions.requests import LockedReads, release_locks
from kvstore.core.ids import OperationId
from kvstore.transactions.messages import LockRequest
from kvstore.v1 import kv_pb2 as pb

LOST_AFTER_S: Final = SHORT_POLL_S
"""A request that must not be lost unnoticed should end after this time, as the poll of a watch does."""

type Grant = Future[Any]


class _LockCall(LockedReads):
    __slots__ = ()

    counts_towards_limit = False  # like a long poll, it would keep the capacity from other calls

    def settle(self, reply: pb.Reply) -> None:
        reply.receipt.stamp = 0  # it repeats the age, which the client must not take for the time of the cluster
        super().settle(reply)


class TableLock:
    """One holder's claim to the lock of a key."""

    def __init__(self, runtime: ClientRuntime, route: Route, stored: bytes, lock: LockRequest) -> None:
        self._runtime = runtime
        self._route = route
        self._stored = stored
        self._partition_id = route.partition_id_of(stored)
        self._lock = lock

    def request(self, deadline: float) -> Grant:
        """Ask for the lock, or renew its lease. The future ends when it is granted, or with a KvError."""
        wait_s = deadline - self._runtime.clock()
        call = _LockCall(self._route, self._partition_id, [self._stored], deadline, self._lock, wait_s)
        grant: Grant = call.create_future(self._runtime.loop)
        self._runtime.dispatcher.enqueue(call)
        return grant

    def release(self) -> None:
        """Give up the lock, or the place in its queue, without waiting for the response."""
        if self._route.is_valid:  # not in a closed client
            operation = OperationId(self._runtime.operation_ids.client, self._lock.sequence)
            release_locks(self._runtime, self._route, self._partition_id, operation)


class LockTable:
    """The locks of a keyspace, until it is split or replaced."""

    def __init__(self, runtime: ClientRuntime, route: Route) -> None:
        self._runtime = runtime
        self._route = route

    def new_lock(self, stored: bytes, age: int, lease_ms: int, *, exclusive: bool) -> TableLock:
        """Return a claim to the lock of a stored key, without a request. A smaller timestamp is an older `age`."""
        ids = self._runtime.operation_ids
        lock = LockRequest(ids.client, ids.allocate(1), age, exclusive, lease_ms)
        return TableLock(self._runtime, self._route, stored, lock)
