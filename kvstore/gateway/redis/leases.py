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
from kvstore.core.ids import PartitionId
from kvstore.core.ranges import KeyRange


class LeasedAttempt(Attempt):
    """Renews its locks while it runs. A request for one key or range renews all locks in its partition."""

    lease_s = 1.0
    _renewed: frozenset[PartitionId] = frozenset()

    def _lock(self, route: Route, key: bytes, deadline: float, weight: int, exclusive: bool) -> "Future[LockedRows]":
        granted = super()._lock(route, key, deadline, weight, exclusive)
        again = partial(self._lock_again, route, key, weight)
        granted.add_done_callback(partial(self._on_granted, route.partition_id_of(key), again))
        return granted

    def _lock_again(self, route: Route, key: bytes, weight: int) -> None:
        self.runtime.in_flight_limit.acquire_now(1, weight)
        self._lock(route, key, self.expires_at, weight, exclusive=False)

    def _lock_range_in(
        self, route: Route, partition_id: PartitionId, keys: KeyRange, deadline: float, exclusive: bool
    ) -> "Future[LockedRows]":
        granted = super()._lock_range_in(route, partition_id, keys, deadline, exclusive)
        again = partial(self._lock_range_in, route, partition_id, keys, self.expires_at, exclusive)
        granted.add_done_callback(partial(self._on_granted, partition_id, again))
        return granted

    def _on_granted(self, partition_id: PartitionId, again: Callable[[], object], granted: "Future[Any]") -> None:
        if not granted.cancelled() and granted.exception() is None and partition_id not in self._renewed:
            self._renewed |= {partition_id}
            self.runtime.loop.call_later(self.lease_s / 3, self._renew, partition_id, again)

    def _renew(self, partition_id: PartitionId, again: Callable[[], object]) -> None:
        if self.is_open:
            self._renewed -= {partition_id}
            again()
