"""The keys of a lease live as long as its holder, and never cost another writer its value."""

import asyncio

import pytest

from kvstore import codecs
from kvstore.errors import InvalidRequest, LockLost, PreconditionFailed, ValueTooLarge, WrongMode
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
