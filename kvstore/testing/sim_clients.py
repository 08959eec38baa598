"""The real clients, with the clock, random numbers and transport of a simulated cluster."""

from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from random import Random
from typing import Any, TypeVar

from kvstore.client.aio.client import AsyncClient
from kvstore.client.config import Target
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.rpc.transport import Transport
from kvstore.client.sync.client import Client
from kvstore.core.ids import ClientId, NodeId
from kvstore.sim.cluster import Simulator
from kvstore.testing.sim_transport import SimTransport
from kvstore.testing.virtual_loop import VirtualLoop

T = TypeVar("T")


class AsyncSimClient(AsyncClient):
    """An `AsyncClient` on the event loop of the simulation. Created by `SimCluster.async_client`."""

    def __init__(
        self,
        cluster: Simulator,
        loop: VirtualLoop,
        name: str,
        home: NodeId,
        target: Target,
        transport: type[SimTransport] = SimTransport,
        **options: Any,
    ) -> None:
        self._loop, self._rng, self._name = loop, cluster.streams.stream(name), name
        super().__init__(target, link=partial(transport, cluster, loop, self._rng, name, home), **options)

    def _create_runtime(self, endpoints: Sequence[str], link: Callable[[str], Transport]) -> ClientRuntime:
        client, rng = ClientId(self._rng.getrandbits(63)), Random(self._rng.getrandbits(64))
        runtime = ClientRuntime(endpoints, link, client=client, rng=rng, clock=self._loop.time)
        runtime.describe_process = lambda: self._name
        return runtime


class SimClient(Client):
    """A `Client` whose calls run the simulation until they are done. Created by `SimCluster.client`."""

    def __init__(self, inner: AsyncSimClient, loop: VirtualLoop) -> None:
        self._begin(inner, InlineLoop(loop, inner.close))


class InlineLoop:
    """Runs coroutines on the caller's thread. No time passes between two calls."""

    def __init__(self, loop: VirtualLoop, last: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._loop, self._last = loop, last
        self._is_stopped = False

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        return self._loop.run(work)

    def post(self, work: Callable[[], None]) -> None:
        if not self._loop.is_closed():
            self._loop.call_soon(work)

    def stop(self) -> None:
        if not self._is_stopped and not self._loop.is_closed():
            self._is_stopped = True
            self._loop.run(self._last())
