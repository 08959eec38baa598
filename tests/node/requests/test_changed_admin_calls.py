"""No administrative call with one changed field ends a node, before or after a restart."""

from collections import Counter
from random import Random
from unittest.mock import Mock

import pytest
from msgspec.msgpack import encode
from msgspec.structs import asdict

from kvstore.clocks.causality import Sibling
from kvstore.clocks.encoding import encode_single
from kvstore.clocks.hybrid_clock import timestamp_at
from kvstore.core.errors import InvalidRequest, KvError, RequestFailed
from kvstore.core.format_levels import NEWEST_LEVEL
from kvstore.node.step.cluster_requests import JoinRequest
from kvstore.partitioning.nodes import NodeInfo
from kvstore.server.admin.api import CALLS
from kvstore.v1 import access_pb2 as access
from kvstore.v1 import admin_pb2 as pb
from tests.support.node.changed_calls import change_field, nested
from tests.support.server.gated_simulation import GatedCluster

MODES = ["leader", "leaderless", "multileader"]
FAULTS = {"RequestFailed", "Corruption"}


def call(cluster, request, node="n1"):
    return cluster.run(cluster[node].call("root", request, 1_000))


def send_changed(cluster, requests, rng):
    """Send each request with one changed field. Return the number of each error code, which is empty for a success."""
    codes = Counter()
    for request in requests:
        changed = type(request).FromString(request.SerializeToString())
        change_field(changed, rng)
        try:
            call(cluster, changed, rng.choice(cluster.nodes))
            codes[""] += 1
        except KvError as error:
            assert error.code not in FAULTS, (error, changed)
            codes[error.code] += 1
    return codes


def backup_calls(cluster, space):
    partition_id = space.where("k").group
    mark = pb.BackupMarkRequest(group=partition_id, node="n1", level=NEWEST_LEVEL)
    marked = call(cluster, mark)
    mark.closes = marked.stamp
    space.put("k", b"2")
    page = {"group": partition_id, "node": "n1", "level": NEWEST_LEVEL}
    rows = call(cluster, pb.BackupPageRequest(**page)).data
    log = pb.BackupLogRequest(group=partition_id, node="n1", after=marked.position, level=NEWEST_LEVEL)
    return [
        mark,
        log,
        pb.BackupMarksRequest(requests=[mark]),
        pb.BackupLogsRequest(requests=[log]),
        pb.BackupPageRequest(**page),
        pb.BackupPageRequest(**page, after=marked.position, others=rows),
        pb.RestorePageRequest(group=partition_id, node="n1", rows=rows, after=marked.position),
    ]


def inspecting_calls():
    return [
        pb.GetRingRequest(),
        pb.StatusRequest(),
        pb.RepairRequest(keyspace="tested"),
        pb.ScrubRequest(),
        pb.CompactRequest(),
        pb.WhyNotGcRequest(keyspace="tested", key=b"k"),
        pb.ReadReplicaRequest(keyspace="tested", key=b"k"),
        pb.ListConflictsRequest(keyspace="tested"),
        pb.CountConflictsRequest(keyspace="tested"),
        pb.ShowSplitRequest(),
        pb.RecoverRequest(lost_nodes=["n3"]),
        access.ListAccessRequest(),
        access.WhoAmIRequest(),
        access.BackupAccessRequest(),
    ]


def join_call(cluster, **fields):
    node = NodeInfo("n4", "z1", "n4:7401", "n4:7501", "n4:7601")
    request = JoinRequest(cluster["n1"].config.cluster.id, node, 7, 0, NEWEST_LEVEL, [])
    return pb.JoinRequest(request=encode(asdict(request) | fields))


def changing_calls(cluster, mode, group):
    call(cluster, access.ChangeAccessRequest(add_role="role"))
    call(cluster, access.ChangeAccessRequest(add_user={"name": "ann", "add_roles": ["role"]}))
    users = call(cluster, access.BackupAccessRequest()).access.replace(b"ann", b"bob")
    staged = call(cluster, pb.CreateKeyspaceRequest(name="new~0123abcd", mode=mode, partitions=1, is_incomplete=True))
    return [
        pb.CreateKeyspaceRequest(name="new", mode=mode, partitions=1),
        pb.AlterKeyspaceRequest(name="tested"),
        pb.SplitKeyspaceRequest(name="new", partitions=2),
        pb.CancelSplitRequest(name="new", number=1),
        pb.AcceptKeyspaceRequest(name="new"),
        pb.HoldFeedRequest(keyspace_id=staged.id, consumer_group="billing"),
        pb.ListClaimsRequest(keyspace="new", start=b"a", end=b"b"),
        pb.ChangeClaimsRequest(keyspace="new", added=[{"prefix": b"mails/", "layer": "queue"}]),
        pb.SwitchKeyspacesRequest(switches=[{"name": "new", "id": staged.id}]),
        pb.DropKeyspaceRequest(name="new"),
        pb.TransferLeaderRequest(group=group, to="n2"),
        pb.MoveReplicasRequest(group=group, replicas=["n2", "n3", "n1"]),
        pb.PlanRequest(weight={"node": "n1", "weight": 2}),
        pb.PlanRequest(replicas={"keyspace": "tested", "replicas": 2}),
        pb.PlanRequest(replace={"node": "n3", "successor": "n4"}),
        pb.PlanRequest(commit={}),
        join_call(cluster),
        pb.ForgetLeaderRequest(),
        pb.HoldLevelRequest(),
        pb.AcknowledgeLossRequest(),
        access.ChangeAccessRequest(alter_role={"name": "role", "grant": [{"right": "read", "keyspace": "tested"}]}),
        access.ChangeAccessRequest(create_token={"user": "ann"}),
        access.ChangeAccessRequest(restore=users),
    ]


def check_restart(cluster):
    cluster.sleep(2)
    for name in cluster.nodes:
        cluster.kill(name)
    for name in cluster.nodes:
        cluster.start(name)
    cluster.wait_ready()
    for name, machine in cluster._cluster.machines.items():
        assert not machine.node.damage
        assert call(cluster, pb.GetRingRequest(), name).keyspaces


SEEDS = ["quick", *(pytest.param(seed, marks=pytest.mark.heavy) for seed in range(5))]


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("mode", MODES)
def test_changed_admin_calls_harm_no_node(mode, seed):
    with GatedCluster(3, seed=seed, partitions=1) as cluster:
        cluster.lock()
        db = cluster.client(timeout=30)
        db.create_keyspace("tested", mode=mode, partitions=1)
        space = db.keyspace("tested")
        space.put("kept", b"1")
        requests = backup_calls(cluster, space) + inspecting_calls()
        requests += changing_calls(cluster, mode, space.where("k").group)
        db.close()  # it would dial the joined node, which has no machine
        assert {each.DESCRIPTOR.name for each in requests} == CALLS.keys()
        codes = send_changed(cluster, requests * (10 if seed == "quick" else 30), Random(f"{mode} {seed}"))
        assert codes[""] > codes.total() / 4, codes
        check_restart(cluster)
        copies = [call(cluster, pb.ReadReplicaRequest(keyspace="tested", key=b"kept"), name) for name in cluster.nodes]
        assert any(copy.value or copy.versions for copy in copies)


@pytest.mark.parametrize("field", ["group", "surplus"])
def test_a_malformed_join_is_refused(field):
    with GatedCluster(1, partitions=1) as cluster:
        cluster.lock()
        value = cluster.client().where("k").group if field == "group" else nested(1_000_000)
        with pytest.raises(InvalidRequest, match="not the request of a node that joins"):
            call(cluster, join_call(cluster, **{field: value}))


def test_an_exception_before_any_change_fails_only_its_admin_call(monkeypatch):
    with GatedCluster(3, partitions=1, mode="multileader") as cluster:
        cluster.lock()
        db = cluster.client()
        info = db.info()
        partition_id = db.where("k").group
        for function, request in {
            "requests.replica_requests.read_key_copy": pb.ReadReplicaRequest(keyspace=info.name, key=b"k"),
            "backup.causal_sources._records": pb.BackupPageRequest(group=partition_id, level=NEWEST_LEVEL),
            "metadata.group.plan_request": pb.CreateKeyspaceRequest(name="planned", partitions=1),
            "metadata.commands.apply._after_command": pb.CreateKeyspaceRequest(name="applied", partitions=1),
            "metadata.plan_coordinator.show_plan": pb.PlanRequest(),
            "metadata.plan_coordinator.command_for": pb.PlanRequest(paused=True),
            "metadata.splits.coordinator.plan_split": pb.SplitKeyspaceRequest(
                name=info.name, partitions=2, dry_run=True
            ),
            "metadata.replica_changes._replica_set_of": pb.MoveReplicasRequest(
                group=partition_id, replicas=["n2", "n3", "n1"]
            ),
        }.items():
            with monkeypatch.context() as patch, pytest.raises(RequestFailed, match="KeyError in "):
                patch.setattr(f"kvstore.node.{function}", Mock(side_effect=KeyError))
                call(cluster, request)
            call(cluster, request)


def write_values(space, key, conflicts):
    if conflicts == "crdt":
        fields = space.map(key)
        fields.counter("counter").add(5)
        fields.set("set").add("x", 7)
        fields.multi_register("many").assign("v")
        fields.maximum("high").assign(3)
    else:
        space.put(key, b"1", ttl="1h")
        space.put(key, b"2")


@pytest.mark.each_value_once
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("conflicts", ["siblings", "lww", "crdt"])
@pytest.mark.parametrize("mode", MODES[1:])
def test_changed_pages_of_a_restore_leave_all_keys_usable(mode, conflicts, seed):
    with GatedCluster(3, seed=seed, partitions=1, mode=mode, conflicts=conflicts) as cluster:
        cluster.lock()
        db = cluster.client(timeout=30)
        write_values(cluster.client(), "key-000", conflicts)  # changed operation ids must not be those of `db`
        cluster.sleep(1)
        rows = call(cluster, pb.BackupPageRequest(group=db.where("k").group, level=NEWEST_LEVEL)).data
        db.create_keyspace("tested", mode=mode, conflicts=conflicts, partitions=1)
        space = db.keyspace("tested").with_options(read=3 if mode == "leaderless" else None)
        partition_id = space.where("k").group
        pages = (rows.replace(b"key-000", b"key-%03d" % (number // 2)) for number in range(200))
        requests = (pb.RestorePageRequest(group=partition_id, rows=page) for page in pages)
        codes = send_changed(cluster, requests, Random(f"{mode} {conflicts} {seed}"))
        assert codes[""], codes
        assert codes["InvalidRequest"], codes
        check_restart(cluster)
        write_values(space, "new", conflicts)
        for record in space.scan_records():
            space.delete(record.key)
        cluster.sleep(1)
        assert not list(space.scan_records())


@pytest.mark.parametrize("mode", MODES[1:])
def test_a_write_after_a_restart_beats_the_later_timestamp_of_a_known_operation(mode):
    with GatedCluster(1, partitions=1, mode=mode, conflicts="lww") as cluster:
        cluster.lock()
        db = cluster.client(timeout=30)
        for key, ahead_ms in ((b"first", 0), (b"second", 60_000)):
            write = Sibling(9, 1, timestamp_at(cluster["n1"].wall() + ahead_ms), b"old", client=7, sequence=1)
            call(cluster, pb.RestorePageRequest(group=db.where(key).group, rows=encode([(key, encode_single(write))])))
        cluster.kill("n1")
        cluster.start("n1")
        db.put("second", b"new")
        assert db.get("second") == b"new"
