"""Requests the sizes of keyspaces from the nodes, and waits a little for those that are being measured."""

from asyncio import sleep
from typing import Final

from kvstore.client.rpc.admin_calls import call_admin, fetch_ring
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.values.records import KeyspaceInfo
from kvstore.data_model.size_reports import REQUESTED_KEYSPACES_MAX, KeyspaceBytes, combine_sizes
from kvstore.v1 import admin_pb2 as pb

WAIT_S_MAX: Final = 3.0
POLL_INTERVAL_S: Final = 0.1
ROUND_S_MAX: Final = 2.0
"""No further request begins with less time left: a node may wait almost this long for a peer that hangs."""
REPLICA_LAG_MS: Final = 200
"""A replica that learns of a write this much later, as a follower does, counts the age of its figures from then."""


async def fetch_sizes(runtime: ClientRuntime, deadline: float) -> dict[str, KeyspaceBytes]:
    """Return the size of each keyspace in the user's ring."""
    await fetch_ring(runtime, deadline)
    began = runtime.clock()
    wait_until = min(began + WAIT_S_MAX, deadline - ROUND_S_MAX)

    sizes: dict[str, KeyspaceBytes] = {}
    awaited = runtime.cluster_map.keyspaces()
    while True:
        asked_after_ms = 1000 * (runtime.clock() - began)
        for first in range(0, len(awaited), REQUESTED_KEYSPACES_MAX):
            sizes |= await _request(runtime, awaited[first : first + REQUESTED_KEYSPACES_MAX], deadline)

        awaited = [info for info in awaited if _is_worth_waiting_for(sizes[info.name], asked_after_ms)]
        if not awaited or runtime.clock() >= wait_until:
            return sizes
        await sleep(POLL_INTERVAL_S)


def _is_worth_waiting_for(size: KeyspaceBytes, asked_after_ms: float) -> bool:
    """A busy keyspace never has a current size. One that includes the writes before this call is enough."""
    return size.is_being_measured and (size.age_ms is None or size.age_ms + REPLICA_LAG_MS > asked_after_ms)


async def _request(runtime: ClientRuntime, keyspaces: list[KeyspaceInfo], deadline: float) -> dict[str, KeyspaceBytes]:
    request = pb.StatusRequest(whole_cluster=True, sizes_of=[info.name for info in keyspaces])
    reply = await call_admin(runtime, request, deadline, repeatable=True)
    sizes = combine_sizes(reply.nodes_json, {info.id: info.partitions for info in keyspaces})
    return {info.name: sizes[info.id] for info in keyspaces}
