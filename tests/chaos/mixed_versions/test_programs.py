"""Programs that import a released package, with a real node of today's code."""

from contextlib import closing

import pytest

import kvstore
from chaos.migration.writer import WRITING_REVISION
from kvstore.testing import LocalCluster
from tests.support.releases import ReleasedProgram, released_tree

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

RELEASE_0_8 = "e65c4352"
MODES = ("leader", "leaderless", "multileader")
ROWS = {b"key:%d" % number: b"value" for number in range(20)}
EXPIRY_ERROR_S_MAX = 120
"""A restore in leader mode sets each expiry as a time to live, which makes it later by the time of the call."""


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def db(cluster):
    return cluster.client(timeout=60)


@pytest.fixture(scope="module")
def old(cluster):
    with closing(ReleasedProgram(released_tree())) as program:
        program.run(f"url = {cluster.url!r}", f"ROWS = {ROWS}", "db = kvstore.Client(url, timeout=60)")
        yield program


def write_expiring_values(space, turn):
    if space.info().conflicts == "crdt":
        space.increment("limited", ttl="1h")
        space.set("renewed").add(turn)
    else:
        space.put("renewed", b"%d" % turn, ttl="1h", replace=True)
    space.expire("renewed", f"{turn + 2}h")


def assert_same(old, copy, space):
    old.run(f"space = {copy}", f"assert dict(space.scan()) == {dict(space.scan())}")
    for record in space.scan_records():
        expires = record.expires.timestamp() if record.expires else 0
        old.run(
            f"expires = space.read({record.key!r}).expires",
            f"assert abs((expires.timestamp() if expires else 0) - {expires}) < {EXPIRY_ERROR_S_MAX}, expires",
        )


def test_the_layers_of_1_0_go_on_writing_after_a_claim(old, db):
    users, mails = db.documents("users/", dict), db.queue("mails")
    users.create_index("name", unique=True)
    mails.put(b"new")
    assert [claim.prefix for claim in db.claims()] == [b"mails/", b"users/"]

    old.run("db.documents('users/', dict).put('1', {'name': 'Ada'})", "db.queue('mails').put(b'old')")
    old.run("db.queue('mails').take().finish()")
    assert list(users.find(name="Ada")) == [b"1"] and mails.take().value == b"old"


def test_holders_of_both_releases_exclude_and_see_each_other(old, db):
    old.run("held = db.lock('report', ttl='1h', value=b'old')", "held.acquire()")
    assert not db.lock("report").acquire(blocking=False) and db.lock("report").holder() == b"old"
    old.run("held.renew()", "held.release()")

    with db.lock("report", ttl="1h", value=b"new"), db.election("scheduler", ttl="1h") as election:
        election.campaign(b"new")
        old.run(
            "assert not db.lock('report').acquire(blocking=False) and db.get('report') == b'new'",
            "assert db.election('scheduler').leader().value == b'new'",
        )
        assert old.error_of("db.delete('report')").startswith("OutcomeUnknown")
        assert old.error_of("db.run_transaction(lambda tx: tx.delete('report'))").startswith("OutcomeUnknown")

    old.run("election = db.election('scheduler', ttl='1h')", "election.campaign(b'old')")
    assert db.election("scheduler").leader().value == b"old"
    old.run("election.resign()")


def test_a_client_of_the_last_release_shares_keys_versions_and_cursors(old, db, cluster):
    for mode in MODES:
        old.run(f"db.create_keyspace({mode!r}, mode={mode!r})", f"space = db.keyspace({mode!r})")
        old.run("with space.watch(prefix='key') as events: space.put_many(ROWS); assert next(events).key in ROWS")
        space = db.keyspace(mode)
        assert dict(space.scan()) == ROWS
        write_expiring_values(space, 0)
        assert_same(old, "space", space)

    with db.watch(prefix="job") as events:
        version = db.put("job", b"new")
        cursor = next(events).cursor
    old.run(
        f"db.put('job', b'taken', if_version={str(version)!r})",
        f"with db.watch(prefix='job', since={cursor!r}) as events: assert next(events).value == b'taken'",
        "with db.transaction() as tx: tx.delete('job'); tx.keyspace('leader').put('done', b'job')",
    )
    assert (db.get("job"), db.keyspace("leader").get("done")) == (None, b"job")

    status = old.command("-c", cluster.url, "status")
    assert status.returncode == 0, status.stderr


@pytest.mark.parametrize("mode", MODES)
def test_consumers_of_both_releases_take_turns_in_one_group(old, db, mode):
    db.create_keyspace(f"mails-{mode}", mode=mode, partitions=2)
    space = db.keyspace(f"mails-{mode}")
    watch = "space.watch(prefix='mail:', group='mailer', timeout=60)"
    old.run(f"space = db.keyspace('mails-{mode}')", f"with {watch}: pass")

    for turn in range(3):
        keys = {b"mail:%d:%d" % (turn, number) for number in range(10)}
        space.put_many(dict.fromkeys(keys, b""))
        if turn == 1:
            old.run(f"with {watch} as events: assert {{next(events).key for _ in range(10)}} == {keys}")
        else:
            with space.watch(prefix="mail:", group="mailer", timeout=60) as events:
                assert {next(events).key for _ in keys} == keys
                events.confirm()


def test_a_backup_job_of_the_last_release_takes_backups_that_both_versions_restore(old, db, tmp_path):
    kinds = {f"saved-{mode}": {"mode": mode} for mode in MODES}
    kinds |= {f"saved-{mode}-crdt": {"mode": mode, "conflicts": "crdt"} for mode in MODES[1:]}
    names = list(kinds)
    for name, settings in kinds.items():
        db.create_keyspace(name, partitions=1, **settings)
    for turn in range(2):
        for name in names:
            write_expiring_values(db.keyspace(name), turn)
        old.run(f"db.backup('{tmp_path}/backups', keyspaces={names}, incremental=True)")

    old.run(f"own = kvstore.open('{tmp_path}/old')", f"own.restore('{tmp_path}/backups')")
    for name in names:
        assert_same(old, f"own.keyspace({name!r})", db.keyspace(name))
    db.restore(tmp_path / "backups", replace=True)
    for name in names:
        assert_same(old, f"own.keyspace({name!r})", db.keyspace(name))
    old.run("own.close()")


def test_an_offline_leader_of_the_last_release_synchronizes_and_is_upgraded(old, db, tmp_path):
    db.create_keyspace("tills", mode="multileader", conflicts="crdt", partitions=2)
    space = db.keyspace("tills")
    write_expiring_values(space, 0)
    old.run(f"own = kvstore.open('{tmp_path}', join=url, keyspace='tills')", "own.sync()")
    old.run("own.increment('limited')", "own.sync()")
    write_expiring_values(space, 1)
    old.run("own.sync()")
    assert_same(old, "own", space)
    assert space.counter("limited").value() == 3

    old.run("own.increment('limited')", "own.close()")
    with kvstore.open(tmp_path, keyspace="tills") as upgraded:
        upgraded.sync()
    assert space.counter("limited").value() == 4


def test_the_programs_of_0_8_are_refused_with_the_step_to_take(db, cluster, tmp_path):
    """Their timeouts are longer than that of the test, so a refusal that they retry fails it."""
    db.create_keyspace("notes", mode="multileader", partitions=1)
    calls = (
        "kvstore.Client(url, timeout=600).put('refused', b'')",
        f"kvstore.Client(url, timeout=600).backup('{tmp_path}/backups')",
        f"with kvstore.open('{tmp_path}/own', join=url, keyspace='notes') as own: own.sync(timeout=600)",
    )
    with closing(ReleasedProgram(released_tree(RELEASE_0_8))) as older:
        older.run(f"url = {cluster.url!r}")
        for call in calls:
            assert "is older than version 1.0: upgrade its kvstore package" in older.error_of(call), call
    assert db.get("refused") is None


def test_the_backup_jobs_and_offline_leaders_of_0_9_are_refused_with_the_step_to_take(db, cluster, tmp_path):
    """Its sessions announce the same level as those of 1.0, so its other calls are served."""
    db.create_keyspace("drafts", mode="multileader", partitions=1)
    calls = (
        f"kvstore.Client(url, timeout=600).backup('{tmp_path}/backups')",
        f"with kvstore.open('{tmp_path}/own', join=url, keyspace='drafts') as own: own.sync(timeout=600)",
    )
    with closing(ReleasedProgram(released_tree(WRITING_REVISION))) as older:
        older.run(f"url = {cluster.url!r}", "kvstore.Client(url, timeout=60).put('served', b'0.9')")
        for call in calls:
            assert "is older than version 1.0: upgrade its kvstore package" in older.error_of(call), call
    assert db.get("served") == b"0.9"
