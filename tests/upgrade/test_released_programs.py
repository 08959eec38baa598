"""Programs that import a released package, with a real node or database of the newest level."""

from contextlib import closing

import pytest

import kvstore
from kvstore.core.errors import InvalidRequest, NotYetAvailable
from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import wait_until
from kvstore.local.topology import Topology
from tests.support.releases import LEVEL_1, LEVEL_2, ReleasedProgram, released_tree

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

MODES = ("leader", "leaderless", "multileader")
ROWS = {b"{user:%d}:cart" % number: b"tea" for number in range(20)}
CALLS = (
    "space.get('{a}b')",
    "space.put('{a}b', b'')",
    "space.delete('{a}b')",
    "space.get_many(list('abcdef'))",
    "list(space.scan())",
    "with space.watch(prefix='{a}') as events: next(events)",
)
LEADER_CALLS = (
    "list(space.history('{a}b'))",
    "with space.transaction() as tx: tx.put('{a}b', b''); tx.put('c', b'')",
    "with db.transaction() as tx: tx.put('a', b''); tx.keyspace('tagged-leader').put('{a}b', b'')",
)


@pytest.fixture(scope="module", params=[pytest.param(LEVEL_1, marks=pytest.mark.heavy), LEVEL_2])
def release(request):
    return request.param


@pytest.fixture(scope="module")
def url(release):
    with ProcessCluster.create(Topology.plain(1)) as cluster:
        yield cluster.url


@pytest.fixture(scope="module")
def db(url):
    with kvstore.Client(url, timeout=60) as client:
        for mode in MODES:
            fill(client, f"tagged-{mode}", mode=mode, partitions=4, hash_tags=True)
        yield client


@pytest.fixture(scope="module")
def old(release, url, db):
    """The timeout of its client is longer than that of a test, so a refusal that is retried fails the test."""
    with closing(ReleasedProgram(released_tree(release))) as program:
        program.run(f"url = {url!r}", f"ROWS = {ROWS}", "db = kvstore.Client(url, timeout=600)", "db.put('a', b'')")
        yield program


def fill(db, name, **settings):
    db.create_keyspace(name, **settings)
    db.keyspace(name).put_many(ROWS)


def level_of(db):
    return db.status().nodes[0]["format_level"]["level"]


@pytest.mark.parametrize("mode", MODES)
def test_every_call_to_a_keyspace_with_hash_tags_is_refused(old, db, mode):
    old.run(f"space = db.keyspace('tagged-{mode}')")
    for call in CALLS + LEADER_CALLS if mode == "leader" else CALLS:
        assert old.error_of(call).startswith(f"VersionSkew: keyspace 'tagged-{mode}' has hash tags"), call
    assert dict(db.keyspace(f"tagged-{mode}").scan()) == ROWS


def test_the_command_line_works_and_explains_a_refusal(old, url):
    status = old.command("-c", url, "status")
    assert status.returncode == 0, status.stderr
    refused = old.command("-c", url, "-k", "tagged-leader", "get", "a")
    assert refused.returncode == 1 and "upgrade its kvstore package" in refused.stderr


def test_a_split_names_the_client_that_uses_the_keyspace(old, db):
    fill(db, "used", mode="leaderless")
    old.run("other = kvstore.Client(url, timeout=60)", "other.keyspace('used').get('a')")
    with pytest.raises(InvalidRequest, match=r"older version use .*'kvstore-python' at 127\.0\.0\.1:\d+"):
        db.alter_keyspace("used", partitions=4)
    old.run("other.close()")
    with pytest.raises(InvalidRequest, match="older version"):
        db.alter_keyspace("used", partitions=4)


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_client_that_was_idle_during_a_split_uses_the_new_partitions(old, db, mode):
    old.run(f"db.create_keyspace({mode!r}, mode={mode!r})", f"space = db.keyspace({mode!r})", "space.where('a')")
    db.keyspace(mode).put_many(ROWS)
    db.alter_keyspace(mode, partitions=4)
    old.run("assert space.get_many(list(ROWS)) == ROWS", "assert dict(space.scan()) == ROWS", "space.put('a', b'old')")
    assert db.keyspace(mode).get("a") == b"old"


def test_a_consumer_group_is_refused_after_a_split(old, db):
    fill(db, "jobs", mode="multileader")
    db.alter_keyspace("jobs", partitions=2)
    refusal = old.error_of("with db.keyspace('jobs').watch(prefix='', group='workers') as events: next(events)")
    assert refusal.startswith("VersionSkew: keyspace 'jobs' was split")
    assert not list(db.keyspace("watch-groups").scan()), "a refused member must not be given partitions"


def test_a_group_changes_hands_between_released_and_present_consumers(old):
    with ProcessCluster.create(Topology.plain(1)) as cluster, kvstore.Client(cluster.url, timeout=60) as db:
        db.create_keyspace("mails", partitions=1)
        mails = db.keyspace("mails")
        old.run(f"mails = kvstore.Client({cluster.url!r}, keyspace='mails', timeout=60)")
        with mails.watch(prefix="mail:", group="sender"):
            old.run("watch = lambda: mails.watch(prefix='mail:', group='sender')", "with watch(): pass")
            with pytest.raises(InvalidRequest, match="has a consumer of"), mails.watch(prefix="text:", group="sender"):
                pass
        mails.put("mail:1", b"")
        old.run("with watch() as events: assert next(events).key == b'mail:1'", "mails.close()")
        mails.put("mail:2", b"")
        with mails.watch(prefix="mail:", group="sender") as events:
            assert next(events).key == b"mail:2"


def test_backups_work_in_both_directions_without_hash_tags(old, db, release, tmp_path):
    if release == LEVEL_1:
        pytest.skip("it has no backups")
    names = [f"saved-{mode}" for mode in MODES]
    for name, mode in zip(names, MODES, strict=True):
        fill(db, name, mode=mode)
        assert "has hash tags" in old.error_of(f"db.backup('{tmp_path}/refused', keyspaces=['tagged-{mode}'])")
    db.alter_keyspace("saved-leaderless", partitions=2)
    db.backup(tmp_path / "new", keyspaces=names)
    db.backup(tmp_path / "tagged", keyspaces=["tagged-leader"])
    old.run(f"own = kvstore.open('{tmp_path}/db')", f"own.restore('{tmp_path}/new')")
    assert "has format 2" in old.error_of(f"own.restore('{tmp_path}/tagged')")
    old.run(f"assert all(dict(own.keyspace(name).scan()) == ROWS for name in {names})", "own.close()")

    old.run(f"db.backup('{tmp_path}/old', keyspaces={names})")
    with pytest.raises(InvalidRequest, match=r"'kvstore backup' at 127\.0\.0\.1"):
        db.alter_keyspace("saved-multileader", partitions=2)
    db.restore(tmp_path / "old", replace=True)
    assert all(dict(db.keyspace(name).scan()) == ROWS for name in names)


@pytest.mark.parametrize("mode", MODES)
def test_a_connected_client_sees_only_the_result_of_a_restore(old, db, tmp_path, mode):
    name = f"replaced-{mode}"
    fill(db, name, mode=mode, partitions=1)
    db.backup(tmp_path, keyspaces=[name])
    old.run(f"space = db.keyspace({name!r})", "space.put('later', b'1')")
    hides = "assert '~' not in str([each.name for each in db.list_keyspaces()])"
    db.restore(tmp_path, replace=True, progress=lambda _: old.run(hides, "assert space.get('later')"))
    old.run(hides, "assert dict(space.scan()) == ROWS")


def test_an_offline_leader_synchronizes_unless_the_keyspace_has_hash_tags(old, db, url, tmp_path):
    fill(db, "notes", mode="multileader", partitions=2)
    old.run(f"own = kvstore.open('{tmp_path}/a', join=url, keyspace='notes')", "own.put('a', b'old')", "own.sync()")
    old.run("assert own.get_many(list(ROWS)) == ROWS", "own.close()")
    assert db.keyspace("notes").get("a") == b"old"

    join = f"with kvstore.open('{tmp_path}/b', join=url, keyspace='tagged-multileader') as own: own.sync()"
    assert "has hash tags" in old.error_of(join)
    with (
        pytest.raises(InvalidRequest, match="join from an empty folder"),
        kvstore.open(tmp_path / "b", join=url, keyspace="tagged-multileader") as upgraded,
    ):
        upgraded.sync()
    with kvstore.open(tmp_path / "c", join=url, keyspace="tagged-multileader") as fresh:
        fresh.sync()
        assert fresh.get_many(list(ROWS)) == ROWS


def test_an_offline_leader_joins_a_split_keyspace_if_it_knows_its_id(old, db, release, tmp_path):
    fill(db, "grown", mode="multileader")
    db.alter_keyspace("grown", partitions=2)
    old.run(f"own = kvstore.open('{tmp_path}', join=url, keyspace='grown')")
    if release == LEVEL_1:
        assert "was split" in old.error_of("own.sync()")
    else:
        old.run("own.sync()", "assert own.get_many(list(ROWS)) == ROWS")
    old.run("own.close()")


def test_an_embedded_database_stays_readable_until_its_level_is_released(old, release, tmp_path):
    opening = f"with kvstore.open('{tmp_path}') as own: "
    old.run(opening + ("own.put('a', b'')" if release == LEVEL_1 else "own.hold_level(False)"))
    with kvstore.open(tmp_path) as own:
        fill(own, "carts", mode="leaderless")
        with pytest.raises(NotYetAvailable, match=r"hold_level\(False\)"):
            own.create_keyspace("tagged", hash_tags=True)
    old.run(opening + "assert dict(own.keyspace('carts').scan()) == ROWS")
    with kvstore.open(tmp_path) as own:
        own.hold_level(False)
        assert wait_until(lambda: level_of(own) == 8, 60)
        own.alter_keyspace("carts", partitions=2)
        assert dict(own.keyspace("carts").scan()) == ROWS
    assert "is of format 8" in old.error_of(opening + "pass")
