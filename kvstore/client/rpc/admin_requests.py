"""Admin requests: questions and commands about the cluster, sent to any node that can answer them."""

from asyncio import sleep
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeVar

from google.protobuf.message import Message

from kvstore.client.rpc.connection import ConnectionState
from kvstore.client.rpc.retry_policy import Fail, retry_decision
from kvstore.client.rpc.routing import Route
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.rpc.transport import Transport
from kvstore.core.errors import KvError, NotConnected, NotLeader, UnknownKeyspace

T = TypeVar("T")
POLL_INTERVAL_S: Final = 0.005
"""Interval in seconds at which a connection in progress is checked."""


async def call_admin(runtime: ClientRuntime, request: Message, deadline: float, *, repeatable: bool) -> Any:
    """Make a call of admin.proto at any node, as `_request_any_node` does, and return its reply."""
    return await _request_any_node(
        runtime, lambda transport, left_s: transport.call_admin(request, left_s), deadline, repeatable=repeatable
    )


async def _request_any_node(
    runtime: ClientRuntime,
    request: Callable[[Transport, float], Awaitable[T]],
    deadline: float,
    *,
    repeatable: bool,
) -> T:
    """Send a request to some node and return its answer. `request` gets a transport and the seconds left.

    Definite errors are retried until the deadline, on the node that the error names, if any. Indefinite errors are
    retried only if the request is `repeatable` (idempotent).
    """
    await runtime.ready(deadline)
    leader, avoid, attempts = "", "", 0
    while True:
        node = ""
        try:
            transport, node = await _open_transport(runtime, leader, avoid, deadline)
            return await request(transport, deadline - runtime.clock())
        except KvError as error:
            if not (repeatable or error.definite):
                raise
            attempts += 1
            left_s = deadline - runtime.clock()
            decision = retry_decision(
                error, attempts=attempts, maybe_applied=False, left_s=left_s, node=node, rng=runtime.rng
            )
            if isinstance(decision, Fail):
                raise decision.error from decision.error.__cause__
            leader = (error.leader or "") if isinstance(error, NotLeader) else ""
            avoid = node
            await sleep(decision.wait_s)


async def _open_transport(runtime: ClientRuntime, first: str, avoid: str, deadline: float) -> tuple[Transport, str]:
    """Return an open transport and the name of its node. Raises NotConnected."""
    while True:
        connection = runtime.pool.find_any(first, avoid=avoid)
        if connection is None:
            raise runtime.pool.unreachable_error()
        if connection.state is ConnectionState.OPEN and connection.transport is not None:
            return connection.transport, connection.node
        if runtime.clock() >= deadline:
            raise NotConnected(f"{connection.address} could not be reached before the deadline; nothing was sent")
        await sleep(POLL_INTERVAL_S)


async def fetch_ring(runtime: ClientRuntime, deadline: float, *, latest: bool = False) -> None:
    """Fetch the ring from some node and update the cluster map."""

    async def get_ring(transport: Transport, left_s: float) -> None:
        runtime.rings.update(await transport.get_ring(left_s, latest=latest), is_latest=latest)

    await _request_any_node(runtime, get_ring, deadline, repeatable=True)


async def find_route(runtime: ClientRuntime, keyspace: str, deadline: float) -> Route:
    """Return the route of a keyspace. Raises UnknownKeyspace only if the latest ring lacks it, too: it may have been
    created just now, or while the node that sent the ring was down.
    """
    try:
        return runtime.cluster_map.route(keyspace)
    except UnknownKeyspace:
        await fetch_ring(runtime, deadline, latest=True)
    return runtime.cluster_map.route(keyspace)
