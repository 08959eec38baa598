"""A simulated cluster: complete nodes and the real client in this process, in virtual time."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Final

from kvstore.client.api.client import AsyncClient
from kvstore.client.arguments.config import ParsedUrl
from kvstore.client.rpc.transport import Listener
from kvstore.core.errors import KvError, NotConnected, NotReady
from kvstore.core.ids import NodeId
from kvstore.faults import Fault
from kvstore.faults.units import SECOND, Micros
from kvstore.server.admin.api import AdminApi
from kvstore.sim.cluster import Simulator
from kvstore.sim.scheduler import SimClock
from kvstore.testing.sim_clients import AsyncSimClient
from kvstore.testing.sim_transport import SimTransport
from kvstore.testing.virtual_loop import VirtualLoop
from kvstore.v1 import kv_pb2 as pb

TIMEOUT_S: Final = 3.0
READY_TIMEOUT_S: Final = 60.0
POLL_INTERVAL_S: Final = 0.1


class SimTestbed:
    """A simulated cluster, and the event loop of its clients."""

    name = "sim"
    timeout_s = TIMEOUT_S

    def __init__(self, cluster: Simulator, loop: VirtualLoop | None = None) -> None:
        self.cluster = cluster
        self.loop = loop or VirtualLoop(cluster.scheduler)
        self.machines: Sequence[NodeId] = cluster.names
        self._clients = 0
        self._skipped: Micros = 0

    @property
    def nodes(self) -> Sequence[NodeId]:
        return [machine.name for machine in self.cluster.in_service()]

    def is_running(self, node: NodeId) -> bool:
        return self.cluster.machines[node].is_up

    def now(self) -> float:
        return self.loop.elapsed()

    def client(self, near: NodeId | None = None) -> AsyncClient:
        """Return a client that all nodes can reach, whatever the partitions between them."""
        zone = "" if near is None else f"z{self.machines.index(near) % 3}"
        return self.new_client(NodeId(""), zone=zone, timeout_s=self.timeout_s)

    def new_client(
        self,
        home: NodeId,
        *,
        name: str = "",
        zone: str = "",
        timeout_s: float = TIMEOUT_S,
        endpoints: tuple[str, ...] = (),
        transport: type[SimTransport] | None = None,
    ) -> AsyncClient:
        """Return a client beside the node `home`: a partition that cuts off the node cuts off the client, too."""
        self._clients += 1
        target = ParsedUrl(endpoints or tuple(f"{node}:1" for node in self.nodes), zone=zone)
        name = name or f"client {self._clients}"
        transport = transport or SimTransport
        client = AsyncSimClient(self.cluster, self.loop, name, home, target, transport, timeout=timeout_s)
        client._runtime.cluster_map.spread()
        return client

    async def inject(self, fault: Fault) -> None:
        self.cluster.inject(fault)

    async def wait_ready(self) -> None:
        async with self.client() as client:
            until = self.now() + READY_TIMEOUT_S
            while not await _all_ready(client):
                if self.now() > until:
                    raise NotReady(f"some nodes do not serve after {READY_TIMEOUT_S:.0f} s")
                await asyncio.sleep(POLL_INTERVAL_S)

    def crash_logs(self) -> Sequence[str]:
        """Return nothing: a simulated node never ends by itself, and one that fails ends the run."""
        return ()

    # --- time ---------------------------------------------------------------------------------------------------------

    def run[T](self, work: Coroutine[Any, Any, T], patience_s: float) -> T:
        """Run a coroutine in virtual time. Raises Stuck if it takes longer."""
        return self.loop.run(work, patience_s)

    def run_for(self, duration: Micros, until: Callable[[], bool] | None = None) -> bool:
        """Let time pass for nodes and clients, or stop early when `until()` holds; return whether it did."""
        return self.loop.advance(duration, until)

    def skip_time(self, seconds: int) -> None:
        """Set the wall clocks of all nodes forward, until `close`. Unlike a clock fault, healing does not undo it."""
        self._skipped += seconds * SECOND
        SimClock.epoch += seconds * SECOND

    def close(self) -> None:
        """End all clients at once."""
        SimClock.epoch -= self._skipped
        self._skipped = 0
        self.loop.abandon()


async def _all_ready(client: AsyncClient) -> bool:
    try:
        return all(node.get("ready") for node in (await client.status()).nodes)
    except KvError:
        return False


class PinnedTransport(SimTransport):
    """The transport of a client that reaches only its home node, as behind a firewall. The node forwards requests that
    it cannot serve.
    """

    def open(self, hello: pb.SessionHello, listener: Listener) -> None:
        if self._node == self._home:
            super().open(hello, listener)
            return
        self._listener = listener
        self._loop.call_soon(self._fail, self._unreachable())

    def _unreachable(self) -> KvError:
        return NotConnected(f"{self._node} cannot be reached from {self._home}")

    async def _run_admin[T](self, work: Callable[[AdminApi, int], Awaitable[T]], timeout_s: float) -> T:
        if self._node != self._home:
            raise self._unreachable()
        return await super()._run_admin(work, timeout_s)
