"""The Admin service, and the standard services beside it: reflection and health."""

from collections.abc import AsyncIterator
from pathlib import Path

import grpc
import msgspec
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

from kvstore.core import errors
from kvstore.partitioning.keyspaces import Settings
from kvstore.v1 import admin_pb2 as pb
from kvstore.v1 import kv_pb2
from kvstore.wire.rings import decode_ring
from tests.support.server.real_nodes import InProcessCluster, refused, running_cluster, until

INVALID, NOT_FOUND = grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.NOT_FOUND


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[InProcessCluster]:
    async with running_cluster(tmp_path, 1) as cluster:
        yield cluster


async def test_the_ring_as_the_node_knows_it(cluster: InProcessCluster) -> None:
    wire = await cluster.admin().GetRing(pb.GetRingRequest())
    ring = decode_ring(wire)
    assert (ring.cluster, list(ring.nodes)) == ("stage", ["n1"])
    assert ring.epoch == 3 and [keyspace.name for keyspace in ring.keyspaces] == ["default"]
    assert wire.nodes[0].client_address == cluster.members[0].client


async def test_keyspaces_come_and_go(cluster: InProcessCluster) -> None:
    admin = cluster.admin()
    made = await admin.CreateKeyspace(
        pb.CreateKeyspaceRequest(name="carts", partitions=2, history_versions=0, acks="all", value_bytes_max=9)
    )
    assert (made.name, made.mode, made.replicas, len(made.partitions)) == ("carts", "leader", 1, 2)
    assert (made.history_versions, made.history_seconds, made.acks, made.value_bytes_max) == (
        0,
        Settings("x").history_seconds,
        "all",
        9,
    )
    async with refused(errors.KeyspaceExists, grpc.StatusCode.ALREADY_EXISTS):
        await admin.CreateKeyspace(pb.CreateKeyspaceRequest(name="carts"))
    again = await admin.CreateKeyspace(pb.CreateKeyspaceRequest(name="carts", if_absent=True))
    assert again.id == made.id
    await admin.DropKeyspace(pb.DropKeyspaceRequest(name="carts"))
    async with refused(errors.UnknownKeyspace, NOT_FOUND):
        await admin.DropKeyspace(pb.DropKeyspaceRequest(name="carts"))
    async with refused(errors.UnknownKeyspace, NOT_FOUND):
        await cluster.kv().Get(kv_pb2.GetRequest(keyspace="carts", key=b"key"))


REFUSED = [
    (
        pb.CreateKeyspaceRequest(name="x", mode="leaderless", conflicts="merge:cart@1"),
        errors.UnknownMergeFunction,
        INVALID,
    ),
    (pb.CreateKeyspaceRequest(name="x", mode="magic"), errors.InvalidRequest, INVALID),
    (pb.CreateKeyspaceRequest(name="x", partitions=3), errors.InvalidRequest, INVALID),
    (pb.CreateKeyspaceRequest(name="x", replicas=2), errors.InvalidRequest, INVALID),
    (pb.CreateKeyspaceRequest(name="x", value_bytes_max=1 << 30), errors.InvalidRequest, INVALID),
    (pb.CreateKeyspaceRequest(name="x", acks="some"), errors.InvalidRequest, INVALID),
    (pb.CreateKeyspaceRequest(name=""), errors.InvalidRequest, INVALID),
    (pb.CreateKeyspaceRequest(name="no spaces"), errors.InvalidRequest, INVALID),
]


@pytest.mark.parametrize(("request_", "kind", "status"), REFUSED)
async def test_invalid_keyspaces(
    cluster: InProcessCluster, request_: pb.CreateKeyspaceRequest, kind: type[errors.KvError], status: grpc.StatusCode
) -> None:
    async with refused(kind, status):
        await cluster.admin().CreateKeyspace(request_)
    ring = cluster.one.node.ring
    assert ring is not None and ring.epoch == 3


async def test_leadership_can_be_transferred_only_to_existing_nodes(cluster: InProcessCluster) -> None:
    partition_id = cluster.partition_id_of(b"key")
    async with refused(errors.InvalidRequest, INVALID) as reported:
        await cluster.admin().TransferLeader(pb.TransferLeaderRequest(group=partition_id, to="n9"))
    assert "no node 'n9'" in str(reported[0])
    await cluster.admin().TransferLeader(pb.TransferLeaderRequest(group=partition_id, to="n1"))


async def test_a_node_reports_on_itself(cluster: InProcessCluster) -> None:
    [report] = (await cluster.admin().Status(pb.StatusRequest(whole_cluster=True))).nodes_json
    facts = msgspec.json.decode(report)
    assert (facts["node"], facts["ready"], facts["healthy"], facts["problems"]) == ("n1", True, True, [])
    assert facts["leads"] == facts["replicas"] == 8


async def test_the_health_service_answers_for_every_service(cluster: InProcessCluster) -> None:
    health = health_pb2_grpc.HealthStub(cluster.channel())
    for service in ("", "kvstore.v1.Kv", "kvstore.v1.Admin"):
        reply = await health.Check(health_pb2.HealthCheckRequest(service=service))
        assert reply.status == health_pb2.HealthCheckResponse.SERVING
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await health.Check(health_pb2.HealthCheckRequest(service="kvstore.v1.Nobody"))
    assert caught.value.code() is NOT_FOUND


async def test_reflection_lists_and_describes_the_services(cluster: InProcessCluster) -> None:
    """So that grpcurl works without the proto files."""
    reflect = reflection_pb2_grpc.ServerReflectionStub(cluster.channel())
    requested = [
        reflection_pb2.ServerReflectionRequest(list_services=""),
        reflection_pb2.ServerReflectionRequest(file_containing_symbol="kvstore.v1.Kv"),
    ]
    listed, described = [reply async for reply in reflect.ServerReflectionInfo(iter(requested))]
    names = {service.name for service in listed.list_services_response.service}
    assert {"kvstore.v1.Kv", "kvstore.v1.Admin", "grpc.health.v1.Health"} <= names
    assert described.file_descriptor_response.file_descriptor_proto


async def test_in_a_cluster_any_node_passes_on_what_it_cannot_do_itself(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, 3) as cluster:
        for name in ("n1", "n2", "n3"):
            made = await cluster.admin(name).CreateKeyspace(pb.CreateKeyspaceRequest(name=f"by-{name}", partitions=1))
            assert made.replicas == 3
            await cluster.kv(name).Put(kv_pb2.PutRequest(keyspace=f"by-{name}", key=b"key", value=name.encode()))
            for reader in ("n1", "n2", "n3"):
                found = await cluster.kv(reader).Get(kv_pb2.GetRequest(keyspace=f"by-{name}", key=b"key"))
                assert found.record.value == name.encode()
        reports = (await cluster.admin("n2").Status(pb.StatusRequest(whole_cluster=True))).nodes_json
        assert [msgspec.json.decode(report)["node"] for report in reports] == ["n2", "n1", "n3"]
        partition_id, leader = cluster.partition_id_of(b"key"), cluster.leader_of(b"key")
        other = next(name for name in ("n1", "n2", "n3") if name != leader)
        await cluster.admin(other).TransferLeader(pb.TransferLeaderRequest(group=partition_id, to=other))
        await until(lambda: cluster.runtimes[other].node.leader_of(partition_id) == other, "leadership never moved")
        await cluster.stop("n3")
        reports = (await cluster.admin("n1").Status(pb.StatusRequest(whole_cluster=True))).nodes_json
        silent = msgspec.json.decode(reports[-1])
        assert silent["node"] == "n3" and not silent["healthy"] and silent["problems"]


async def test_replicas_are_compared_pair_by_pair(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, 3) as cluster:
        admin = cluster.admin("n2")
        await admin.CreateKeyspace(pb.CreateKeyspaceRequest(name="carts", mode="leaderless", partitions=2))
        await until(
            lambda: all(len(one.node.ring.keyspaces) == 2 for one in cluster.runtimes.values() if one.node.ring),
            "a node lacks the keyspace",
        )
        await cluster.kv("n1").Put(kv_pb2.PutRequest(keyspace="carts", key=b"key", value=b"v"))
        pairs = list((await admin.Repair(pb.RepairRequest(check=True))).pairs)
        named = [(pair.keyspace, pair.partition, pair.asker, pair.peer) for pair in pairs]
        couples = (("n1", "n2"), ("n1", "n3"), ("n2", "n3"))
        assert named == [("carts", number, one, other) for number in (0, 1) for one, other in couples]
        assert [(pair.failed, pair.differing) for pair in pairs] == [("", 0)] * 6
        async with refused(errors.WrongMode, INVALID):
            await admin.Repair(pb.RepairRequest(keyspace="default"))
        async with refused(errors.UnknownKeyspace, NOT_FOUND):
            await admin.Repair(pb.RepairRequest(keyspace="nobody"))
        async with refused(errors.InvalidRequest, INVALID):
            await admin.Repair(pb.RepairRequest(keyspace="carts", partition=2))
        await cluster.stop("n3")
        pairs = list((await admin.Repair(pb.RepairRequest(keyspace="carts", partition=1), timeout=5)).pairs)
        assert [(pair.asker, pair.peer, bool(pair.failed)) for pair in pairs] == [
            ("n1", "n2", False), ("n1", "n3", True), ("n2", "n3", True)
        ]  # fmt: skip


async def test_a_new_keyspace_is_known_to_every_node_and_a_dropped_one_to_none(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, 3) as cluster:
        for number, (maker, *others) in enumerate((("n1", "n2", "n3"), ("n2", "n3", "n1"), ("n3", "n1", "n2"))):
            name = f"carts{number}"
            await cluster.admin(maker).CreateKeyspace(
                pb.CreateKeyspaceRequest(name=name, mode="leaderless", partitions=1), timeout=30
            )
            for other in others:
                assert (await cluster.kv(other).Put(kv_pb2.PutRequest(keyspace=name, key=b"k", value=b"v"))).found
            await cluster.admin(maker).DropKeyspace(pb.DropKeyspaceRequest(name=name), timeout=30)
            for other in others:
                async with refused(errors.UnknownKeyspace, grpc.StatusCode.NOT_FOUND):
                    await cluster.kv(other).Get(kv_pb2.GetRequest(keyspace=name, key=b"k"))
