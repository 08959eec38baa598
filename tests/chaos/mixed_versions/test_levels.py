"""The format level beside released nodes, which read up to level 1, 2, 3 or 4: simulated, and as real processes."""

import json
import time

import grpc
import pytest

import kvstore
from chaos.mixed_versions.package import Package
from chaos.mixed_versions.revisions import LEVELS, node_command
from kvstore.core.errors import NotReady, NotYetAvailable, WrongMode
from kvstore.local.cluster import NODE_COMMAND, ProcessCluster
from kvstore.local.process import wait_until
from kvstore.local.topology import Topology
from kvstore.server.storage.data_directory import ENGINE_FOLDER, MANIFEST_FILE
from kvstore.sim.machine import NodeFailed
from kvstore.storage.lmdb_engine import DATA_FILE
from kvstore.testing import SimCluster
from kvstore.v1 import admin_pb2, admin_pb2_grpc
from tests.support.releases import SimulatedVersions, released_tree
from tests.support.seeds import heavy_after

NODES = ("n1", "n2", "n3")
MODES = ("leader", "leaderless", "multileader")
ROWS = {b"key:%d" % number: b"value" for number in range(20)}


@pytest.fixture(scope="module")
def trees():
    """The last release of each level."""
    return {level: released_tree(release) for release, level in LEVELS.items()}


@pytest.fixture(scope="module")
def packages(trees):
    return {level: Package(tree) for level, tree in trees.items()}


def simulated_formats(cluster):
    return {machine.format_level for machine in cluster._cluster.machines.values()}


def fill_keyspaces(db):
    for mode in MODES:
        db.create_keyspace(mode, mode=mode, partitions=1)
        db.keyspace(mode).put_many(ROWS)


def check_keyspaces(db):
    for mode in MODES:
        assert dict(db.keyspace(mode).scan()) == ROWS


@pytest.mark.parametrize("level", heavy_after(3, [7, 1, 2, 3, 4, 5, 6]))
def test_a_single_node_can_go_back_if_its_configuration_holds_the_level(packages, level, monkeypatch):
    versions = SimulatedVersions(monkeypatch, packages[level], ["n1"])
    versions.hold_level = True
    with SimCluster(nodes=1) as cluster:
        db = cluster.client()
        versions.upgrade(cluster, "n1")
        fill_keyspaces(db)
        cluster.sleep(5)
        versions.downgrade(cluster, "n1")
        check_keyspaces(db)


@pytest.mark.detects("held-level-does-not-rise")
@pytest.mark.parametrize("level", heavy_after(3, [7, 1, 2, 3, 4, 5, 6]))
def test_a_held_cluster_goes_back_with_what_the_new_version_has_written(packages, level, monkeypatch):
    versions = SimulatedVersions(monkeypatch, packages[level], ["n3"])
    with SimCluster() as cluster:
        db = cluster.client()
        versions.hold_level = True
        versions.upgrade(cluster, "n3")
        fill_keyspaces(db)
        if level >= 2:
            db.alter_keyspace("leader", history_versions=3)
        versions.downgrade(cluster, *NODES)
        check_keyspaces(db)
        assert simulated_formats(cluster) == {level}


@pytest.mark.detects("level-waits-for-all-nodes")
@pytest.mark.parametrize("level", heavy_after(3, [7, 1, 2, 3, 4, 5, 6]))
def test_the_level_rises_after_the_last_old_node(packages, level, monkeypatch):
    versions = SimulatedVersions(monkeypatch, packages[level], NODES)
    with SimCluster(seed=11) as cluster:
        db = cluster.client()
        for node in NODES:
            assert simulated_formats(cluster) == {level}
            db.put(node, b"written before its upgrade")
            versions.upgrade(cluster, node)
        assert simulated_formats(cluster) == {8}
        assert [db.get(node) for node in NODES] == [b"written before its upgrade"] * 3

        versions.old.add("n3")
        cluster.kill("n3")
        cluster.wipe("n3")
        refusal = "a log entry" if level == 1 else "a record needs format level 8"
        with pytest.raises(NodeFailed, match=f"n3: VersionSkew: {refusal}"):
            cluster.start("n3")
            cluster.sleep(10)


@pytest.mark.detects("level-waits-for-all-nodes")
def test_a_new_leader_raises_the_level_to_that_of_the_oldest_node(packages, monkeypatch):
    versions = SimulatedVersions(monkeypatch, packages[1], ["n3"])
    with SimCluster() as cluster:
        db = cluster.client()
        cluster.kill("n3")
        cluster.sleep(3)
        fill_keyspaces(db)
        versions.package = packages[2]
        cluster.start("n3")
        cluster.sleep(2)
        assert simulated_formats(cluster) == {2}
        with pytest.raises(NotYetAvailable, match="format level 3"):
            db.create_keyspace("carts", hash_tags=True)
        with pytest.raises(NotYetAvailable, match="format level 3"):
            db.alter_keyspace("leaderless", partitions=2)
        check_keyspaces(db)


def test_transactions_without_a_single_leader_wait_for_the_last_old_node(packages, monkeypatch):
    versions = SimulatedVersions(monkeypatch, packages[3], ["n3"])
    with SimCluster() as cluster:
        db = cluster.client()
        fill_keyspaces(db)
        calls = [
            lambda: db.keyspace("multileader").put("name", b"ann", if_absent=True, level="causal"),
            lambda: db.alter_keyspace("leaderless", transactions=True),
            lambda: db.create_keyspace("carts", mode="leaderless", transactions=True),
            lambda: db.keyspace("leaderless").put("name", b"ann", if_absent=True),
        ]
        for call in calls:
            with pytest.raises((NotYetAvailable, WrongMode), match=r"format level 4|--transactions"):
                call()
        check_keyspaces(db)
        versions.upgrade(cluster, "n3")
        for call in calls:
            call()
        assert db.keyspace("multileader").get("name") == db.keyspace("leaderless").get("name") == b"ann"


def test_a_released_node_joins_a_held_cluster_and_keeps_it_at_level_2(packages, monkeypatch):
    versions = SimulatedVersions(monkeypatch, packages[2], ["n1", "n2"])
    with SimCluster(nodes=1) as cluster:
        versions.hold_level = True
        versions.upgrade(cluster, "n1")
        cluster.add_node()
        versions.hold_level = False
        cluster.client().hold_level(False)
        cluster.sleep(2)
        assert simulated_formats(cluster) == {2}
        versions.upgrade(cluster, "n2")
        assert simulated_formats(cluster) == {8}


@pytest.mark.cluster
@pytest.mark.heavy
def test_an_old_cluster_migrates_under_load_and_an_old_program_refuses_its_folder(trees) -> None:
    old = node_command(trees[1])
    with (
        ProcessCluster.create(Topology.plain(3, "levels"), command=old) as cluster,
        kvstore.Client(cluster.url, timeout=30) as db,
    ):
        with db.watch(prefix="key") as events, db.session() as session:
            version = session.put("key", b"value")
            cursor, token = next(events).cursor, session.token
        db.put("key:later", b"before the upgrade")
        for node in cluster.nodes:
            cluster.stop(node)
            cluster.start(node, command=NODE_COMMAND)
            if node == cluster.nodes[1]:
                with grpc.insecure_channel(cluster.node(1).client) as channel:
                    held = admin_pb2_grpc.AdminStub(channel).HoldLevel(admin_pb2.HoldLevelRequest(held=True))
                assert held.silent == ["n3"], "an old node never answers"
        cluster.restart(1)
        assert (levels(db), formats(cluster)) == ([1, 1, 1], [1, 1, 1])
        assert db.hold_level(False) == []
        written, deadline = {}, time.monotonic() + 30
        while not has_migrated(db):
            assert time.monotonic() < deadline
            more = {f"load:{len(written) + i}": b"during the migration" for i in range(16)}
            db.put_many(more)
            written |= more
        assert written and db.get_many(list(written)) == written
        assert len({db.where(key).leader for key in written}) == 1
        assert db.session(token).get("key", consistency="follower") == b"value"
        db.put("key", b"value", if_version=version)
        with db.watch(prefix="key", since=cursor) as events:
            assert {next(events).value, next(events).value} == {b"before the upgrade", b"value"}
        assert formats(cluster) == [8, 8, 8]

        cluster.stop(3)
        rows = cluster.data_path(3) / ENGINE_FOLDER / DATA_FILE
        before = rows.read_bytes()
        with pytest.raises(NotReady, match="format 8, this version of kvstore knows 1: the data was made by a newer"):
            cluster.start(3, command=old)
        assert rows.read_bytes() == before
        cluster.start(3, command=NODE_COMMAND)
        assert db.get("key") == b"value"


@pytest.mark.cluster
@pytest.mark.heavy
def test_real_nodes_go_back_to_level_2_while_it_is_held_and_are_refused_after_the_rise(trees):
    old = node_command(trees[2])
    with (
        ProcessCluster.create(Topology.plain(3, "levels"), command=old) as cluster,
        kvstore.Client(cluster.url, timeout=60) as db,
    ):
        assert db.hold_level() == []
        roll(cluster, NODE_COMMAND)
        fill_keyspaces(db)
        db.alter_keyspace("leader", history_versions=3)
        roll(cluster, old)
        check_keyspaces(db)
        roll(cluster, NODE_COMMAND)
        assert formats(cluster) == [2, 2, 2]
        db.hold_level(False)
        assert wait_until(lambda: levels(db) == [8, 8, 8], 60)
        db.alter_keyspace("multileader", partitions=4)
        check_keyspaces(db)

        with pytest.raises(NotReady, match="n4 reads only format level 2, the cluster has level 8"):
            cluster.add_node()
        cluster.stop(3)
        with pytest.raises(NotReady, match="format 8, this version of kvstore knows 2: the data was made by a newer"):
            cluster.start(3, command=old)


def roll(cluster, command):
    for node in cluster.nodes:
        cluster.stop(node)
        cluster.start(node, command=command)


def has_migrated(db: kvstore.Client) -> bool:
    known = [report["format_level"] for report in db.status().nodes]
    return all((each["level"], each["single_groups"], each["hand_over"]) == (8, 0, "") for each in known)


def levels(db: kvstore.Client) -> list[int]:
    return [report["format_level"]["level"] for report in db.status().nodes]


def formats(cluster: ProcessCluster) -> list[int]:
    return [json.loads((cluster.data_path(node) / MANIFEST_FILE).read_text())["format"] for node in cluster.nodes]
