"""Maintenance over gRPC on real disks: a scrub finds a flipped bit in the data file, and other replicas repair it.

Lost values over gRPC: the ledgers of all nodes as one, on real disks; and the merging of their pages.
"""

import asyncio
from pathlib import Path

import grpc

from kvstore.clocks.causality import Sibling
from kvstore.core import errors
from kvstore.core.ids import NodeId, PartitionId
from kvstore.node.causal.conflict_ledger import LedgerEntry, LedgerPage
from kvstore.replication.dropped_values import DroppedValue, Reason
from kvstore.replication.leaderless.settings import SIBLINGS_MAX
from kvstore.server.admin import api as admin
from kvstore.server.admin.maintenance import merge_pages
from kvstore.storage.keys import value_prefix
from kvstore.v1 import admin_pb2 as pb
from kvstore.v1 import kv_pb2
from tests.support.server.damage import rot
from tests.support.server.http_requests import fetch
from tests.support.server.real_nodes import InProcessCluster, refused, running_cluster, until


def replica(cluster: InProcessCluster, name: str) -> tuple[int, bytes]:
    """Return the storage id of the replica of carts on a node, and its record of the key."""
    node = cluster.runtimes[name].node
    assert node.ring is not None
    host = node.replicas.leaderless_partition(node.ring.keyspace("carts").partitions[0].id)
    assert host is not None
    return host.replica_metadata.storage_id, host.state.record(b"key")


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
        intact = cluster.runtimes["n2"].engine.get(row)
        await cluster.stop("n2")
        rot(cluster.folder / "n2", row, row + b"\0")
        (down,) = (await cluster.admin("n1").Scrub(pb.ScrubRequest(node="n2"), timeout=5)).nodes
        assert down.failed and not down.rows
        await cluster.start("n2")
        await cluster.ready()
        (found,) = (await cluster.admin("n1").Scrub(pb.ScrubRequest(node="n2"), timeout=20)).nodes
        assert (found.failed, found.damaged, found.mending) == ("", 1, 1)
        await until(lambda: cluster.runtimes["n2"].engine.get(row) == intact, "it was never mended")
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


N1, N2 = NodeId("n1"), NodeId("n2")


def noted(timestamp: int, number: int, reason: Reason = Reason.LAST_WRITER_WINS) -> LedgerEntry:
    return LedgerEntry(timestamp, PartitionId(7), DroppedValue(b"k", reason, Sibling(1, number, 0, b"v", 77, number)))


def found(pages: dict[NodeId, LedgerPage], limit: int = 0) -> tuple[list[tuple[str, int]], int]:
    values, upto = merge_pages(pages, limit)
    return [(value.node, value.noted.lost.loser.sequence) for value in values], upto


def test_each_value_is_listed_once_with_the_node_that_dropped_it_last() -> None:
    pages = {N1: LedgerPage([noted(9, 1), noted(5, 2)], 0), N2: LedgerPage([noted(8, 2), noted(7, 1)], 0)}
    assert found(pages) == ([(N1, 1), (N2, 2)], 0)


def test_nothing_is_listed_beyond_the_reach_of_a_page() -> None:
    pages = {N1: LedgerPage([noted(9, 1), noted(5, 2)], 5), N2: LedgerPage([noted(8, 3), noted(4, 4)], 0)}
    assert found(pages) == ([(N1, 1), (N2, 3), (N1, 2)], 5)
    assert found({N1: LedgerPage([], 6), N2: LedgerPage([noted(4, 4)], 0)}) == ([], 6)


def test_a_page_does_not_end_between_equal_timestamps() -> None:
    pages = {N1: LedgerPage([noted(9, 1), noted(5, 2)], 0), N2: LedgerPage([noted(9, 3), noted(4, 4)], 0)}
    assert found(pages, limit=1) == ([(N1, 1), (N2, 3)], 9)
    assert found(pages, limit=4) == ([(N1, 1), (N2, 3), (N1, 2), (N2, 4)], 0)


def test_a_refused_value_that_was_later_lost_is_no_refusal() -> None:
    pages = {N1: LedgerPage([noted(9, 1, Reason.CLOCK_AHEAD)], 0), N2: LedgerPage([noted(9, 1)], 0)}
    assert found(pages) == ([(N2, 1)], 0)


async def test_refused_values_are_listed_from_any_node_and_after_a_restart(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, 3) as cluster:
        await cluster.admin("n1").CreateKeyspace(
            pb.CreateKeyspaceRequest(name="carts", mode="leaderless", partitions=2)
        )
        values = [b"%d" % number for number in range(SIBLINGS_MAX + 3)]
        for value in values:
            put = kv_pb2.PutRequest(keyspace="carts", key=b"key", value=value, write_quorum=3)
            try:
                await cluster.kv("n1").Put(put)
            except grpc.aio.AioRpcError as error:
                assert error.code() is grpc.StatusCode.FAILED_PRECONDITION
        _, text = await fetch(cluster, "n1", "/metrics")
        assert 'kvstore_conflicts_total{reason="siblings"} 3.0' in text and "kvstore_conflicts_kept 3.0" in text
        await cluster.stop("n1")
        listed = pb.ListConflictsRequest(keyspace="carts")
        silent = await cluster.admin("n2").ListConflicts(listed)
        assert (list(silent.values), list(silent.silent)) == ([], ["n1"])
        assert (await cluster.admin("n2").CountConflicts(pb.CountConflictsRequest(keyspace="carts"))).silent == ["n1"]
        await cluster.start("n1")
        await cluster.ready()
        async with asyncio.timeout(20):
            while silent.silent:
                silent = await cluster.admin("n2").ListConflicts(listed)
        assert [lost.loser.value for lost in silent.values] == values[: SIBLINGS_MAX - 1 : -1]
        (lost,) = (await cluster.admin("n2").ListConflicts(pb.ListConflictsRequest(keyspace="carts", limit=1))).values
        assert (lost.reason, lost.node, lost.HasField("winner")) == ("siblings", "n1", False)
        counted = await cluster.admin("n3").CountConflicts(pb.CountConflictsRequest(keyspace="carts", prefix=b"k"))
        assert dict(counted.reasons) == {"siblings": 3}
        async with refused(errors.UnknownKeyspace, grpc.StatusCode.NOT_FOUND):
            await cluster.admin("n2").ListConflicts(pb.ListConflictsRequest(keyspace="nothing"))
        async with refused(errors.InvalidRequest, grpc.StatusCode.INVALID_ARGUMENT):
            await cluster.admin("n2").ListConflicts(pb.ListConflictsRequest(keyspace="carts", operation="nonsense"))


async def test_a_scrub_gets_a_deadline_of_hours(tmp_path, monkeypatch):
    deadlines = []

    async def scrub(host, ring, request, deadline_ms):
        deadlines.append(deadline_ms)
        return pb.ScrubReply()

    monkeypatch.setattr(admin, "scrub", scrub)
    async with running_cluster(tmp_path, 1) as cluster:
        await cluster.admin("n1").Scrub(pb.ScrubRequest(), timeout=7_200)
    assert deadlines[0] > 7_000_000
