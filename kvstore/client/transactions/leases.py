"""Renews the locks of a running transaction, so that they can have short leases, and end soon after its client dies.

A lock that ends too early loses no write, because the commit validates all reads. But it may cause a conflict.
An asyncio program renews nothing while it blocks its event loop, so the leases allow for that.
"""

from asyncio import Future, TimerHandle
from functools import partial
from typing import Final

from kvstore.client.basics.tasks import cancel_all
from kvstore.client.routes.routing import Route
from kvstore.client.transactions.attempt import FIRST_ATTEMPT, Attempt, Precedence
from kvstore.client.transactions.requests import LockedRows
from kvstore.core.ids import PartitionId
from kvstore.core.ranges import KeyRange

FIRST_LEASE_S: Final = 16.0
"""It is long, because nothing is known of the pace of a first attempt, and a `with` block gets no second one."""
RETRY_LEASE_S_MIN: Final = 3.0
RENEWALS_PER_LEASE: Final = 4


def lease_after(earlier: Precedence) -> float:
    """Return the seconds of an attempt's lease. A retry that is as slow as the attempt before it needs no renewal."""
    return FIRST_LEASE_S if earlier is FIRST_ATTEMPT else RETRY_LEASE_S_MIN + earlier.seconds


class LeasedAttempt(Attempt):
    """Repeats one granted request in each partition, which renews all its locks there."""

    _renewal_timer: TimerHandle | None = None
    _granted: dict[PartitionId, tuple[Route, bytes | KeyRange]]
    _renewals: "tuple[Future[LockedRows], ...]" = ()

    def _lock(self, route: Route, key: bytes, deadline: float, weight: int, exclusive: bool) -> "Future[LockedRows]":
        answer = super()._lock(route, key, deadline, weight, exclusive)
        answer.add_done_callback(partial(self._on_answer, route, route.partition_id_of(key), key))
        return answer

    def _lock_range_in(
        self, route: Route, partition_id: PartitionId, keys: KeyRange, deadline: float, exclusive: bool
    ) -> "Future[LockedRows]":
        answer = super()._lock_range_in(route, partition_id, keys, deadline, exclusive)
        answer.add_done_callback(partial(self._on_answer, route, partition_id, keys))
        return answer

    def _on_answer(
        self, route: Route, partition_id: PartitionId, locked: bytes | KeyRange, answer: "Future[LockedRows]"
    ) -> None:
        if answer.cancelled() or answer.exception() is not None or not self.is_open:
            return
        if self._renewal_timer is None:
            self._granted = {}
            self._schedule_renewal()
        self._granted.setdefault(partition_id, (route, locked))

    def _schedule_renewal(self) -> None:
        self._renewal_timer = self.runtime.loop.call_later(self.lease_s / RENEWALS_PER_LEASE, self._renew)

    def _renew(self) -> None:
        """It does not wait for the last renewals, which may have been lost."""
        if self.is_open:
            cancel_all(self._renewals)
            with self.runtime.dispatcher.lease_priority():
                self._renewals = tuple(map(self._renew_in, self._granted))
            self._schedule_renewal()

    def _renew_in(self, partition_id: PartitionId) -> "Future[LockedRows]":
        """Ask for a shared lock. An exclusive one stays exclusive."""
        route, locked = self._granted[partition_id]
        deadline = self.runtime.clock() + self.lease_s
        if isinstance(locked, KeyRange):
            return self._lock_range_in(route, partition_id, locked, deadline, exclusive=False)

        weight = len(locked) + route.value_bytes
        self.runtime.in_flight_limit.acquire_now(1, weight)
        return self._lock(route, locked, deadline, weight, exclusive=False)

    def _finish(self) -> None:
        super()._finish()
        if self._renewal_timer is not None:
            self._renewal_timer.cancel()
            cancel_all(self._renewals)
