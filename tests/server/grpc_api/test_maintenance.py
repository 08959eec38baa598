"""Maintenance over gRPC on real disks: a scrub finds a flipped bit in the data file, and other replicas repair it."""

import asyncio
from pathlib import Path

import grpc

from kvstore.core import errors
from kvstore.storage.keys import value_prefix
from kvstore.v1 import admin_pb2 as pb
from kvstore.v1 import kv_pb2
from tests.server.real_nodes import InProcessCluster, refused, running_cluster, until
from tests.server.test_failures import rot


def replica(cluster: InProcessCluster, name: str) -> tuple[int, bytes]:
    """Return the data id of the replica of carts on a node, and its record of the key."""
    node = cluster.runtimes[name].node
    assert node.ring is not None
    host = node.groups.leaderless_partition(node.ring.keyspace("carts").partitions[0].group)
    assert host is not None
    return host.group_metadata.data, host.state.record(b"key")


async def test_a_scrub_finds_a_flipped_bit_on_a_real_disk_and_the_others_repair_it(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, 3) as cluster:
        await cluster.admin("n1").CreateKeyspace(
            pb.CreateKeyspaceRequest(name="carts", mode="leaderless", partitions=1)
        )
        await cluster.kv("n1").Put(kv_pb2.PutRequest(keyspace="carts", key=b"key", value=b"precious", write_quorum=3))
        data, record = replica(cluster, "n2")
        sound = list((await cluster.admin("n1").Scrub(pb.ScrubRequest(), timeout=20)).nodes)
        assert [(node.node, node.failed, node.damaged) for node in sound] == [(f"n{i}", "", 0) for i in (1, 2, 3)]
        row = value_prefix(data) + b"key"
        await until(lambda: cluster.runtimes["n2"].engine.get(row) is not None, "it was never flushed")
        await cluster.stop("n2")
        rotten = rot(cluster.folder / "n2", row, row + b"\0")
        (down,) = (await cluster.admin("n1").Scrub(pb.ScrubRequest(node="n2"), timeout=5)).nodes
        assert down.failed and not down.rows
        await cluster.start("n2")
        await cluster.ready()
        (found,) = (await cluster.admin("n1").Scrub(pb.ScrubRequest(node="n2"), timeout=20)).nodes
        assert (found.failed, found.damaged, found.mending) == ("", 1, 1)
        await until(lambda: cluster.runtimes["n2"].engine.get(row) not in (None, rotten), "it was never mended")
        assert replica(cluster, "n2")[1] == record
        async with refused(errors.InvalidRequest, grpc.StatusCode.INVALID_ARGUMENT):
            await cluster.admin("n1").Scrub(pb.ScrubRequest(node="n9"))


async def test_why_a_tombstone_is_kept_and_that_it_is_collected_by_all(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, 3) as cluster:
        await cluster.admin("n1").CreateKeyspace(
            pb.CreateKeyspaceRequest(name="carts", mode="leaderless", partitions=1)
        )
        requested = pb.WhyNotGcRequest(keyspace="carts", key=b"key")
        assert (await cluster.admin("n2").WhyNotGc(requested)).state == "absent"
        await cluster.kv("n1").Put(kv_pb2.PutRequest(keyspace="carts", key=b"key", value=b"v", write_quorum=3))
        assert (await cluster.admin("n2").WhyNotGc(requested)).state == "alive"
        await cluster.kv("n1").Delete(kv_pb2.DeleteRequest(keyspace="carts", key=b"key", write_quorum=3))
        ring = cluster.runtimes["n1"].node.ring
        assert ring is not None
        collector, other, requester = ring.keyspace("carts").partitions[0].replicas
        for name, state in ((other, "kept"), (collector, "unknown")):  # only the collector can answer
            await cluster.stop(name)
            kept = await cluster.admin(requester).WhyNotGc(requested, timeout=20)
            assert kept.state == state and [objection.node for objection in kept.objections] == [name]
            assert replica(cluster, requester)[1]
            await cluster.start(name)
            await cluster.ready()

        async with asyncio.timeout(20):
            while kept.state in ("kept", "unknown"):
                await asyncio.sleep(0.05)
                kept = await cluster.admin("n3").WhyNotGc(requested, timeout=20)
        await until(lambda: not any(replica(cluster, name)[1] for name in ("n1", "n2", "n3")), "somebody kept it")
        async with refused(errors.WrongMode, grpc.StatusCode.INVALID_ARGUMENT):
            await cluster.admin("n1").WhyNotGc(pb.WhyNotGcRequest(keyspace="default", key=b"key"))
