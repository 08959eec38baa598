"""Below the served format level a node keeps its data closed, and says what it waits for.

Today's code makes the clusters here, at a pretended level 7. tests/upgrade has the data that releases have written.
"""

from dataclasses import replace

import pytest

from kvstore.core import format_levels
from kvstore.core.ids import METADATA_GROUP
from kvstore.node.step.requests import AdminResult, Failure, HoldLevelRequest
from kvstore.storage.keys import COMMITS
from tests.support.node import three_nodes
from tests.support.node.levels import N1, N2, N3, announce, levels, restart
from tests.support.node.three_nodes import SteppedCluster


def pretend(monkeypatch, *, served, newest):
    monkeypatch.setattr(format_levels, "SERVED_LEVEL", served)
    monkeypatch.setattr(format_levels, "NEWEST_LEVEL", newest)


@pytest.fixture
def old(monkeypatch):
    """A running cluster at level 7 with one key."""
    pretend(monkeypatch, served=7, newest=7)
    cluster = SteppedCluster()
    cluster.run(3_000)
    assert not isinstance(cluster.answer(N1, cluster.put(b"key", b"value")), Failure)
    return cluster


@pytest.fixture
def upgrade(old, monkeypatch):
    def stop_all_and_start(*names, newest=8):
        for name in list(old.nodes):
            old.crash(name)
        pretend(monkeypatch, served=8, newest=newest)
        for name in names:
            old.start(name)

    return stop_all_and_start


@pytest.fixture
def with_setting(monkeypatch):
    """The nodes that start with `cluster.hold_level`."""
    names = set()
    config_of = three_nodes.config_of

    def configured(name, *arguments, **parts):
        config = config_of(name, *arguments, **parts)
        return replace(config, cluster=replace(config.cluster, hold_level=name in names))

    monkeypatch.setattr(three_nodes, "config_of", configured)
    return names


def problem(cluster, name=N1):
    node = cluster.nodes[name]
    assert not node.is_ready and [each.id for each in node.replicas.all()] == [METADATA_GROUP]
    return node.health.problems()[0]


def assert_migrated(cluster):
    cluster.run(4_000)
    assert levels(cluster) == [8, 8, 8]
    assert all(node.is_ready and not node.health.problems() for node in cluster.nodes.values())


def test_the_migration_waits_for_every_member(old, upgrade):
    upgrade(N1, N2)
    old.run(3_000)
    assert "Down: n3. Start each member on this version, with an empty data directory" in problem(old)
    assert old.format_levels == dict.fromkeys(old.names, 7)
    old.start(N3)
    assert_migrated(old)


def test_the_migration_waits_for_a_node_of_an_older_release(old, upgrade):
    upgrade(N1, N2)
    older = announce(old, {N3}, newest_level=7, needed_level=0)
    old.run(2_000)  # so n3 does not lead
    old.start(N3)
    old.run(2_000)
    assert "A release before 1.0 runs on n3: start all nodes" in problem(old)
    older.clear()
    assert_migrated(old)


@pytest.mark.detects("older-node-keeps-its-way-back")
@pytest.mark.parametrize("step", ["release", "restart"])
def test_a_hold_counts_while_a_node_of_release_0_9_runs(old, upgrade, step):
    assert old.answer(N1, HoldLevelRequest(N3, held=True)) == AdminResult()
    upgrade(N1, N2, N3)
    old.nodes[N3].liveness.needed_level = 0
    old.run(3_000)
    assert levels(old) == [7, 7, 7] and "is held for n3: run `kvstore cluster level release`" in problem(old)

    if step == "restart":
        restart(old, N3)
    else:
        for name in old.names:
            assert old.answer(N3, HoldLevelRequest(name, held=False)) == AdminResult()
    assert_migrated(old)


def test_a_hold_keeps_the_migrated_cluster_at_the_served_level(old, upgrade):
    assert old.answer(N1, HoldLevelRequest(N3, held=True)) == AdminResult()
    upgrade(N1, N2, N3, newest=9)
    assert_migrated(old)


def test_the_setting_keeps_a_cluster_from_migrating(old, upgrade, with_setting):
    with_setting.add(N2)
    upgrade(N1, N2, N3)
    old.run(3_000)
    assert "This node has the setting cluster.hold_level" in problem(old, N2)
    assert "held for n2" in problem(old, N1) and "without the setting" in problem(old, N1)
    with_setting.clear()
    restart(old, N2)
    assert_migrated(old)


@pytest.mark.detects("migrated-replicas-of-a-lost-disk-recover")
def test_the_replicas_of_a_lost_disk_recover_although_its_metadata_was_complete_before_the_rise(
    old, upgrade, with_setting
):
    old.wipe(N3)
    with_setting.add(N2)
    upgrade(N1, N2, N3)
    old.run(5_000)
    node = old.nodes[N3]
    assert node.lifecycle.is_metadata_current() and levels(old) == [7, 7, 7]

    with_setting.clear()
    restart(old, N2)
    step = old.step
    first_rows = {}

    def noting_rows(name, events):
        step(name, events)
        for replica in node.replicas.all():
            first_rows.setdefault(replica.id, replica.replica_metadata)

    old.step = noting_rows
    assert_migrated(old)
    del first_rows[METADATA_GROUP]
    assert first_rows and all(row.is_recovering for row in first_rows.values()), "an empty replica must not vote"


def test_a_waiting_node_keeps_the_commit_positions_of_its_closed_groups(old, upgrade):
    old.crash(N3)
    old.run(3_000)
    assert not isinstance(old.answer(N1, old.put(b"key", b"later")), Failure)
    old.run(200)
    row = old.engines[N1].get(COMMITS)
    upgrade(N1, N2)
    old.run(4_000)
    assert row is not None and old.engines[N1].get(COMMITS) == row


def test_a_new_cluster_serves_despite_a_hold_and_a_founder_that_has_failed(monkeypatch, with_setting):
    pretend(monkeypatch, served=8, newest=9)
    with_setting.add(N1)
    cluster = SteppedCluster()
    while not all(node.identity.founded for node in cluster.nodes.values()):
        cluster.run(10)
    assert levels(cluster) == [1, 1, 1]
    cluster.crash(N3)
    cluster.run(6_000)
    assert levels(cluster) == [8, 8] and all(node.ring.keyspaces for node in cluster.nodes.values())
