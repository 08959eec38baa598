"""Backup jobs and new offline leaders of releases, with a node that has written the forms of the newest level."""

from contextlib import closing

import pytest

import kvstore
from kvstore.local.process import wait_until
from kvstore.testing import LocalCluster
from tests.support.releases import LEVEL_4, LEVEL_5, LEVEL_6, ReleasedProgram, released_tree

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

CONTENT = "{each.key: (each.value, str(each.expires)) for each in space.scan_records()}"
POLICIES = ("crdt", "siblings", "lww")


@pytest.fixture
def cluster():
    with LocalCluster(1) as cluster:
        yield cluster


@pytest.fixture
def db(cluster):
    return cluster.client(timeout=60)


@pytest.fixture
def old(release, cluster):
    with closing(ReleasedProgram(released_tree(release))) as program:
        program.run(f"url = {cluster.url!r}", "db = kvstore.Client(url, timeout=60)")
        yield program


def create(db, mode, conflicts):
    db.create_keyspace(f"{mode}-{conflicts}", mode=mode, conflicts=conflicts, partitions=1)
    return f"{mode}-{conflicts}"


def write(space, turn):
    if space.info().conflicts == "crdt":
        space.increment("billed", 5)
        billed = space.read("billed")
        space.increment("billed", 2)
        space.delete("billed", context=billed)
        space.increment("limited", ttl="1h")
        space.set("renewed").add(turn)
    elif not turn:
        space.put("renewed", b"guest", ttl="1h")
    space.expire("renewed", f"{turn + 2}h")


def assert_same(old, copy, space):
    old.run(f"space = {copy}", f"found = {CONTENT}", f"assert found == {eval(CONTENT, {'space': space})}, found")


def held_back(db):
    return [each for each in db.status().nodes[0]["warnings"] if "rules of an older version" in each]


@pytest.mark.parametrize("release", [LEVEL_5, LEVEL_6])
def test_a_release_restores_its_full_and_incremental_backups_by_itself(old, db, tmp_path):
    names = [create(db, mode, conflicts) for mode in ("leaderless", "multileader") for conflicts in POLICIES]
    for turn in range(2):
        for name in names:
            write(db.keyspace(name), turn)
        old.run(f"db.backup('{tmp_path}/backups', keyspaces={names}, incremental=True)")

        old.run(f"own = kvstore.open('{tmp_path}/{turn}')", f"own.restore('{tmp_path}/backups')")
        for name in names:
            assert_same(old, f"own.keyspace({name!r})", db.keyspace(name))
        old.run("own.close()")


@pytest.mark.parametrize("release", [LEVEL_5, LEVEL_6])
def test_an_offline_leader_joins_and_the_status_names_it_until_its_upgrade(old, db, tmp_path):
    name = create(db, "multileader", "crdt")
    space = db.keyspace(name)
    write(space, 0)
    old.run(f"own = kvstore.open('{tmp_path}', join=url, keyspace={name!r}, name='till')", "own.sync()")
    assert_same(old, "own", space)

    write(space, 1)
    old.run("own.sync()", "own.increment('billed')", "own.increment('limited')", "own.sync()")
    assert_same(old, "own", space)
    (warning,) = held_back(db)
    assert name in warning and "till" in warning

    old.run("own.close()")
    with kvstore.open(tmp_path, keyspace=name) as upgraded:
        upgraded.sync()
        assert not held_back(db)
        space.increment("limited")
        upgraded.sync()
        assert upgraded.counter("limited").value() == 4


@pytest.mark.parametrize("release", [LEVEL_4])
def test_an_offline_leader_before_0_5_is_refused_only_at_an_expiry_and_leaves_no_trace(old, db, cluster, tmp_path):
    name = create(db, "multileader", "crdt")
    space = db.keyspace(name)
    join = f"with kvstore.open('{tmp_path}/' + name, join=url, keyspace={name!r}, name=name) as own: own.sync(); "
    space.increment("tea", ttl="1h")
    space.persist("tea")  # only the log still has the expiry, so the leader must begin with the state
    space.increment("tea")
    old.run("name = 'first'", join + "assert own.counter('tea').value() == 2")
    db.forget_leader("first")

    space.expire("tea", "1h")
    old.run("name = 'second'")
    assert "CRDTs that expire" in old.error_of(join)
    assert wait_until(lambda: not held_back(db) and not db.status().nodes[0]["outside"], 30)
    with kvstore.open(tmp_path / "second", join=cluster.url, keyspace=name, rejoin=True) as upgraded:
        upgraded.sync()
        assert upgraded.counter("tea").value() == 2
