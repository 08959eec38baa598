"""Short leases for the locks of a gateway's transactions, so that they end soon after its node is killed.

A lock that ends too early does no harm: the commit validates all reads, and the transaction runs again.
"""

from asyncio import Future
from collections.abc import Callable
from functools import partial
from typing import Any

from kvstore.client.rpc.routing import Route
from kvstore.client.transactions.attempt import Attempt
from kvstore.client.transactions.requests import LockedRows
from kvstore.core.ids import GroupId
from kvstore.core.ranges import KeyRange


class LeasedAttempt(Attempt):
    """Renews its locks while it runs. A request for one key or range renews all locks in its partition."""

    lease_s = 1.0
    _renewed: frozenset[GroupId] = frozenset()

    def _lock(self, route: Route, key: bytes, deadline: float, weight: int, exclusive: bool) -> "Future[LockedRows]":
        granted = super()._lock(route, key, deadline, weight, exclusive)
        again = partial(self._lock_again, route, key, weight)
        granted.add_done_callback(partial(self._on_granted, route.group_of(key), again))
        return granted

    def _lock_again(self, route: Route, key: bytes, weight: int) -> None:
        self.runtime.in_flight_limit.acquire_now(1, weight)
        self._lock(route, key, self.expires_at, weight, exclusive=False)

    def _lock_range_in(
        self, route: Route, group: GroupId, keys: KeyRange, deadline: float, exclusive: bool
    ) -> "Future[LockedRows]":
        granted = super()._lock_range_in(route, group, keys, deadline, exclusive)
        again = partial(self._lock_range_in, route, group, keys, self.expires_at, exclusive)
        granted.add_done_callback(partial(self._on_granted, group, again))
        return granted

    def _on_granted(self, group: GroupId, again: Callable[[], object], granted: "Future[Any]") -> None:
        if not granted.cancelled() and granted.exception() is None and group not in self._renewed:
            self._renewed |= {group}
            self.runtime.loop.call_later(self.lease_s / 3, self._renew, group, again)

    def _renew(self, group: GroupId, again: Callable[[], object]) -> None:
        if self.is_open:
            self._renewed -= {group}
            again()
