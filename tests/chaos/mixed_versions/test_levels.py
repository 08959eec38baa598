"""The format level beside nodes of commit 2c0d979, which read only level 1: simulated, and as real processes."""

import json
import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

import grpc
import pytest

import kvstore
from chaos.mixed_versions.nodes import OtherNode
from chaos.mixed_versions.package import Package
from chaos.mixed_versions.revisions import checkout, node_command
from kvstore.core.errors import ConfigError, NotReady
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology
from kvstore.node.node import Node
from kvstore.server.storage.data_directory import ENGINE_FOLDER, MANIFEST_FILE
from kvstore.sim.machine import NodeFailed
from kvstore.storage.lmdb_engine import DATA_FILE
from kvstore.testing import SimCluster
from kvstore.v1 import admin_pb2, admin_pb2_grpc

LEVEL_1 = "2c0d979"


@pytest.fixture(scope="module")
def tree() -> Iterator[Path]:
    try:
        with checkout(LEVEL_1) as folder:
            yield folder
    except ConfigError as error:
        pytest.skip(str(error))


class Releases:
    """Which simulated nodes run the old release at their next start."""

    def __init__(self, package: Package, old: set[str]) -> None:
        self.package, self.old = package, old

    def make_node(self, config: Any, identity: Any, engine: Any, now: Any, rng: Any, *more: Any) -> Node:
        if config.node.id in self.old:
            return cast(Node, OtherNode(self.package, config, identity, engine, now, rng))
        return Node(config, identity, engine, now, rng, *more)


def restart(cluster: SimCluster, node: str) -> None:
    cluster.kill(node)
    cluster.start(node)


def test_a_single_node_can_go_back_if_its_configuration_holds_the_level(tree, monkeypatch):
    releases = Releases(Package(tree), {"n1"})

    def make_node(config, *more):
        return releases.make_node(replace(config, cluster=replace(config.cluster, hold_level=not releases.old)), *more)

    monkeypatch.setattr(SimCluster, "_make_node", staticmethod(make_node))
    with SimCluster(nodes=1) as cluster:
        db = cluster.client()
        releases.old.clear()
        restart(cluster, "n1")
        db.put("k", b"new")
        cluster.sleep(5)
        releases.old.add("n1")
        restart(cluster, "n1")
        assert db.get("k") == b"new"


def test_the_level_rises_after_the_last_old_node(tree: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    releases = Releases(Package(tree), {"n1", "n2", "n3"})
    monkeypatch.setattr(SimCluster, "_make_node", staticmethod(releases.make_node))
    with SimCluster(nodes=3, seed=11) as cluster:
        db = cluster.client()
        machines = cluster._cluster.machines
        for node in cluster.nodes:
            assert {machine.format_level for machine in machines.values()} == {1}
            db.put(node, b"written before its upgrade")
            releases.old.remove(node)
            restart(cluster, node)
            cluster.sleep(5)
        assert {machine.format_level for machine in machines.values()} == {2}
        assert [db.get(node) for node in cluster.nodes] == [b"written before its upgrade"] * 3

        releases.old.add("n3")
        cluster.kill("n3")
        cluster.wipe("n3")
        with pytest.raises(NodeFailed, match="n3: VersionSkew: a log entry"):
            cluster.start("n3")
            cluster.sleep(10)


@pytest.mark.cluster
@pytest.mark.timeout(300)
@pytest.mark.heavy
def test_an_old_cluster_migrates_under_load_and_an_old_program_refuses_its_folder(tree: Path) -> None:
    old, newer = node_command(tree), (sys.executable, "-m", "kvstore", "node", "run", "--config")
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
            cluster.start(node, command=newer)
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
        assert formats(cluster) == [2, 2, 2]

        cluster.stop(3)
        rows = cluster.data_path(3) / ENGINE_FOLDER / DATA_FILE
        before = rows.read_bytes()
        with pytest.raises(NotReady, match="format 2, this version of kvstore knows 1: the data was made by a newer"):
            cluster.start(3, command=old)
        assert rows.read_bytes() == before
        cluster.start(3, command=newer)
        assert db.get("key") == b"value"


def has_migrated(db: kvstore.Client) -> bool:
    known = [report["format_level"] for report in db.status().nodes]
    return all((each["level"], each["single_groups"], each["hand_over"]) == (2, 0, "") for each in known)


def levels(db: kvstore.Client) -> list[int]:
    return [report["format_level"]["level"] for report in db.status().nodes]


def formats(cluster: ProcessCluster) -> list[int]:
    return [json.loads((cluster.data_path(node) / MANIFEST_FILE).read_text())["format"] for node in cluster.nodes]
