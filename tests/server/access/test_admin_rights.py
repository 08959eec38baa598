"""Every gRPC method has a rule; administration, status and offline leaders obey the rights."""

import asyncio
import json

import grpc
import msgspec
import pytest
from google.protobuf import descriptor_pool
from google.protobuf.message_factory import GetMessageClass
from grpc_health.v1 import health_pb2, health_pb2_grpc

from kvstore.access.actions import AlterRole, DeleteUser
from kvstore.clocks.causality import Sibling
from kvstore.clocks.encoding import encode_single
from kvstore.clocks.hybrid_clock import TIMESTAMP_MAX, timestamp_at, wall_of
from kvstore.core.errors import (
    ClockTooFarAhead,
    Corruption,
    KeyTooLarge,
    MalformedFrame,
    PermissionDenied,
    Unauthenticated,
)
from kvstore.data_model.commands import PutBatch
from kvstore.node.causal.client_records import checked_change_set
from kvstore.node.status.document import NodeStatus
from kvstore.replication.multileader.actors import actor_of
from kvstore.replication.multileader.change_sets import Change, ChangeSet, encode_change_set
from kvstore.server.access import admin_rules, views
from kvstore.server.access.operation_ids import client_id_of
from kvstore.server.admin.api import AdminApi
from kvstore.server.grpc_api import admission
from kvstore.server.main import _SERVICES
from kvstore.v1 import access_pb2, coordination_pb2, documents_pb2, kv_pb2, peer_pb2, queues_pb2, sync_pb2, testing_pb2
from kvstore.v1 import admin_pb2 as pb
from tests.support.server.locked_cluster import SECRET, User, add_user, change, denied, may, shares_the_loop
from tests.support.server.offline_requests import lead, refusal_of
from tests.support.server.real_nodes import refused, until

pytestmark = shares_the_loop
OWN_SERVICES = [
    service
    for module in (kv_pb2, pb, sync_pb2, coordination_pb2, documents_pb2, queues_pb2, testing_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
]
FOR_ANY_USER = {"GetRing", "Status", "ListAccess", "WhoAmI"}
FUTURE_RECORD = encode_single(Sibling(5, 1, TIMESTAMP_MAX, b"v"))


def path_of(method):
    return f"/{method.containing_service.full_name}/{method.name}"


async def test_every_method_has_a_rule_and_only_health_and_reflection_are_open():
    services = {*OWN_SERVICES, *map(descriptor_pool.Default().FindServiceByName, _SERVICES)}
    assert set(admission.METHODS) == {path_of(method) for service in services for method in service.methods}
    open_paths = {path for path, needs in admission.METHODS.items() if needs is admission.Needs.NOTHING}
    assert all(path.startswith("/grpc.") for path in open_paths)


async def test_a_stranger_is_refused_at_every_method(cluster):
    channel = cluster.channel()
    for method in (method for service in OWN_SERVICES for method in service.methods):
        kind = "_".join("stream" if each else "unary" for each in (method.client_streaming, method.server_streaming))
        call = getattr(channel, kind)(path_of(method))(None if method.client_streaming else b"")
        async with refused(Unauthenticated, grpc.StatusCode.UNAUTHENTICATED):
            await (call.read() if method.server_streaming else call)
    health = health_pb2_grpc.HealthStub(channel)
    assert (await health.Check(health_pb2.HealthCheckRequest())).status == health_pb2.HealthCheckResponse.SERVING
    assert SECRET not in str(await health.List(health_pb2.HealthListRequest()))


async def test_a_call_without_a_rule_is_refused_even_for_root(cluster, monkeypatch):
    monkeypatch.delitem(admin_rules.RULES, "Status")
    monkeypatch.delitem(admission.METHODS, "/kvstore.v1.Kv/Get")
    root = User(cluster, "root")
    for call in (root.admin.Status(pb.StatusRequest()), root.kv.Get(kv_pb2.GetRequest(key=b"k"))):
        async with denied():
            await call


async def test_an_administrator_of_one_keyspace_can_do_nothing_elsewhere(cluster):
    user, partition_id = await add_user(cluster, *may("a")), cluster.partition_id_of(b"k", SECRET)
    for method in pb.DESCRIPTOR.services_by_name["Admin"].methods:
        fields = {"name": SECRET, "keyspace": SECRET, "group": partition_id, "if_absent": True}
        named = {name: value for name, value in fields.items() if name in method.input_type.fields_by_name}
        if method.name not in FOR_ANY_USER:
            async with denied():
                await getattr(user.admin, method.name)(GetMessageClass(method.input_type)(**named))
    own_and_other = [{"group": cluster.partition_id_of(b"k", "leader")}, {"group": partition_id}]
    for call in (
        user.admin.BackupPage(pb.BackupPageRequest(group=0)),  # the metadata, with the hashes of passwords
        user.admin.BackupLog(pb.BackupLogRequest(group=0)),
        user.admin.BackupLogs(pb.BackupLogsRequest(requests=own_and_other)),
        user.admin.BackupMarks(pb.BackupMarksRequest(requests=own_and_other)),
        user.admin.Repair(pb.RepairRequest()),
        user.admin.AlterKeyspace(pb.AlterKeyspaceRequest(name="leader", quota_bytes=0)),
    ):
        async with denied():
            await call


async def test_reading_the_cluster_and_writing_a_keyspace_is_no_administration(cluster):
    admin, partition_id = (
        (await add_user(cluster, *may("r", ""), *may("w"))).admin,
        cluster.partition_id_of(b"k", "leader"),
    )
    assert (await admin.Plan(pb.PlanRequest())).plan_json
    assert (await admin.CreateKeyspace(pb.CreateKeyspaceRequest(name="leader", if_absent=True))).name == "leader"
    for call in (
        admin.Plan(pb.PlanRequest(paused=False)),
        admin.DropKeyspace(pb.DropKeyspaceRequest(name="leader")),
        admin.CreateKeyspace(pb.CreateKeyspaceRequest(name="new", if_absent=True)),
        admin.RestorePage(pb.RestorePageRequest(group=partition_id)),
    ):
        async with denied():
            await call
    assert cluster.one.metrics.registry.get_sample_value("kvstore_refusals_total", {"reason": "permission"}) >= 4


async def test_a_backup_of_one_keyspace_contains_nothing_of_another_in_its_group(cluster, tmp_path):
    user, partition_id = await add_user(cluster, *may("a")), cluster.partition_id_of(b"k", "leader")
    client, mark = await user.client(), await user.admin.BackupMark(pb.BackupMarkRequest(group=partition_id))
    await asyncio.gather(*(cluster.root.keyspace(SECRET).put(f"salary{number}", b"") for number in range(8)))
    assert (
        b"salary"
        not in (await user.admin.BackupLog(pb.BackupLogRequest(group=partition_id, after=mark.position, level=9))).data
    )
    with pytest.raises(PermissionDenied, match="name the keyspaces"):
        await client.backup(tmp_path)
    await client.backup(tmp_path, keyspaces=["leader"], share=1)
    stored = b"".join(file.read_bytes() for file in tmp_path.rglob("*.*") if file.is_file())
    assert b'"leader"' in stored and SECRET.encode() not in stored


async def test_the_right_for_prometheus_shows_all_metrics_and_no_value(cluster):
    user = await add_user(cluster, *may("r", "kvstore-metrics"))
    assert SECRET.encode() in views.metrics_for(await user.caller(), cluster.one.metrics)
    async with denied():
        await user.kv.Get(kv_pb2.GetRequest(keyspace=SECRET, key=b"theirs:key"))


@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
async def test_the_administrator_of_a_keyspace_restores_it_unless_it_has_a_quota(cluster, tmp_path, mode):
    name = f"restored-{mode}"
    user = await add_user(cluster, *may("a", name))
    db = await user.client()
    await db.create_keyspace(name, mode=mode, partitions=1)
    await db.keyspace(name).put("key", b"saved")
    await db.backup(tmp_path, keyspaces=[name])
    await db.restore(tmp_path, replace=True)
    assert await db.keyspace(name).get("key") == b"saved"
    await cluster.root.alter_keyspace(name, quota_bytes=1 << 20)
    with pytest.raises(PermissionDenied, match="admin on the cluster"):
        await db.restore(tmp_path, replace=True)
    async with denied():
        await user.admin.SwitchKeyspaces(pb.SwitchKeyspacesRequest(switches=[{"name": SECRET}]))
    writer = await (await add_user(cluster, *may("rw", name))).caller()
    assert not writer.sees(f"{name}~00000000")
    await cluster.root.drop_keyspace(name)


async def test_the_administrator_of_a_keyspace_changes_its_retention_unless_it_has_a_quota(cluster):
    db = await (await add_user(cluster, *may("a", "retained"))).client()
    await db.create_keyspace("retained", partitions=1)
    await db.alter_keyspace("retained", feed_retention="1d")
    await cluster.root.alter_keyspace("retained", quota_bytes=1 << 20, feed_retention="2d")

    for setting in ({"feed_retention": "7d"}, {"feed_retention": 0}, {"feed_bytes_max": 2 << 30}):
        with pytest.raises(PermissionDenied, match="admin on the cluster"):
            await db.alter_keyspace("retained", **setting)
    assert (await db.alter_keyspace("retained", ttl="1h")).feed_retention_ms == 2 * 86_400_000
    await cluster.root.drop_keyspace("retained")


@pytest.mark.detects("rings-hide-keyspaces")
async def test_the_ring_the_status_and_the_metrics_name_only_keyspaces_with_rights(cluster):
    user = await add_user(cluster, *may("w", prefix=b"mine:"))
    session = await user.session()
    await session.receive()
    for ring in (session.rings[0], await user.admin.GetRing(pb.GetRingRequest(compact=True))):
        assert [keyspace.name for keyspace in ring.keyspaces] == ["leader"]
    cluster.one.node.liveness.refuse("n9", f"a row of {SECRET} is damaged")
    try:
        texts = [*(await user.admin.Status(pb.StatusRequest(whole_cluster=True))).nodes_json]
        texts.append(views.metrics_for(await user.caller(), cluster.one.metrics))
        assert any(SECRET in str(report["problems"]) for report in (await cluster.root.status()).nodes)
    finally:
        cluster.one.node.liveness.forget_refusal("n9")
    assert SECRET.encode() in cluster.one.metrics.text()
    assert all(b'"leader"' in text and SECRET.encode() not in text for text in texts)
    report = json.loads(texts[0])
    assert not report["healthy"] and set(report) == set(NodeStatus.__struct_fields__)


async def test_sizes_are_reported_only_for_keyspaces_with_rights(cluster):
    user = await add_user(cluster, *may("w", prefix=b"mine:"))
    reply = await user.admin.Status(pb.StatusRequest(sizes_of=["leader", SECRET]))
    assert list(json.loads(reply.nodes_json[0])["sizes"]) == [str((await cluster.root.describe_keyspace("leader")).id)]
    assert not (await user.admin.Status(pb.StatusRequest(sizes_of=[SECRET]))).nodes_json


async def test_the_metrics_name_no_consumer_group_of_another_prefix(cluster):
    caller = await (await add_user(cluster, *may("r", prefix=b"mine:"))).caller()
    for group in ("mine:mailer", "theirs:mailer"):
        cluster.one.metrics.consumer_group_lag_ratio.labels("leader", group).set(0)
    text = views.metrics_for(caller, cluster.one.metrics)
    assert b"mine:mailer" in text and b"theirs:mailer" not in text


async def test_the_metrics_name_no_queue_of_another_prefix(cluster):
    caller = await (await add_user(cluster, *may("r", prefix=b"my-jobs/"))).caller()
    for queue in ("my-jobs", "their-jobs"):
        cluster.one.metrics.queue_jobs.labels("leader", queue, "ready").set(0)
        cluster.one.metrics.queue_oldest_ready_seconds.labels("leader", queue).set(0)
    text = views.metrics_for(caller, cluster.one.metrics)
    assert text.count(b"my-jobs") == 2 and b"their-jobs" not in text


async def test_the_conflict_ledger_shows_only_allowed_keys(cluster):
    keys = [b"theirs:lost"] * 101 + [b"mine:lost"] * 101  # one sibling too many for each
    await User(cluster, "root").write(cluster.partition_id_of(b"k", "multileader"), PutBatch(1, 0, 1, keys, keys))
    lost = {value.key: str(value.id) for value in await cluster.root.keyspace("multileader").conflicts.list()}
    admin, space = (await add_user(cluster, *may("r", "multileader", b"mine:"))).admin, {"keyspace": "multileader"}
    for key, operation in lost.items():
        found = await admin.ListConflicts(pb.ListConflictsRequest(operation=operation, **space))
        assert [value.key for value in found.values] == ([key] if key == b"mine:lost" else [])
    assert len(lost) == len((await admin.ListConflicts(pb.ListConflictsRequest(prefix=b"mine:", **space))).values) + 1
    for call in (
        admin.ListConflicts(pb.ListConflictsRequest(**space)),
        admin.CountConflicts(pb.CountConflictsRequest(prefix=b"theirs:", **space)),
        admin.ReadReplica(pb.ReadReplicaRequest(key=b"theirs:lost", **space)),
        admin.WhyNotGc(pb.WhyNotGcRequest(key=b"theirs:lost", **space)),
    ):
        async with denied():
            await call


# ── offline leaders ──


def change_set(key, proof=99, left_out=0, timestamp=1, origin=None, **fields):
    origin = origin or actor_of(proof)
    change = Change(key, Sibling(origin, 1, timestamp, b"offline", **fields))
    return {
        "commits": peer_pb2.Commits(
            id=1, commits=[encode_change_set(ChangeSet(origin, 1, 1 + left_out, {}, [change], left_out))], proof=proof
        )
    }


@pytest.mark.detects("offline-change-sets-need-rights")
async def test_an_offline_leader_exchanges_only_the_keys_of_its_prefix(cluster):
    user, root = await add_user(cluster, *may("rw", "multileader", b"mine:")), cluster.root.keyspace("multileader")
    fetch = {"fetch_state": peer_pb2.FetchState(id=1, limit=100, bytes_max=1 << 20)}
    stream = await lead(user, b"mine:", change_set(b"mine:note"), fetch)
    pages = (
        each.state_fetched async for message in stream for each in message.messages if each.HasField("state_fetched")
    )
    assert set((await anext(pages)).keys) - {b"mine:lost"} == {b"mine:note"}
    stream.cancel()
    actor = cluster.one.node.replicas.multileader_partition(
        cluster.partition_id_of(b"k", "multileader")
    ).replica.state.actor
    for message in (
        change_set(b"theirs:key", 101),
        change_set(b"mine:note", origin=actor),
        change_set(b"mine:note", 103, left_out=5),
        {"fetch_tree": peer_pb2.FetchTree(id=1)},
        {"state_fetched": peer_pb2.StateFetched(id=1, vector=b"\x90")},
    ):
        assert isinstance(await refusal_of(await lead(user, b"mine:", message)), PermissionDenied), message
    assert await root.get("theirs:key") == b"secret"


def latest_timestamp(node):
    return max(each.replica.state.clock.latest for each in node.replicas.multileader_partitions())


@pytest.mark.parametrize("prefix", [b"mine:", b""])
async def test_an_offline_leader_can_neither_stop_a_node_nor_advance_its_clock(cluster, prefix):
    user = await add_user(cluster, *may("rw", "multileader", prefix))
    refusals = [
        (change_set(b"mine:" + b"k" * 600, 201), KeyTooLarge),
        (change_set(b"mine:k", 202, client=-1), MalformedFrame),
        (change_set(b"mine:k", 203, expires=1 << 60), MalformedFrame),
        (change_set(b"mine:k", origin=-204), MalformedFrame),
        (change_set(b"mine:k", 205, timestamp=TIMESTAMP_MAX), type(None)),  # it is dropped, and the stream goes on
    ]
    if not prefix:
        page = peer_pb2.StateFetched(id=1, vector=b"\x90", keys=[b"k"], versions=[FUTURE_RECORD])
        refusals.append(({"state_fetched": page}, ClockTooFarAhead))
    for message, kind in refusals:
        assert type(await refusal_of(await lead(user, prefix, message))) is kind, message
    assert latest_timestamp(cluster.one.node) < TIMESTAMP_MAX


async def test_the_writes_of_an_offline_leader_with_a_fast_clock_wait_for_their_time(cluster):
    user, node = await add_user(cluster, *may("rw", "multileader", b"mine:")), cluster.one.node
    timestamp = timestamp_at(cluster.one.now().wall + 300)
    stream = await lead(user, b"mine:", change_set(b"mine:early", 301, timestamp=timestamp))
    await until(lambda: latest_timestamp(node) >= timestamp, "the write is not applied")
    assert wall_of(timestamp) <= cluster.one.now().wall + 5
    stream.cancel()


@pytest.mark.detects("offline-ids-have-a-user")
async def test_an_offline_leader_cannot_use_up_the_operation_ids_of_another_user(cluster):
    user = await add_user(cluster, *may("rw", "multileader", b"mine:"))
    other, partition_id = (
        await add_user(cluster, *may("rw", "multileader")),
        cluster.partition_id_of(b"theirs:new", "multileader"),
    )
    key = next(key for n in range(99) if cluster.partition_id_of(key := b"mine:%d" % n, "multileader") == partition_id)
    forged = change_set(
        key, 302, timestamp=timestamp_at(cluster.one.now().wall), client=client_id_of(other.name, 7), sequence=1
    )
    stream = await lead(user, b"mine:", forged)
    replica = cluster.one.node.replicas.multileader_partition(partition_id).replica
    await until(lambda: actor_of(302) in replica.state.vector, "it is not applied")
    await other.write(partition_id, PutBatch(7, 0, 1, [b"theirs:new"], [b"kept"]))
    assert await cluster.root.keyspace("multileader").get("theirs:new") == b"kept"
    stream.cancel()


@pytest.mark.parametrize("value", [None, b"no delta"])
async def test_a_change_set_of_a_keyspace_with_crdts_has_only_deltas(value):
    data = encode_change_set(ChangeSet(9, 1, 1, {}, [Change(b"k", Sibling(9, 1, 1, value))]))
    assert checked_change_set(data, merges=False)
    with pytest.raises(Corruption):
        checked_change_set(data, merges=True)


async def test_the_administrator_of_a_keyspace_cannot_restore_writes_of_the_future(cluster):
    user, rows = await add_user(cluster, *may("a", "multileader")), msgspec.msgpack.encode([(b"k", FUTURE_RECORD)])
    async with refused(ClockTooFarAhead, grpc.StatusCode.UNAVAILABLE):
        await user.admin.RestorePage(
            pb.RestorePageRequest(group=cluster.partition_id_of(b"k", "multileader"), rows=rows)
        )


async def test_a_node_that_lags_changes_no_user_for_a_deleted_administrator(cluster, monkeypatch):
    user, latest_ring = await add_user(cluster, *may("a", "")), AdminApi._wait_for_latest_ring

    async def catch_up(api, deadline_ms):
        await change(cluster, DeleteUser(user.name))
        await latest_ring(api, deadline_ms)

    monkeypatch.setattr(AdminApi, "_wait_for_latest_ring", catch_up)
    async with refused(Unauthenticated, grpc.StatusCode.UNAUTHENTICATED):
        await user.admin.ChangeAccess(access_pb2.ChangeAccessRequest(add_role="too-late"))
    assert "too-late" not in cluster.one.node.replicas.metadata.access.roles


@pytest.mark.parametrize(("rights", "prefix"), [("rw", b""), ("r", b"mine:"), ("w", b"mine:")])
async def test_an_offline_leader_needs_both_rights_on_its_whole_prefix(cluster, rights, prefix):
    user = await add_user(cluster, *may(rights, "multileader", b"mine:"))
    assert isinstance(await refusal_of(await lead(user, prefix)), PermissionDenied)
    assert f"of-{user.name}" not in str(cluster.one.node.ring.keyspace("multileader").offline_leaders)


async def test_an_offline_leader_cannot_keep_a_wider_prefix_by_naming_a_narrow_one(cluster):
    user = await add_user(cluster, *may("rw", "multileader"))
    stream = await lead(user, b"")
    assert (await stream.read()).welcome
    narrow = AlterRole(user.name, grant=may("rw", "multileader", b"mine:"), revoke=may("rw", "multileader"))
    await change(cluster, narrow)
    await until(lambda: f"of-{user.name}" not in cluster.one.sync_streams, "the stream goes on")
    assert "another prefix" in str(await refusal_of(await lead(user, b"mine:")))


async def test_the_administrator_of_a_keyspace_splits_it_and_sees_no_other_split(cluster):
    owner = await (await add_user(cluster, *may("a", "growing"))).client()
    await owner.create_keyspace("growing", mode="leaderless")
    assert (await owner.splits.plan("growing", 2)).refusals == ()
    assert (await owner.alter_keyspace("growing", partitions=2)).partitions == 2
    other = await (await add_user(cluster, *may("a"), *may("rw", "growing"))).client()
    assert (await other.splits.show("leader")).last is None
    for call in (other.splits.show(), other.splits.start("growing", 4), other.splits.cancel("growing")):
        with pytest.raises(PermissionDenied):
            await call
    await owner.drop_keyspace("growing")
