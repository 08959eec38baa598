"""`keyspace copy --replace` gives the copy the name of its source, and loses no write in silence."""

from contextlib import suppress
from itertools import permutations

import pytest

from kvstore.cli.copying import replacing
from kvstore.cli.copying.copier import Copier
from kvstore.errors import DeadlineExceeded, PermissionDenied, UnknownKeyspace
from kvstore.local.process import wait_until
from kvstore.testing import LocalCluster, SimCluster
from tests.support.cli.real_client import command_line_on

MODES = ["leader", "multileader", "leaderless"]
ROWS = {b"{ann}:%d" % number: b"tea" for number in range(20)}


@pytest.fixture
def cluster():
    with SimCluster(3, seed=1) as cluster:
        yield cluster


def replace(db, *options):
    return command_line_on(db)("keyspace", "copy", "carts", "carts2", "--replace", "--yes", "-o", "table", *options)


def fill(db, **settings):
    db.create_keyspace("carts", **settings)
    db.keyspace("carts").put_many(ROWS)
    return db.keyspace("carts")


def consume(space):
    keys = []
    with space.watch(group="mailer", timeout=2) as events, suppress(DeadlineExceeded):
        keys += (event.key for event in events)
    return keys


@pytest.mark.parametrize(("before", "after"), list(permutations(MODES, 2)))
def test_a_keyspace_changes_its_mode_under_a_client_and_a_group(cluster, before, after):
    db = cluster.client()
    carts = fill(cluster.client(), mode=before, hash_tags=True, partitions=2)
    consume(carts)

    done = replace(db, "--mode", after)

    assert done.code == 0 and "has replaced carts" in done.text, done.err
    cluster.sleep(1)  # until the other client has the ring
    carts.put("next", b"milk")
    assert (carts.info().mode, carts.info().hash_tags) == (after, True)
    assert dict(db.keyspace("carts").scan()) == ROWS | {b"next": b"milk"}
    assert consume(carts) == [b"next"]
    with pytest.raises(UnknownKeyspace):
        db.keyspace("carts2").get("next")


def test_leaderless_transactions_work_under_the_new_name_and_after_a_restart(cluster):
    carts = fill(db := cluster.client(), mode="leaderless", transactions=True)
    assert replace(db, "--partitions", "4").code == 0
    cluster.kill(*cluster.nodes)
    for node in cluster.nodes:
        cluster.start(node, wait=False)
    with carts.with_options(timeout=30).transaction() as tx:
        tx.put("next", tx.get("{ann}:0"))
    assert carts.get("next") == b"tea" and carts.info().partitions == 4


@pytest.mark.detects("replacing-waits-for-writers")
@pytest.mark.parametrize("mode", MODES)
def test_nothing_is_replaced_beside_a_writer(cluster, mode, monkeypatch):
    step = Copier.step

    def beside_a_writer(self):
        step(self)
        monkeypatch.setattr(Copier, "step", step)
        carts.put("late", b"milk")

    carts = fill(db := cluster.client(), mode=mode)
    before = carts.info().id
    monkeypatch.setattr(Copier, "step", beside_a_writer)
    done = replace(db)
    assert done.code == 2 and "nothing was replaced" in done.err and "late" in done.err
    assert carts.info().id == before

    assert replace(db).code == 0
    assert carts.get("late") == b"milk"


@pytest.mark.parametrize("mode", MODES)
def test_a_write_during_the_switch_is_reported(cluster, mode, monkeypatch):
    switch = replacing.replace_by_copy

    async def after_a_write(*arguments):
        await writer.keyspace("carts").put("late", b"milk")
        return await switch(*arguments)

    writer = cluster.async_client()
    fill(db := cluster.client(), mode=mode)
    monkeypatch.setattr(replacing, "replace_by_copy", after_a_write)
    done = replace(db)
    assert done.code == 1 and "wrote late just before" in done.err


@pytest.mark.parametrize("mode", MODES)
def test_a_group_handles_its_events_first(cluster, mode):
    carts = fill(db := cluster.client(), mode=mode)
    consume(carts)
    carts.put("waiting", b"milk")
    assert "mailer have unhandled events" in replace(db).err
    assert consume(carts) == [b"waiting"]
    assert replace(db).code == 0


def test_nothing_is_replaced_while_a_leader_has_unsent_writes(cluster):
    fill(db := cluster.client(near="n1"), mode="multileader", replicas=3)
    db.create_keyspace("carts2", replicas=1)
    distant = cluster.client(near="n3").keyspace("carts")
    distant.get("late")
    cluster.partition(["n3"])
    distant.put("late", b"milk")
    assert replace(db, "--timeout", "10s").code != 0

    cluster.heal()
    assert replace(db).code == 0
    assert db.keyspace("carts").get("late") == b"milk"


def test_what_cannot_work_is_refused_before_the_copy(cluster):
    fill(db := cluster.client())
    assert "excludes --follow" in replace(db, "--follow").err
    assert "for modes leaderless and multileader" in replace(db, "--conflicts", "lww").err
    db.create_keyspace("carts2", partitions=1)
    assert "exists, and has mode leader" in replace(db, "--mode", "leaderless").err
    unconfirmed = command_line_on(db)("keyspace", "copy", "carts", "carts2", "--replace")
    assert "partitions 1 in place of 8" in unconfirmed.err and "add --yes" in unconfirmed.err
    assert not list(db.keyspace("carts2").scan())


@pytest.mark.cluster
def test_the_rights_stay_with_the_name():
    with LocalCluster(1) as cluster:
        db = cluster.client(timeout=30)
        fill(db)
        db.create_keyspace("carts2", mode="leaderless")
        password = "a long enough password"
        db.access.add_user("root", password=password, roles=["root"])
        for user, keyspace in ("shop", "carts"), ("tester", "carts2"):
            db.access.add_role(user)
            db.access.add_user(user, password=password, roles=[user])
            db.access.grant(user, ["read", "write"], keyspace)
        db.access.enable()
        root, shop, tester = (
            cluster.client(timeout=30, user=each, password=password) for each in ("root", "shop", "tester")
        )
        shop.keyspace("carts").get("a")
        tester.keyspace("carts2").get("a")

        assert replace(root).code == 0

        assert wait_until(lambda: shop.describe_keyspace("carts").mode == "leaderless", 30)
        shop.keyspace("carts").put("next", b"milk")
        for name in "carts", "carts2":
            with pytest.raises((PermissionDenied, UnknownKeyspace)):
                tester.keyspace(name).get("next")
