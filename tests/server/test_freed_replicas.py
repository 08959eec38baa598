"""A node frees the replicas that it no longer has."""

import asyncio
import gc
from pathlib import Path

from kvstore.replication.leaderless.replica import LeaderlessReplica
from kvstore.server.main import free_removed_replicas
from kvstore.v1 import admin_pb2
from kvstore.v1 import kv_pb2 as pb
from tests.server.real_nodes import running_cluster, until


def count_replicas() -> int:
    return sum(type(each) is LeaderlessReplica for each in gc.get_objects())


async def test_the_replicas_of_a_dropped_keyspace_are_freed(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, 2) as cluster:
        gc.collect()
        others = count_replicas()
        freeing = asyncio.create_task(free_removed_replicas(cluster.one, 0.05))
        gc.disable()
        try:
            request = admin_pb2.CreateKeyspaceRequest(name="x", mode="leaderless", partitions=1, replicas=2)
            await cluster.admin().CreateKeyspace(request)
            await cluster.kv().Put(pb.PutRequest(keyspace="x", key=b"k"))
            await cluster.admin().DropKeyspace(admin_pb2.DropKeyspaceRequest(name="x"))
            await until(lambda: count_replicas() <= others + 1, "n1 keeps its replica")
        finally:
            gc.enable()
            freeing.cancel()
