"""An admin call that only one node can execute, such as the compaction of its data file.

If the client cannot reach the node's own address, it opens sessions at its balancer until that node welcomes one. The
session serves only this call, so the client's other calls stay where they are.
"""

from asyncio import sleep
from typing import Any, Final

from google.protobuf.message import Message

from kvstore.client.rpc.admin_calls import call_node
from kvstore.client.rpc.connection import ConnectionState, NodeConnection
from kvstore.client.rpc.connection_pool import POLL_INTERVAL_S
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.core.errors import ClientClosed

SESSIONS_PER_NODE: Final = 10
"""Attempts for each node of the cluster. A balancer that chooses at random then misses a node once in 20,000 calls."""


async def call_chosen_node(runtime: ClientRuntime, node: str, request: Message, deadline: float) -> Any:
    """Make one attempt of a call at a node. If no session leads there, another node gets the call and refuses it."""
    pool = runtime.pool
    await pool.dial(node, deadline)

    nodes = runtime.cluster_map.nodes
    balancers = [each.address for each in pool.connections if each.is_open and not each.is_at_own_address]
    attempts = SESSIONS_PER_NODE * len(nodes) if node in nodes and not pool.is_responsive(node) else 0
    for address in balancers * attempts:
        session = pool.new_connection(address)
        try:
            await _open(runtime, session, deadline)
            if runtime.clock() >= deadline:
                break
            if session.is_open and session.node == node:
                pool.spares.retired.append(session)  # so that it ends with the client
                return await session.admin_channel.call_admin(request, deadline - runtime.clock())
        finally:
            await session.close()
    return await call_node(runtime, node, request, deadline)


async def _open(runtime: ClientRuntime, session: NodeConnection, deadline: float) -> None:
    """Make one attempt to connect, and wait for its end. Raises ClientClosed."""
    session.open()
    while runtime.clock() < deadline and session.state is ConnectionState.CONNECTING:
        await sleep(POLL_INTERVAL_S)
        if runtime.closed:
            raise ClientClosed()
