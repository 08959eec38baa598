"""The keys of a lease live as long as its holder, and never cost another writer its value."""

import asyncio

import pytest

from kvstore import codecs
from kvstore.errors import InvalidRequest, LockHeld, LockLost, PreconditionFailed, ValueTooLarge, WrongMode
from kvstore.testing import SimCluster


@pytest.fixture
def cluster():
    with SimCluster(1) as cluster:
        yield cluster


def test_keys_outlive_the_ttl_and_a_restart_and_end_with_the_block(cluster):
    services = cluster.client().space("services/", codec=codecs.json)
    with services.lease(ttl=10) as lease:
        for name in "abc":
            lease.put(name, {"port": 1})
        lease.put("a", {"port": 2})
        assert lease.delete("c")
        assert not lease.delete("c")
        cluster.kill("n1")
        cluster.sleep(4)
        cluster.start("n1")
        assert not lease.wait_lost(25)
        assert dict(services.scan()) == {b"a": {"port": 2}, b"b": {"port": 1}}
    assert lease.lost
    assert not list(services.scan())
    with pytest.raises(LockLost, match="revoked"):
        lease.put("a", 1)


@pytest.mark.parametrize("is_renewed", [False, True])
def test_a_successor_with_the_same_value_keeps_its_key(cluster, is_renewed):
    db = cluster.client()
    old = db.lease(3)
    old.put("api", b"host")
    with db.lease(3) as new:
        new.put("api", b"host")
        if is_renewed:
            assert old.wait_lost(1.5)
        old.revoke()
        assert not new.wait_lost(5)
        assert db.get("api") == b"host"


def test_the_end_of_the_block_reports_a_loss(cluster):
    db = cluster.client()
    with pytest.raises(LockLost, match="written or deleted"), db.lease(3) as lease:
        lease.put("a", b"1")
        lease.put("b", b"1")
        db.delete("a")
        lease.wait_lost()
    assert not list(db.scan())


def test_a_refused_put_leaves_the_lease_as_it_was(cluster):
    db = cluster.client().space(codec=codecs.text)
    db.put("taken", "theirs")
    with db.lease(1) as lease:
        lease.put("a", "1")
        for key, value in (("taken", "theirs"), ("a", "1")):
            with pytest.raises(PreconditionFailed) as refused:
                lease.put(key, "2", if_absent=True)
            assert refused.value.current.value == value
        with pytest.raises(ValueTooLarge):
            lease.put("a", "x" * (db.info().value_bytes_max + 1))
        cluster.sleep(3)
        assert db.get("a") == "1"
    assert dict(db.scan()) == {b"taken": "theirs"}


def test_concurrent_puts_and_renewals_keep_the_last_value(cluster):
    db = cluster.async_client()

    async def scenario():
        async with db.lease(0.5) as lease:
            await asyncio.gather(*(lease.put(f"{number % 3}", b"%d" % number) for number in range(300)))
            await asyncio.sleep(1)
            return [value async for _, value in db.scan()]

    assert cluster.run(scenario()) == [b"297", b"298", b"299"]


def test_a_lease_needs_a_ttl_and_a_leader(cluster):
    db = cluster.client()
    for ttl in (None, 0, "soon"):
        with pytest.raises(InvalidRequest, match="ttl"):
            db.lease(ttl)
    db.create_keyspace("carts", mode="leaderless")
    with pytest.raises(WrongMode):
        db.keyspace("carts").lease().put("a", b"1")


def test_closing_the_client_deletes_the_keys_of_its_leases(cluster):
    with cluster.client() as db:
        db.lease(60).put("a", b"1")
        db.lease(60, reregister=True).put("b", b"1")
    assert not list(cluster.client().scan())


def test_an_outage_delays_closing_only_briefly(cluster):
    db = cluster.client()
    lease = db.lease(60)
    lease.put("a", b"1")
    cluster.pause("n1")
    began = cluster.now
    db.close()
    assert lease.lost and cluster.now - began < 3


@pytest.mark.parametrize("outage_s", [15, 90])
def test_a_lease_registers_again_after_an_outage_and_a_mirror_never_loses_its_key(cluster, outage_s):
    with cluster.client().lease(10, reregister=True) as lease:
        lease.put("api", b"host")
        with cluster.client().mirror(local_expiry=False) as servers:
            cluster.kill("n1")
            assert not lease.wait_lost(outage_s)
            assert lease.error is not None and servers.is_cut_off

            cluster.start("n1")
            cluster.sleep(20)
            assert lease.error is None and not servers.is_cut_off
            assert cluster.client().get("api") == b"host"
        assert list(servers.changes()) == []
    assert not cluster.client().exists("api")


@pytest.mark.parametrize("is_in_backup", [True, False])
def test_discovery_keeps_a_live_server_through_a_restore(cluster, tmp_path, is_in_backup):
    db = cluster.client()
    with db.lease(10, reregister=True) as lease:
        if is_in_backup:
            lease.put("api", b"host")
        db.backup(tmp_path)
        lease.put("api", b"host")
        db.put("dead", b"host", ttl=8)
        db.put("cached", b"", ttl=3600)

        with cluster.client().mirror(local_expiry=False) as servers:
            db.restore(tmp_path, replace=True)
            cluster.sleep(5)
            assert lease.error is None
            assert set(servers) == {b"api", b"dead"} and servers.is_cut_off

            cluster.sleep(10)
            assert not servers.is_cut_off
        assert [change.key for change in servers.changes()] == [b"cached", b"dead"]


def test_a_lease_that_registers_again_leaves_the_key_of_a_successor_alone(cluster):
    db = cluster.client()
    with db.lease(3, reregister=True) as old:
        old.put("api", b"old")
        old.put("other", b"old")
        with db.lease(3) as new:
            new.put("api", b"new")
            assert not new.wait_lost(5)
            assert isinstance(old.error, LockHeld)
            assert dict(db.scan()) == {b"api": b"new", b"other": b"old"}
        cluster.sleep(1)
        assert db.get("api") == b"old" and old.error is None

        db.delete("api")
        old.put("api", b"changed")
        cluster.sleep(4)
        assert db.get("api") == b"changed"


def test_a_block_that_is_cancelled_at_each_await_deletes_its_keys_before_the_client_closes(cluster):
    async def hold(db, is_held):
        async with db.lease(60) as lease:
            await lease.put("k", b"v")
            is_held.set()
            await lease.wait_lost()

    async def cancel(db):
        is_held = asyncio.Event()
        holder = asyncio.create_task(hold(db, is_held))
        await is_held.wait()
        while holder.cancel():  # noqa: ASYNC110 - as a cancel scope of anyio does
            await asyncio.sleep(0)
        await db.close()

    cluster.run(cancel(cluster.async_client()))
    assert not cluster.client().exists("k")
