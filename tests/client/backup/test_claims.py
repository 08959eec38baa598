"""Claims survive backups, restores and copies."""

import asyncio
from dataclasses import dataclass

import pytest

import kvstore
from kvstore import Claim, errors
from kvstore.cli.copying.copier import Copier
from kvstore.client.aio.claims import add_claims
from kvstore.client.aio.view import view_of
from kvstore.client.backup.catalog import Catalog
from kvstore.client.backup.destination import StagedDestination
from kvstore.client.backup.targets import open_target
from kvstore.core import format_levels
from kvstore.core.claims import CLAIMS_MAX
from kvstore.testing import LocalCluster, SimCluster
from tests.support.cli.real_client import command_line_on
from tests.support.server.operator import SimulatedOperator

CHECKED = [Claim(b"mails/", "queue"), Claim(b"users/", "documents", is_checked=True)]
UNCHECKED = [Claim(b"mails/", "queue"), Claim(b"users/", "documents")]


@dataclass
class User:
    name: str


@pytest.fixture
def cluster():
    with SimCluster(3, seed=1, partitions=2) as cluster:
        yield cluster


@pytest.fixture
def db(cluster):
    return fill(cluster.client())


def fill(space):
    users = space.documents("users/", User)
    users.create_index("name", unique=True)
    users.put("1", User("Ada"))
    space.queue("mails").put(b"hello")
    return space


def check(space, claims):
    assert space.claims() == claims
    for key in "users/doc/1", "mails/due/stray":
        with pytest.raises(errors.KeyClaimed):
            space.put(key, b"{}")
    with pytest.raises(errors.DuplicateValue):
        space.documents("users/", User).put("2", User("Ada"))


def copy(db, *words):
    done = command_line_on(db)("keyspace", "copy", *words, "--yes", "-o", "table")
    assert done.code == 0, done.err
    return done


# ── backups ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_a_restore_has_the_claims_in_place_and_under_another_name(db, tmp_path):
    db.backup(tmp_path / "backups")
    db.queue("later").put(b"job")

    assert not db.restore(tmp_path / "backups", replace=True).warnings
    check(db, CHECKED)

    db.restore(tmp_path / "backups", keyspaces=["default"], rename="other", partitions=4)
    check(db.keyspace("other"), CHECKED)


def test_a_restored_keyspace_has_its_claims_before_it_gets_its_name(db, tmp_path, monkeypatch):
    publish = StagedDestination.publish

    async def fail_afterwards(self):
        await publish(self)
        raise errors.Unavailable("the restore ends here")

    db.backup(tmp_path)
    db.delete_range(everything=True)
    monkeypatch.setattr(StagedDestination, "publish", fail_afterwards)
    with pytest.raises(errors.Unavailable):
        db.restore(tmp_path)
    check(db, CHECKED)


def test_an_incremental_backup_has_the_claims_of_its_own_instant(db, tmp_path):
    db.queue("removed").put(b"job")
    first = db.backup(tmp_path)
    db.delete_range("removed/")
    db.queue("added").put(b"job")
    db.backup(tmp_path, incremental=True)

    db.restore(tmp_path, replace=True)
    check(db, [Claim(b"added/", "queue"), *CHECKED])

    db.restore(tmp_path, backup=first.name, replace=True)
    check(db, [CHECKED[0], Claim(b"removed/", "queue"), CHECKED[1]])


@pytest.mark.parametrize("follows", [False, True])
def test_an_earlier_instant_has_the_claims_that_were_removed_since(cluster, db, tmp_path, follows):
    async def scenario(db):
        backup = asyncio.create_task(cluster.async_client().backup(tmp_path, follow=8 if follows else 0))
        await asyncio.sleep(2)
        instant = await db.put("plain/doc/1", b"{}")
        await asyncio.sleep(2)
        await db.delete_range(everything=True)
        await db.documents("plain/", User).create_index("name")
        await backup
        if not follows:
            await db.backup(tmp_path, incremental=True)
        return instant

    instant = cluster.run(scenario(cluster.async_client()))

    db.restore(tmp_path, at=instant, replace=True)
    check(db, UNCHECKED)

    db.restore(tmp_path, replace=True)
    assert [each.prefix for each in db.claims()] == [b"plain/"]


def test_an_instant_has_the_claims_that_began_and_ended_between_two_backups(cluster, tmp_path):
    db = cluster.client()
    db.backup(tmp_path)
    fill(db).documents("users/", User).put(f"2/due/{0:016x}/a/000000/waiting", User("Like a job"))
    instant = db.put("last/indexes", b"no catalog")
    cluster.sleep(1)
    db.delete_range(everything=True)
    db.backup(tmp_path, incremental=True)

    assert not db.restore(tmp_path, at=instant, replace=True).warnings
    check(db, UNCHECKED)


def test_an_instant_has_no_claims_that_began_later(db, tmp_path):
    users = db.documents("users/", User)
    users.drop_index("name")
    db.backup(tmp_path)
    instant = db.put("bills/due/january", b"plain")
    users.create_index("name")
    db.queue("bills").put(b"job")
    db.backup(tmp_path, incremental=True)

    db.restore(tmp_path, at=instant, replace=True)
    assert db.claims() == [Claim(b"mails/", "queue")]


def test_a_cluster_below_the_level_restores_the_keys_with_a_warning(tmp_path, monkeypatch):
    with SimCluster(1) as cluster:
        fill(cluster.client()).backup(tmp_path)

    monkeypatch.setattr(format_levels, "NEWEST_LEVEL", format_levels.CLAIMS.level - 1)
    with SimCluster(1, seed=2) as cluster:
        db = cluster.client()
        (warning,) = db.restore(tmp_path).warnings

        assert "format level 10" in warning and not db.claims()
        assert db.documents("users/", User).get("1") == User("Ada")


def test_an_embedded_database_restores_the_largest_number_of_claims(tmp_path):
    claims = [Claim(b"tenant-%05d/" % number, "queue") for number in range(CLAIMS_MAX)]
    with SimCluster(1) as cluster:
        view = view_of(cluster.async_client())

        async def claim():
            await add_claims(view, claims, view.deadline(60))

        cluster.run(claim())
        cluster.client().backup(tmp_path / "backups")

    with kvstore.open(tmp_path / "data") as db:
        db.restore(tmp_path / "backups")
        assert db.claims(timeout=60) == claims

        copy(db, "default", "other", "--timeout", "60")
        assert db.keyspace("other").claims(timeout=60) == claims


def test_verify_finds_damaged_claims(db, tmp_path):
    name = db.backup(tmp_path).name
    block = Catalog(open_target(tmp_path)).get(name).keyspaces[0].claims
    with (tmp_path / name / "000001.data").open("r+b") as file:
        file.seek(block.offset)
        file.write(b"?")

    assert kvstore.verify_backups(tmp_path)[0].state == "damaged"
    with pytest.raises(errors.BackupError, match="nothing was changed"):
        db.restore(tmp_path, replace=True)


def test_a_salvage_fills_the_lost_partitions_of_claimed_keys(cluster, tmp_path):
    operator = SimulatedOperator(cluster, tmp_path)
    with cluster.client(timeout=60) as db:
        db.create_keyspace("shop", replicas=1, partitions=1)
        node = fill(db.keyspace("shop")).where("users/doc/1").replicas[0].id
    cluster.sleep(1)
    cluster.kill(node)
    operator.damage(node)
    operator.follow_advice()

    assert operator.restore_salvaged().code == 0
    assert operator.kvstore(f"cluster restore {operator.salvaged} shop --as other").code == 0

    for name in "shop", "other":
        check(cluster.client().keyspace(name), UNCHECKED)


def test_the_rights_to_back_up_restore_and_copy_suffice(tmp_path):
    password = "a long enough password"
    with LocalCluster(1) as cluster:
        db = fill(cluster.client(timeout=30))
        db.create_keyspace("other")
        db.access.add_user("root", password=password, roles=["root"])
        for user in "owner", "copier":
            db.access.add_role(user)
            db.access.add_user(user, password=password, roles=[user])
        db.access.grant("owner", ["admin"], "default")
        db.access.grant("copier", ["read"], "default")
        db.access.grant("copier", ["read", "write"], "other")
        db.access.enable()
        owner, copier = (cluster.client(timeout=30, user=each, password=password) for each in ("owner", "copier"))

        copy(copier, "default", "other")
        check(copier.keyspace("other"), UNCHECKED)

        owner.backup(tmp_path, keyspaces=["default"])
        owner.restore(tmp_path, replace=True)
        check(owner, CHECKED)


# ── copies ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_a_copy_is_claimed_from_its_first_key_on_and_gets_later_claims(db, monkeypatch):
    step = Copier.step

    def checked_step(self):
        assert set(UNCHECKED) <= set(db.keyspace("other").claims())
        step(self)
        if self.is_done:
            db.queue("added").put(b"job")

    monkeypatch.setattr(Copier, "step", checked_step)
    copy(db, "default", "other")

    check(db.keyspace("other"), [Claim(b"added/", "queue"), *UNCHECKED])


def test_a_copy_replaces_the_keys_and_claims_of_an_existing_target(db):
    db.create_keyspace("other")
    other = fill(db.keyspace("other"))
    other.queue("removed").put(b"job")
    other.documents("users/", User).put("3", User("Eve"))
    db.documents("users/", User).put("4", User("Bob"), ttl=3600)

    copy(db, "default", "other")

    assert dict(other.scan()) == dict(db.scan())
    check(other, UNCHECKED)


def test_a_copy_that_replaces_its_source_keeps_its_indexes_checked(db):
    copy(db, "default", "other", "--replace", "--partitions", "4")
    check(db, CHECKED)


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_copy_without_a_leader_warns_that_it_has_no_claims(db, mode):
    db.documents("users/", User).drop_index("name")  # a unique index needs a leader
    done = copy(db, "default", "other", "--mode", mode)

    assert "claims need a leader" in done.text + done.err
    assert dict(db.keyspace("other").scan()) == dict(db.scan()) and not db.keyspace("other").claims()
