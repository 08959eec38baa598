"""The real clients, with the clock, random numbers and transport of a simulation."""

from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from random import Random
from typing import Any

from kvstore.client.api.client import AsyncClient
from kvstore.client.arguments.config import ParsedUrl
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.rpc.transport import Transport
from kvstore.client.sync.client import Client
from kvstore.core.ids import ClientId, NodeId
from kvstore.sim.cluster import Simulator
from kvstore.testing.sim_transport import SimTransport
from kvstore.testing.virtual_loop import VirtualLoop


class AsyncSimClient(AsyncClient):
    """An `AsyncClient` on the event loop of the simulation. Created by `SimCluster.async_client`."""

    def __init__(
        self,
        cluster: Simulator,
        loop: VirtualLoop,
        name: str,
        home: NodeId,
        target: ParsedUrl,
        transport: type[SimTransport] = SimTransport,
        **options: Any,
    ) -> None:
        self._loop = loop
        self._rng = cluster.streams.stream(name)
        self._process_name = name
        super().__init__(target, link=partial(transport, cluster, loop, self._rng, name, home), **options)

    def _create_runtime(self, endpoints: Sequence[str], link: Callable[[str], Transport]) -> ClientRuntime:
        client = ClientId(self._rng.getrandbits(63))
        rng = Random(self._rng.getrandbits(64))
        runtime = ClientRuntime(endpoints, link, client=client, rng=rng, clock=self._loop.elapsed)
        runtime.describe_process = lambda: self._process_name
        return runtime


class SimClient(Client):
    """A `Client` whose calls run the simulation until they are done. Created by `SimCluster.client`."""

    def __init__(self, inner: AsyncSimClient, loop: VirtualLoop) -> None:
        self._begin(inner, InlineLoop(loop, inner.close))


class InlineLoop:
    """Runs coroutines on the caller's thread. No time passes between two calls."""

    def __init__(self, loop: VirtualLoop, last: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._loop = loop
        self._last = last
        self._is_stopped = False

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        return self._loop.run(work)

    run_direct = run

    def post(self, work: Callable[[], None]) -> None:
        if not self._loop.is_closed():
            self._loop.call_soon(work)

    def stop(self) -> None:
        if not self._is_stopped and not self._loop.is_closed():
            self._is_stopped = True
            self._loop.run(self._last())
