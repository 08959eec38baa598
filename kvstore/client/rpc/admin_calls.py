"""Admin calls: requests about the cluster, which any node can answer.

They pass neither the batchers nor the dispatcher. This module chooses the node and retries; `admin_attempts.py` decides
how long one attempt waits.
"""

from asyncio import sleep
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from google.protobuf.message import Message

from kvstore.client.routes.routing import Route
from kvstore.client.rpc.admin_attempts import AdminAttempt, expires
from kvstore.client.rpc.connection import ConnectionState, NodeConnection
from kvstore.client.rpc.connection_errors import unreachable_error
from kvstore.client.rpc.connection_pool import POLL_INTERVAL_S
from kvstore.client.rpc.retry_policy import Fail, retry_decision
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.rpc.transport import AdminChannel
from kvstore.core.errors import KvError, NoLeader, NotConnected, NotLeader, NotReady, UnknownKeyspace
from kvstore.v1 import admin_pb2


async def call_admin(runtime: ClientRuntime, request: Message, deadline: float, *, repeatable: bool) -> Any:
    """Make a call of admin.proto at any node, as `_request_any_node` does, and return its reply."""
    return await _request_any_node(
        runtime,
        lambda attempt: attempt.call(request, repeatable=repeatable),
        deadline,
        repeatable=repeatable,
        is_change=expires(request),
    )


async def call_node(
    runtime: ClientRuntime, node: str, request: Message, deadline: float, *, is_patient: bool = True
) -> Any:
    """Make one attempt of a call of admin.proto: at this node if it is reachable, else at any other.

    Unless it `is_patient`, it raises OutcomeUnknown when the node is silent.
    """
    connection = await _open_connection(runtime, node, "", {}, deadline)
    if is_patient:
        return await connection.admin_channel.call_admin(request, deadline - runtime.clock())
    # No further attempt follows, so a node that is only slow or distant gets as long as in a third one.
    return await AdminAttempt(runtime, connection, deadline, timeouts=2).call(request, repeatable=True)


async def _request_any_node[T](
    runtime: ClientRuntime,
    request: Callable[[AdminAttempt], Awaitable[T]],
    deadline: float,
    *,
    repeatable: bool,
    is_change: bool = False,
) -> T:
    """Send a request to some node and return its answer. `request` makes one attempt.

    Definite errors are retried until the deadline, on the node that the error names, if any. Indefinite errors are
    retried only if the request is `repeatable` (idempotent).
    """
    await runtime.ready(deadline)
    leader = ""
    avoid = ""
    attempts = timeouts = 0
    maybe_applied = False
    refusals: dict[str, int] = {}  # by node: how often it was not ready

    while True:
        node = ""
        try:
            connection = await _open_connection(runtime, leader, avoid, refusals, deadline)
            node = connection.node
            return await request(AdminAttempt(runtime, connection, deadline, timeouts))
        except KvError as error:
            if not (repeatable or error.definite):
                raise

            attempts += 1
            timeouts += bool(node) and "timed_out" in error.facts
            maybe_applied = maybe_applied or (is_change and not error.definite)
            is_open = maybe_applied and error.retryable  # a final refusal is also the answer to the earlier attempts
            left_s = deadline - runtime.clock()
            decision = retry_decision(
                error, attempts=attempts, maybe_applied=is_open, left_s=left_s, node=node, rng=runtime.rng
            )
            if isinstance(decision, Fail):
                raise decision.error from decision.error.__cause__

            leader = (error.leader or "") if isinstance(error, NotLeader) else ""
            avoid = node
            if isinstance(error, NotReady):
                refusals[node] = refusals.get(node, 0) + 1
            await sleep(decision.wait_s)


async def _open_connection(
    runtime: ClientRuntime, first: str, avoid: str, refusals: Mapping[str, int], deadline: float
) -> NodeConnection:
    """Return an open connection. Raises NotConnected."""
    while True:
        connection = runtime.pool.find_any(first, avoid, refusals)
        if connection is None:
            raise unreachable_error(runtime.pool.connections, runtime.cluster_map)

        if connection.state is ConnectionState.OPEN and connection.transport is not None:
            if not connection.may_have_ended(runtime.clock()):
                return connection
            await connection.catch_up()
            continue

        if runtime.clock() >= deadline:
            raise NotConnected(f"{connection.address} could not be reached before the deadline; nothing was sent")
        await sleep(POLL_INTERVAL_S)


async def fetch_ring(runtime: ClientRuntime, deadline: float, *, latest: bool = False) -> None:
    """Fetch the ring from some node and update the cluster map."""

    async def get_ring(channel: AdminChannel, left_s: float) -> None:
        runtime.rings.update(await channel.get_ring(left_s, latest=latest), is_latest=latest)

    await _request_any_node(runtime, lambda attempt: attempt.query(get_ring), deadline, repeatable=True)


async def pin_drop(runtime: ClientRuntime, request: admin_pb2.DropKeyspaceRequest, deadline: float) -> None:
    """Give a drop the id of its keyspace, unless it has one, so that a retry cannot drop a newer one of that name."""
    try:
        await fetch_ring(runtime, deadline, latest=True)
    except NoLeader as error:
        raise NoLeader("nothing was dropped: the metadata group has no leader right now", **error.facts) from error
    if request.HasField("id"):
        return
    request.id = runtime.cluster_map.id_of(request.name) or 0


async def find_route(runtime: ClientRuntime, keyspace: str, deadline: float) -> Route:
    """Return the route of a keyspace. Raises UnknownKeyspace only if the latest ring lacks it, too.

    The keyspace may have been created just now, or while the node that sent the ring was down.
    """
    try:
        return runtime.cluster_map.route(keyspace)
    except UnknownKeyspace:
        await fetch_ring(runtime, deadline, latest=True)
    if denial := runtime.cluster_map.denial(keyspace):
        try:
            raise denial
        finally:
            del denial  # it refers to this frame, and to those with the caller's values
    return runtime.cluster_map.route(keyspace)
