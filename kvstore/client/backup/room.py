"""Checks that the nodes have room for a restore. A full disk would also refuse writes to the keyspaces in service."""

from asyncio import sleep
from collections import Counter
from collections.abc import Mapping
from typing import Final

import msgspec

from kvstore.client.rpc.admin_calls import call_admin
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.core.errors import StorageFull
from kvstore.core.ids import PartitionId
from kvstore.core.text_format import format_size
from kvstore.planning.disk_room import OVERHEAD_MAX
from kvstore.v1 import admin_pb2 as pb

RECLAIM_S: Final = 3.0
"""Nodes free the space of a dropped keyspace in the background. They have finished if it does not grow for so long."""


async def wait_for_room(runtime: ClientRuntime, partition_bytes: Mapping[PartitionId, int], patience_s: float) -> None:
    """Raise StorageFull unless the replicas of these partitions can store so many bytes of rows."""
    needed = Counter[str]()
    for partition_id, size in partition_bytes.items():
        needed.update(dict.fromkeys(runtime.cluster_map.replicas_of(partition_id), int(OVERHEAD_MAX * size)))
    before = None
    while missing := await _missing_bytes(runtime, needed, runtime.clock() + patience_s):
        if before is not None and missing.total() >= before:
            shown = ", ".join(f"{node} lacks about {format_size(size)}" for node, size in sorted(missing.items()))
            raise StorageFull(f"there is no room for the backup beside the present keys: {shown}")
        before = missing.total()
        await sleep(RECLAIM_S)


async def _missing_bytes(runtime: ClientRuntime, needed: Counter[str], deadline: float) -> Counter[str]:
    """A node that does not answer is left out."""
    reply = await call_admin(runtime, pb.StatusRequest(whole_cluster=True), deadline, repeatable=True)
    missing = Counter[str]()
    for report in map(msgspec.json.decode, reply.nodes_json):
        if (free_bytes := report.get("storage_free_bytes")) is not None:
            missing[report["node"]] = needed[report["node"]] - free_bytes
    return +missing
