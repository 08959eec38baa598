"""Short leases for the locks of a gateway's transactions, so that they end soon after its node is killed.

A lock that ends too early does no harm: the commit validates all reads, and the transaction runs again.
"""

from asyncio import Future
from functools import partial
from typing import Any

from kvstore.client.rpc.routing import Route
from kvstore.client.transactions.attempt import Attempt
from kvstore.client.transactions.requests import LockedRows
from kvstore.core.ids import GroupId


class LeasedAttempt(Attempt):
    """Renews its locks while it runs. A request for one key renews all locks in the partition of that key."""

    lease_s = 1.0
    _renewed: frozenset[GroupId] = frozenset()

    def _lock(self, route: Route, key: bytes, deadline: float, weight: int, exclusive: bool) -> "Future[LockedRows]":
        granted = super()._lock(route, key, deadline, weight, exclusive)
        granted.add_done_callback(partial(self._on_granted, route, key, weight))
        return granted

    def _on_granted(self, route: Route, key: bytes, weight: int, granted: "Future[Any]") -> None:
        group = route.group_of(key)
        if not granted.cancelled() and granted.exception() is None and group not in self._renewed:
            self._renewed |= {group}
            self.runtime.loop.call_later(self.lease_s / 3, self._renew, route, key, weight)

    def _renew(self, route: Route, key: bytes, weight: int) -> None:
        if self.is_open:
            self._renewed -= {route.group_of(key)}
            self.runtime.in_flight_limit.acquire_now(1, weight)
            self._lock(route, key, self.expires_at, weight, exclusive=False)
