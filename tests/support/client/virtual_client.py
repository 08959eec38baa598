"""A client of a fake cluster, in virtual time."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from random import Random
from typing import Any, ClassVar

from kvstore.client.api.client import AsyncClient
from kvstore.client.arguments.config import ParsedUrl
from kvstore.client.rpc.connection import NodeConnection
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.rpc.transport import Transport
from kvstore.core.ids import ClientId
from tests.support.client.fake_cluster import FakeCluster
from tests.support.client.virtual_time import run

CLIENT = ClientId(0xC11E)


class VirtualClient(AsyncClient):
    """A client on the virtual loop's clock, with a seeded generator, a fixed id and optional in-flight limits."""

    limits: ClassVar[dict[str, int]] = {}

    def _create_runtime(self, endpoints: Sequence[str], link: Callable[[str], Transport]) -> ClientRuntime:
        clock = asyncio.get_running_loop().time
        return ClientRuntime(endpoints, link, client=CLIENT, rng=Random(1), clock=clock, **self.limits)


@asynccontextmanager
async def client_of(
    cluster: FakeCluster, url: str | ParsedUrl | None = None, **limits: int
) -> AsyncIterator[AsyncClient]:
    """A client of a fake cluster."""
    kind = type("LimitedClient", (VirtualClient,), {"limits": limits}) if limits else VirtualClient
    async with kind(url or cluster.url, link=cluster.link) as db:
        yield db


def play(scenario: Callable[[FakeCluster, AsyncClient], Awaitable[Any]], cluster: FakeCluster | None = None) -> Any:
    """Run a scenario with a cluster and a client of it, in virtual time."""

    async def main() -> Any:
        nodes = cluster or FakeCluster()
        async with client_of(nodes) as db:
            return await scenario(nodes, db)

    return run(main())


def observe_calls(monkeypatch, on_sent) -> None:
    """Call `on_sent` with each batch that any client has sent."""
    send = NodeConnection._send

    def observed(self, transport):
        before = set(self.in_flight)
        send(self, transport)
        for number, batch in self.in_flight.items():
            if number not in before:
                on_sent(batch)

    monkeypatch.setattr(NodeConnection, "_send", observed)
