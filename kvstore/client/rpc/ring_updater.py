"""Ring updater: keeps the cluster map current.

It obtains the first ring, the table of keyspaces, partitions and nodes, from the configured endpoints (seeds). Later
ones arrive in the sessions, or are fetched after an error.
"""

import logging
from asyncio import Future, Task, TimerHandle, sleep, timeout
from bisect import insort
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from kvstore.client.rpc.connection import NodeConnection
from kvstore.client.rpc.connection_errors import unreachable_error
from kvstore.client.rpc.connection_pool import HEAD_START_S, POLL_INTERVAL_S, ConnectionPool
from kvstore.client.rpc.dispatcher import RequestDispatcher
from kvstore.client.rpc.essentials import Essentials
from kvstore.core.errors import ClientClosed, KvError, NotConnected, WrongCluster, WrongTimeline
from kvstore.v1 import ring_pb2

RING_TIMEOUT_S: Final = 1.0
_WAIT_S_MAX: Final = 0.25
"""Seconds after which a call that awaits the first ring looks at the endpoints again."""
EARLY_RINGS_MAX: Final = 64
"""A session ends if more of its deltas wait for an earlier one. The next session begins with a whole ring."""

log = logging.getLogger("kvstore.client")


class RingUpdater:
    """Keeps the cluster map current. While a call awaits the first ring, it retries the endpoints, a few at a time."""

    def __init__(self, essentials: Essentials, pool: ConnectionPool, dispatcher: RequestDispatcher) -> None:
        self._cluster_map = essentials.cluster_map
        self._loop = essentials.loop
        self._tasks = essentials.tasks
        self._clock = essentials.clock
        self._is_closed = essentials.is_closed
        self._pool = pool
        self._dispatcher = dispatcher

        self._refreshing: Task[None] | None = None
        self._waiting: list[Future[None]] = []
        self._connect_timer: TimerHandle | None = None
        self._has_heard_of_leader = False

    async def wait(self, deadline: float, keeps_trying: bool) -> None:
        """Wait until the ring is known. Raises NotConnected at the deadline, or the refusal if all endpoints refuse.

        With `keeps_trying=False` it raises as soon as every endpoint has failed once, unless one may only be slow.
        """
        while not self._cluster_map.is_known:
            change: Future[None] = self._loop.create_future()
            self._waiting.append(change)
            try:
                if self._connect_timer is None:
                    self._connect_to_seeds()
                with suppress(TimeoutError):
                    async with timeout(min(_WAIT_S_MAX, max(0.0, deadline - self._clock()))):
                        await change
            finally:
                self._waiting.remove(change)
            self._raise_if_final(deadline, keeps_trying)

        if not self._has_heard_of_leader:
            await self._wait_for_other_seeds(deadline)

    async def _wait_for_other_seeds(self, deadline: float) -> None:
        """Let the others make up for the head start of a node that may be cut off, and have an outdated ring."""
        self._pool.open_untried_seeds()
        now = self._clock()
        end = now + min(HEAD_START_S, (deadline - now) / 2)
        while self._pool.is_dialling_seed and not self._has_heard_of_leader and self._clock() < end:
            await sleep(POLL_INTERVAL_S)
            if self._is_closed():
                raise ClientClosed()

    def _raise_if_final(self, deadline: float, keeps_trying: bool) -> None:
        if self._cluster_map.is_known:
            return
        error = unreachable_error(self._pool.connections, self._cluster_map)
        is_patient = keeps_trying or self._pool.may_be_slow
        gives_up = self._pool.all_failed and not (is_patient and error.retryable)
        if gives_up or self._clock() >= deadline:
            raise error

    def _connect_to_seeds(self) -> None:
        self._connect_timer = None
        if self._waiting and not self._cluster_map.is_known:
            self._connect_timer = self._loop.call_later(self._pool.connect_to_seeds(), self._connect_to_seeds)

    def on_change(self) -> None:
        """Wake the waiting calls: a ring was received, or an endpoint was lost."""
        for waiting in self._waiting:
            if not waiting.done():
                waiting.set_result(None)

    def fail(self, error: Callable[[], Exception]) -> None:
        """Fail the waiting calls."""
        for waiting in self._waiting:
            if not waiting.done():
                waiting.set_exception(error())
        if self._connect_timer is not None:
            self._connect_timer.cancel()

    def on_ring(self, connection: NodeConnection, ring: ring_pb2.Ring) -> None:
        """Handle a ring that a node published, or its news about leaders.

        When a session moves to its framed connection, a delta may overtake the one on which it is based. It then waits.
        """
        early = connection.early_rings
        insort(early, ring, key=lambda each: each.base_epoch)
        try:
            while early and (early[0].base_epoch <= max(0, self._cluster_map.epoch) or len(early) > EARLY_RINGS_MAX):
                self.update(early.pop(0))
        except (WrongCluster, WrongTimeline, NotConnected) as error:
            connection.disconnect(error)

    def update(self, ring: ring_pb2.Ring, *, is_latest: bool = False) -> None:
        """Update the cluster map from a ring; see `ClusterMap.update`."""
        nodes = self._cluster_map.nodes
        epoch = self._cluster_map.epoch
        change = self._cluster_map.update(ring, is_latest=is_latest)
        self._has_heard_of_leader = self._has_heard_of_leader or any(group.leader for group in ring.raft_groups)
        if self._cluster_map.nodes is not nodes:
            self._pool.on_nodes_changed({node.client_address for node in nodes.values()})
        self.on_change()
        for route in change.dropped:
            route.invalidate()
        if self._cluster_map.epoch > epoch:
            self._dispatcher.on_new_epoch()
        self._dispatcher.on_new_leaders(change.new_leaders)

    def refresh(self) -> None:
        """Fetch the ring in the background, unless that is already in progress."""
        if not self._is_closed() and (self._refreshing is None or self._refreshing.done()):
            self._refreshing = self._tasks.start(self._refresh())

    async def _refresh(self) -> None:
        connection = self._pool.find_any()
        if connection is None or connection.transport is None:
            return
        try:
            self.on_ring(connection, await connection.admin_channel.get_ring(RING_TIMEOUT_S))
        except KvError as error:
            log.debug("the ring could not be fetched from %s: %s", connection.address, error)
