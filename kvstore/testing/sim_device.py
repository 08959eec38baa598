"""A device of a `SimCluster`: an offline leader of the simulator, behind the real `Database` and `AsyncDatabase`."""

import asyncio
from collections.abc import Callable, Collection
from typing import Final

from kvstore.client.arguments.config import KEYSPACE_DEFAULT, ParsedUrl
from kvstore.client.basics.deadlines import Duration, wait_seconds_of
from kvstore.core.errors import ClientClosed, ForgottenLeader, InvalidRequest, KeyspaceExists, NotConnected
from kvstore.core.ids import NodeId
from kvstore.embedded.database import OPEN_S_MAX, AsyncDatabase, Database, HomeLink
from kvstore.embedded.joining import check_joinable
from kvstore.node.node import Node
from kvstore.partitioning.nodes import OfflineLeader, with_session
from kvstore.server.offline_leaders.sync_progress import SYNC_POLL_S, SyncProgress
from kvstore.server.offline_leaders.sync_status import Obstacles, SyncStatus
from kvstore.sim.cluster import Simulator
from kvstore.sim.machine import NullObserver
from kvstore.sim.offline_machine import OfflineMachine
from kvstore.testing.sim_clients import AsyncSimClient, InlineLoop
from kvstore.testing.sim_transport import InProcessTransport
from kvstore.testing.virtual_loop import VirtualLoop

STATUS_WAIT_S: Final = 5.0
"""How long `sync_status` waits for a device without power, as other calls do by default."""


class SimDevice(HomeLink):
    """The machine of one device, and the `HomeLink` of its databases. Raises KvError if it cannot join."""

    def __init__(
        self,
        cluster: Simulator,
        loop: VirtualLoop,
        name: str,
        keyspace: str,
        prefix: bytes,
        make_node: Callable[..., Node],
    ) -> None:
        self.name = NodeId(name)
        self.keyspace = keyspace
        self._cluster = cluster
        self._loop = loop
        self._leader = OfflineLeader(self.name, len(cluster.offline_leaders) + 1, prefix)
        self._check_can_join()

        self.machine = OfflineMachine(cluster, name, NullObserver())
        self.machine.make_node = make_node
        self._has_asked_to_join = False
        self._openings = 0
        self._databases: set[AsyncSimDatabase] = set()
        """Those that are open."""

    def _check_can_join(self) -> None:
        """Refuse what a real database is refused. The machine would repeat its request for ever."""
        ring = self._cluster.ring
        if ring is None:
            raise NotConnected("no node runs; a database that joins must reach the cluster once")
        if self.keyspace == KEYSPACE_DEFAULT:
            raise KeyspaceExists(
                f"every database has a keyspace {KEYSPACE_DEFAULT!r} that belongs to no cluster: create another one "
                'with mode="multileader", and name it with keyspace='
            )
        keyspace = ring.keyspace(self.keyspace)
        check_joinable(keyspace)
        with_session(keyspace.offline_leaders, self._leader, (), tuple(ring.nodes.values()))

    def check_joined_as(self, keyspace: str, prefix: bytes) -> None:
        """Raise InvalidRequest if it has joined another keyspace, or with another prefix."""
        if keyspace != self.keyspace or prefix not in (b"", self._leader.prefix):
            raise InvalidRequest(
                f"{self.name} has joined {self.keyspace!r} with prefix {self._leader.prefix!r}, which is fixed: use a "
                "device with another name"
            )

    # --- databases ----------------------------------------------------------------------------------------------------

    @property
    def is_open(self) -> bool:
        return bool(self._databases)

    async def open(self) -> "AsyncSimDatabase":
        """Start the machine unless it runs, and join the first time. Raises NotConnected."""
        machine = self.machine
        if not machine.is_up:
            machine.start()
        if not self._has_asked_to_join:
            await self._wait(lambda: machine.node is not None and self._cluster.ring is not None, OPEN_S_MAX)
            self._join_once()
        await self._wait(self._is_serving, OPEN_S_MAX)

        self._openings += 1
        database = AsyncSimDatabase(self, self._cluster, self._loop, f"database {self._openings} on {self.name}")
        self._databases.add(database)
        return database

    def _join_once(self) -> None:
        if not self._has_asked_to_join:  # two tasks may open it at once
            self._has_asked_to_join = True
            self.machine.join(self.keyspace, self._leader.prefix, self._leader.session)

    def on_closed(self, database: "AsyncSimDatabase") -> None:
        if self._databases == {database}:
            self.machine.end()
        self._databases.discard(database)

    def _is_serving(self) -> bool:
        """Return whether it runs, has joined, and has learnt the cluster's format level, which some calls need."""
        node = self.machine.node
        if node is None or node.ring is None or not node.is_ready or node.level_raise.is_due:
            return False
        keyspace = node.ring.keyspaces.get(self.keyspace)
        return keyspace is not None and keyspace.home is not None and bool(keyspace.home.level)

    async def _wait(self, is_done: Callable[[], bool], timeout_s: float) -> None:
        ends_at = self._loop.elapsed() + timeout_s
        while not is_done():
            if self._loop.elapsed() >= ends_at:
                problem = "has not reached the cluster, which it must do once" if self.machine.is_up else "has no power"
                raise NotConnected(f"{self.name} {problem}; it was given {timeout_s:g} s")
            await asyncio.sleep(SYNC_POLL_S)

    # --- kvstore.embedded.database.HomeLink ---------------------------------------------------------------------------

    async def sync(self, keyspace: str, timeout: Duration) -> None:
        timeout_s = wait_seconds_of(timeout)
        began = self._loop.elapsed()
        await self._wait(self._is_serving, timeout_s)
        await self._progress().sync(keyspace, timeout_s - (self._loop.elapsed() - began))

    async def sync_status(self, keyspace: str) -> SyncStatus:
        await self._wait(self._is_serving, STATUS_WAIT_S)
        return self._progress().status(keyspace)

    async def go_offline(self) -> None:
        self.machine.go_offline()

    def go_online(self) -> None:
        self.machine.is_offline = False

    async def sync_if_reachable(self, timeout: Duration) -> None:
        if self.machine.is_up:
            await self._wait(self._is_serving, wait_seconds_of(timeout))  # it may have just started
        if self.machine.can_reach_cluster and self._refusal() is None:
            await self.sync(self.keyspace, timeout)

    def _progress(self) -> "_SimProgress":
        progress = _SimProgress(self.machine)
        progress.obstacles.refusal = self._refusal()
        return progress

    def _refusal(self) -> ForgottenLeader | None:
        """Return the error of a cluster that has forgotten it. A node that has just started may have an older ring."""
        ring = self._cluster.ring
        node = self.machine.node
        assert node is not None and node.ring is not None, "it serves"
        home = node.ring.keyspace(self.keyspace).home
        keyspace = ring.keyspaces.get(self.keyspace) if ring is not None else None
        if ring is None or keyspace is None or home is None or ring.epoch <= home.epoch:
            return None

        try:
            with_session(keyspace.offline_leaders, self._leader, (self._leader.session,), ())
        except ForgottenLeader as error:
            return error
        return None


class _SimProgress(SyncProgress):
    """Serves one call, on the process that runs on the machine when the call begins."""

    def __init__(self, machine: OfflineMachine) -> None:
        super().__init__()
        self._machine = machine
        self._first_node = machine.node
        self._is_offline = machine.is_offline
        self.obstacles = self._obstacles[machine.keyspace] = Obstacles(machine.keyspace)

    @property
    def _node(self) -> Node:
        node = self._machine.node
        if node is None or node is not self._first_node:
            raise NotConnected(f"{self._machine.name} has lost power or was closed; its confirmed writes are kept")
        return node

    def _is_dialling(self, name: str) -> bool:
        return name == self._machine.keyspace and not self._machine.is_offline

    def _early_s(self, name: str) -> float:
        return 0  # simulated nodes refuse no timestamp of a device

    def _ask_for_vectors(self, peers: Collection[NodeId]) -> None:
        self._machine.ask_for_vectors(peers)


class AsyncSimDatabase(AsyncDatabase, AsyncSimClient):
    """Created by `SimCluster.async_device`."""

    def __init__(self, device: SimDevice, cluster: Simulator, loop: VirtualLoop, name: str) -> None:
        self._device = device
        target = ParsedUrl((f"{device.name}:1",))
        AsyncSimClient.__init__(
            self, cluster, loop, name, device.name, target, InProcessTransport, keyspace=device.keyspace
        )

    def _home_link(self) -> HomeLink:
        if self._runtime.closed:
            raise ClientClosed(f"the database on {self._device.name} is closed")
        return self._device

    async def close(self) -> None:
        try:
            await super().close()
        finally:
            self._device.on_closed(self)


class SimDatabase(Database):
    """Created by `SimCluster.device`."""

    def __init__(self, inner: AsyncSimDatabase, loop: VirtualLoop) -> None:
        self._database = inner
        self._default_keyspace = inner._device.keyspace
        self._begin(inner, InlineLoop(loop, inner.close))

    def _home_link(self) -> HomeLink:
        return self._database._home_link()
