"""Holds and rollbacks beside simulated nodes of the last release."""

import pytest

from chaos.migration.writer import WRITING_REVISION
from chaos.mixed_versions.package import Package
from chaos.mutations.patching import replaced
from kvstore.client.routes import routing
from kvstore.core.errors import KeyClaimed, NotYetAvailable, VersionSkew, WrongType
from kvstore.core.format_levels import NEWEST_LEVEL, SERVED_LEVEL, Feature
from kvstore.testing import SimCluster
from tests.support.releases import SimulatedVersions, released_tree

NODES = ("n1", "n2", "n3")
MODES = ("leader", "leaderless", "multileader")
ROWS = {b"key:%d" % number: b"value" for number in range(20)}
RELEASED_LEVEL = 9


@pytest.fixture(scope="module")
def package():
    return Package(released_tree())


@pytest.fixture
def versions(package, monkeypatch):
    return SimulatedVersions(monkeypatch, package, NODES)


def formats(cluster):
    return {machine.format_level for machine in cluster._cluster.machines.values()}


def fill_keyspaces(db):
    for mode in MODES:
        db.create_keyspace(mode, mode=mode, partitions=1)
        db.keyspace(mode).put_many(ROWS)


def check_keyspaces(db):
    for mode in MODES:
        assert dict(db.keyspace(mode).scan()) == ROWS


def test_a_single_node_can_go_back_if_its_configuration_holds_the_level(versions):
    versions.hold_level = True
    with SimCluster(nodes=1) as cluster:
        db = cluster.client()
        versions.upgrade(cluster, "n1")
        fill_keyspaces(db)
        versions.downgrade(cluster, "n1")
        check_keyspaces(db)
        assert formats(cluster) == {RELEASED_LEVEL}


@pytest.mark.detects("held-level-does-not-rise")
def test_a_cluster_that_the_release_has_held_goes_back_with_what_the_new_version_has_written(versions):
    with SimCluster() as cluster:
        db = cluster.client()
        assert db.hold_level() == []
        versions.upgrade(cluster, *NODES)
        fill_keyspaces(db)
        db.alter_keyspace("leader", history_versions=3)
        assert formats(cluster) == {RELEASED_LEVEL}

        versions.downgrade(cluster, *NODES)
        check_keyspaces(db)


def test_a_collection_is_claimed_and_checked_after_an_upgrade(versions):
    with SimCluster() as cluster:
        db = cluster.client(timeout=30)
        users = db.documents("users/", dict)
        users.create_index("name")
        for node in NODES:
            db.put(f"users/doc/{node}", b'{"name": "Ada"}')
            users.put(f"own {node}", {"name": "Bob"})
            versions.upgrade(cluster, node)

        cluster.sleep(10)
        users.create_index("name")
        assert len(users.find(name="Ada")) == len(users.find(name="Bob")) == len(NODES)
        with pytest.raises(KeyClaimed):
            db.delete("users/doc/n1")


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_documents_without_a_leader_get_their_indexes_after_an_upgrade(versions, mode):
    with SimCluster() as cluster:
        db = cluster.client(timeout=30)
        db.create_keyspace("sites", mode=mode, partitions=1)
        users = db.keyspace("sites").documents("users/", dict)
        for count, node in enumerate(NODES, 1):
            users.put(node, {"name": "Bob"})
            users.update(node, lambda user: user | {"name": "Ada"})
            assert users.get(node) == {"name": "Ada"} and len(users.page()) == count
            with pytest.raises(NotYetAvailable, match="format level 10"):
                users.create_index("name")
            cluster.sleep(1)
            versions.upgrade(cluster, node)

        cluster.sleep(10)
        users.create_index("name")
        assert len(users.find(name="Ada")) == len(NODES)


def test_a_lock_is_held_through_an_upgrade_and_protected_after_it(versions):
    with SimCluster() as cluster:
        db, other = cluster.client(timeout=30), cluster.client(timeout=30)
        with db.lock("report", ttl="1h", value=b"ada") as lock:
            for node in NODES:
                assert not other.lock("report").acquire(blocking=False) and other.lock("report").holder() == b"ada"
                versions.upgrade(cluster, node)
                lock.renew()

            cluster.sleep(10)
            assert formats(cluster) == {NEWEST_LEVEL}
            with pytest.raises(WrongType):
                other.delete("report")


@pytest.mark.detects("level-waits-for-all-nodes")
def test_the_level_rises_after_the_last_node_of_the_release(versions):
    with SimCluster() as cluster:
        db = cluster.client()
        for node in NODES:
            assert formats(cluster) == {RELEASED_LEVEL}
            db.put(node, b"written before its upgrade")
            versions.upgrade(cluster, node)
        assert formats(cluster) == {NEWEST_LEVEL}
        assert [db.get(node) for node in NODES] == [b"written before its upgrade"] * 3


def test_a_released_node_joins_a_held_cluster_and_keeps_it_at_its_level(versions):
    with SimCluster(nodes=1) as cluster:
        db = cluster.client()
        db.hold_level()
        versions.upgrade(cluster, "n1")
        cluster.add_node()
        db.hold_level(False)
        cluster.sleep(2)
        assert formats(cluster) == {RELEASED_LEVEL}
        versions.upgrade(cluster, "n2")
        assert formats(cluster) == {NEWEST_LEVEL}


def held_cluster(package, level):
    """Return a cluster of a package whose level has been held since an earlier release."""
    with package.active():
        released_levels = package.find("kvstore.core.format_levels")
    with replaced(released_levels, "NEWEST_LEVEL", level):
        cluster = SimCluster()
        cluster.client().hold_level()
    return cluster


@pytest.fixture
def held_at_level_8(package, versions, monkeypatch):
    """A cluster of the last release with data, which has not risen since its own upgrade."""
    with held_cluster(package, 8) as cluster:
        with monkeypatch.context() as patch:
            patch.setattr(routing, "SERVED_LEVEL", 8)
            fill_keyspaces(cluster.client())
        yield cluster


def start_upgraded(cluster, versions, *nodes):
    versions.old -= set(nodes)
    cluster.kill(*nodes)
    for node in nodes:
        cluster.start(node, wait=False)
    cluster.sleep(5)


def test_a_rolling_upgrade_from_level_8_waits_until_the_level_is_released(held_at_level_8, versions):
    cluster = held_at_level_8
    start_upgraded(cluster, versions, "n3")
    waiting = cluster._cluster.machines["n3"].node
    assert not waiting.is_ready and formats(cluster) == {8}
    assert "is held for n1, n2: run `kvstore cluster level release`" in waiting.health.problems()[0]

    assert cluster.client(near="n1").hold_level(False) == []
    cluster.sleep(3)
    assert waiting.is_ready and formats(cluster) == {RELEASED_LEVEL}
    check_keyspaces(cluster.client())


def test_a_cluster_that_is_held_at_level_8_is_migrated_and_can_go_back_to_the_last_release(held_at_level_8, versions):
    cluster = held_at_level_8
    start_upgraded(cluster, versions, *NODES)
    db = cluster.client()
    check_keyspaces(db)
    assert formats(cluster) == {RELEASED_LEVEL}

    versions.downgrade(cluster, *NODES)
    check_keyspaces(db)


@pytest.mark.detects("feed-names-are-no-rows")
def test_a_snapshot_arrives_from_a_released_leader_that_has_not_learnt_of_level_9(package, versions, monkeypatch):
    with package.active():
        shared_group = package.find("kvstore.node.leader.group.shared_group")
    monkeypatch.setattr(shared_group, "SNAPSHOTS_WITHOUT_FEEDS", Feature(255, ""))
    with SimCluster(settings={"raft": {"log_entries_max": 20}}, partitions=1, feed_retention="7d") as cluster:
        db = cluster.client()
        for key, value in [*ROWS.items()] * 3:
            db.put(key, value)
        cluster.sleep(12)

        versions.old.remove("n3")
        cluster.kill("n3")
        cluster.wipe("n3")
        cluster.start("n3")
        db.transfer_leader(db.partitions()[0].group, "n3")
        assert dict(db.scan()) == ROWS


@pytest.fixture(scope="module")
def package_of_old_levels():
    return Package(released_tree(WRITING_REVISION))


@pytest.fixture
def held_at_old_level(package_of_old_levels, versions):
    """A cluster that serves at a level at which today's nodes do not."""
    versions.package = package_of_old_levels
    with held_cluster(package_of_old_levels, SERVED_LEVEL - 1) as cluster:
        yield cluster


def test_every_call_of_a_new_client_is_refused_until_the_old_level_is_released(held_at_level_8):
    db = held_at_level_8.client()
    for _ in range(2):
        with pytest.raises(VersionSkew, match=r"nothing was sent.*kvstore cluster level release"):
            db.put("key", b"too early")

    db.hold_level(False)
    held_at_level_8.sleep(1)
    assert db.get("key") is None


def test_a_node_that_was_upgraded_too_early_goes_back(held_at_old_level, versions):
    cluster = held_at_old_level
    versions.old.remove("n3")
    cluster.kill("n3")
    cluster.start("n3", wait=False)
    cluster.sleep(3)
    assert [machine.node.is_ready for machine in cluster._cluster.up()] == [True, True, False]
    assert "A release before 1.0 runs on n1, n2" in cluster._cluster.machines["n3"].node.health.problems()[0]

    versions.downgrade(cluster, "n3")
    assert formats(cluster) == {SERVED_LEVEL - 1}
