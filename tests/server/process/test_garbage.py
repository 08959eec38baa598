"""A node frees the replicas that it no longer has, and returns freed memory."""

import asyncio
import gc
import platform
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvstore.replication.leaderless.replica import LeaderlessReplica
from kvstore.server.process import garbage
from kvstore.v1 import admin_pb2
from kvstore.v1 import kv_pb2 as pb
from tests.support.server.real_nodes import running_cluster, until


def count_replicas() -> int:
    return sum(type(each) is LeaderlessReplica for each in gc.get_objects())


async def test_the_replicas_of_a_dropped_keyspace_are_freed(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(garbage, "INTERVAL_S", 0.05)
    monkeypatch.setattr(garbage, "BLOCKS_MAX", 1 << 40)  # this process has the objects of other tests
    async with running_cluster(tmp_path, 2) as cluster:
        gc.collect()
        others = count_replicas()
        freeing = asyncio.create_task(garbage.free_removed_replicas(cluster.one.node.replicas))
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


async def test_a_large_heap_is_not_collected(monkeypatch) -> None:
    collections = []
    monkeypatch.setattr(garbage, "INTERVAL_S", 0.001)
    monkeypatch.setattr(garbage, "BLOCKS_MAX", 1)
    monkeypatch.setattr(garbage, "gc", SimpleNamespace(collect=lambda: collections.append(1)))
    freeing = asyncio.create_task(garbage.free_removed_replicas(SimpleNamespace(removed_count=1)))
    await asyncio.sleep(0.02)
    assert not collections
    garbage.BLOCKS_MAX = 1 << 40
    await until(lambda: collections, "it is not collected later")
    freeing.cancel()


def heap_mib() -> int:
    return int(Path("/proc/self/status").read_text().partition("RssAnon:")[2].split()[0]) >> 10


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has malloc_trim")
async def test_freed_memory_goes_back_to_the_system_but_not_under_load(monkeypatch) -> None:
    monkeypatch.setattr(garbage, "INTERVAL_S", 0.01)
    monkeypatch.setattr(garbage, "BUSY_S", 0)
    monkeypatch.setattr(garbage, "IDLE_SHARE", 0)
    values = [b"x" * size for size in [50_000] * 2_000]
    del values[::2]  # the others keep the heap from shrinking
    before, returning = heap_mib(), asyncio.create_task(garbage.return_freed_memory())
    try:
        await asyncio.sleep(0.1)
        assert heap_mib() > before - 30
        garbage.IDLE_SHARE = 1_000
        await until(lambda: heap_mib() < before - 30, "the process keeps its memory")
    finally:
        returning.cancel()
