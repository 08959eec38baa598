"""A mirror equals its keyspace in every mode, and reports what has really changed."""

import pytest

from kvstore import codecs
from kvstore.client.basics.deadlines import clocks
from kvstore.client.rpc.connection import NodeConnection
from kvstore.core.errors import (
    CodecError,
    ConflictError,
    DeadlineExceeded,
    InvalidRequest,
    Unavailable,
    UnknownKeyspace,
)
from kvstore.layers.mirrors.mirror import AsyncMirror
from kvstore.testing import SimCluster


@pytest.fixture(params=["leader", "multileader", "leaderless"])
def cluster(request):
    with SimCluster(mode=request.param, partitions=2) as cluster:
        yield cluster


def unread(mirror, wait_s=1):
    found = []
    with pytest.raises(DeadlineExceeded):
        found.extend((each.kind, each.key, each.previous, each.value) for each in mirror.changes(timeout=wait_s))
    return found


def test_it_begins_complete_and_reports_only_real_changes(cluster):
    db = cluster.client().space("app/", codec=codecs.json)
    db.put_many({"a": 1, "b": None})
    with db.mirror() as mirror, db.mirror("none") as empty:
        assert mirror.is_complete and mirror == {b"a": 1, b"b": None} and mirror["a"] == 1
        assert empty.is_complete and not empty
        db["a"] = 1
        db["a"] = 2
        del db["a"]
        assert unread(mirror) == [("put", b"a", 1, 2), ("delete", b"a", 2, None)]
    assert list(mirror.changes()) == [] and mirror.is_cut_off


def test_a_closed_mirror_refuses_reads_until_it_is_entered_again(cluster):
    db = cluster.client()
    db.put("session", b"ada", ttl=10)
    with db.mirror() as mirror:
        assert mirror["session"] == b"ada"
    for read in (lambda: mirror.get("session"), lambda: "session" in mirror, mirror.copy, mirror.__len__):
        with pytest.raises(InvalidRequest, match=r"closed.*copy\(\)"):
            read()

    cluster.sleep(20)
    with mirror:
        assert mirror.copy() == {}


def test_it_soon_recovers_from_a_lost_response(cluster, monkeypatch):
    on_reply = NodeConnection.on_reply

    def lose_the_change(connection, reply):
        if b"new value" not in reply.SerializeToString():
            on_reply(connection, reply)

    db = cluster.client()
    with db.mirror() as mirror:
        assert unread(mirror) == []
        with monkeypatch.context() as patch:
            patch.setattr(NodeConnection, "on_reply", lose_the_change)
            db.put("a", b"new value")
            assert unread(mirror) == []
        assert next(mirror.changes(timeout=25)).value == b"new value"


def test_a_key_stays_until_it_expires_even_if_the_local_clock_is_ahead(cluster):
    db = cluster.async_client()

    async def scenario():
        true = clocks.get()
        clocks.set(true._replace(wall=lambda: true.wall() + 60))
        await db.put("a", b"1", ttl=3)
        began = cluster.now
        async with db.mirror() as mirror:
            change = await anext(mirror.changes())
            assert (change.kind, change.previous, len(mirror)) == ("expire", b"1", 0)
            assert 2.9 < cluster.now - began < 3.5

    cluster.run(scenario())


@pytest.mark.each_value_once
@pytest.mark.parametrize("outage_s", [15, 90])
def test_it_keeps_or_drops_expired_keys_in_an_outage_as_chosen(cluster, outage_s):
    db = cluster.client()
    db.put_many({"stays": b"1", "goes": b"1"})
    db.put("expires", b"1", ttl=5)
    with db.mirror(local_expiry=False) as mirror, db.mirror("exp", local_expiry=True) as strict:
        cluster.kill(*cluster.nodes)
        assert next(strict.changes()).kind == "expire" and strict.is_cut_off
        cluster.sleep(outage_s)
        assert mirror.is_cut_off and set(mirror) == {b"stays", b"goes", b"expires"}
        for node in cluster.nodes:
            cluster.start(node, wait=False)
        cluster.wait_ready()
        cluster.client().delete("goes")
        assert sorted(change[:2] for change in unread(mirror, 8)) == [("delete", b"goes"), ("expire", b"expires")]
        assert not mirror.is_cut_off and mirror.error is None


@pytest.mark.detects("mirrors-refuse-overdue-keys")
def test_it_does_not_guess_in_an_outage_whether_a_key_has_expired(cluster):
    db = cluster.client()
    db.put("stays", b"1")
    db.put("later", b"1", ttl=3600)
    db.put("session", b"1", ttl=5)
    with db.mirror() as mirror:
        cluster.kill(*cluster.nodes)
        cluster.sleep(9)
        assert (mirror["stays"], mirror["later"], "other" in mirror) == (b"1", b"1", False)
        for read in (lambda: mirror.get("session"), lambda: "session" in mirror, mirror.copy, mirror.__len__):
            with pytest.raises(Unavailable, match="local_expiry=False"):
                read()
        with pytest.raises(Unavailable):
            next(iter(mirror))

        for node in cluster.nodes:
            cluster.start(node, wait=False)
        assert next(mirror.changes(timeout=30)).kind == "expire"
        cluster.sleep(2)
        assert set(mirror) == {b"stays", b"later"}


def test_it_is_cut_off_beside_a_node_in_the_minority(cluster):
    with cluster.client(near="n1").mirror() as mirror:
        cluster.partition(["n1"])
        cluster.sleep(70)  # simulated connections have no keepalive, so the polls must time out
        cluster.client(near="n2").put("a", b"1")
        assert mirror.is_cut_off
        cluster.heal()
        assert next(mirror.changes(timeout=60)).key == b"a"
        cluster.sleep(10)
        assert not mirror.is_cut_off


def test_it_follows_a_keyspace_that_is_created_again():
    with SimCluster(1) as cluster:
        db = cluster.client()
        space = db.keyspace("config")
        with pytest.raises(UnknownKeyspace):
            space.mirror()
        db.create_keyspace("config")
        space.put_many({"a": b"1", "b": b"1"})
        mirror = space.mirror()
        db.drop_keyspace("config")
        cluster.sleep(3)
        assert isinstance(mirror.error, UnknownKeyspace) and len(mirror) == 2
        db.create_keyspace("config")
        space.put("b", b"2")
        cluster.sleep(3)
        assert mirror == {b"b": b"2"} and mirror.is_complete
        db.close()
        assert mirror.is_cut_off


def test_siblings_are_resolved_and_expire_one_by_one():
    with SimCluster(1, mode="leaderless") as cluster:
        db = cluster.client().space(codec=codecs.json)
        db.put("a", 1)
        db.put("a", 2, ttl=2)
        with db.mirror() as plain, db.space(resolver=lambda key, values: sum(values)).mirror() as summed:
            assert (db.space(resolver="lww").mirror()["a"], summed["a"]) == (2, 3)
            with pytest.raises(ConflictError) as raised:
                plain.get("a")
            assert [sibling.value for sibling in raised.value.record.siblings] == [1, 2]

            cluster.sleep(3)
            assert (plain["a"], summed["a"]) == (1, 1)


@pytest.mark.parametrize("mode", ["multileader", "leaderless"])
def test_new_siblings_raise_until_a_write_replaces_them(mode):
    with SimCluster(1, mode=mode) as cluster:
        db = cluster.client()
        db.put_many({"a": b"1", "same": b"1"})
        with db.mirror() as mirror:
            db.put("same", b"1")
            db.put("a", b"2")
            with pytest.raises(ConflictError, match="b'a' has 2 siblings"):
                next(mirror.changes(timeout=5))
            assert mirror["same"] == b"1"

            db.put("a", b"3", replace=True)
            change = next(mirror.changes(timeout=5))
            assert (change.kind, change.value, change.previous) == ("put", b"3", b"1")
            assert mirror == {b"a": b"3", b"same": b"1"}


def test_a_value_that_cannot_be_decoded_is_no_missing_key():
    with SimCluster(1) as cluster:
        db = cluster.client()
        db.put_many({"a": b"1", "b": b"2"})
        with db.space(codec=codecs.json).mirror() as mirror:
            db.put("b", b"{")
            changes = mirror.changes(timeout=5)
            for read in (lambda: next(changes), lambda: mirror.get("b"), mirror.copy, mirror.items, mirror.values):
                with pytest.raises(CodecError, match="key b'b' cannot be read"):
                    read()
            assert "b" in mirror and sorted(mirror) == [b"a", b"b"] and len(mirror) == 2 and mirror["a"] == 1

            db.put("b", b"{")
            db.delete("b")
            change = next(mirror.changes(timeout=5))
            assert (change.kind, change.previous) == ("delete", 2) and mirror == {b"a": 1}


@pytest.mark.parametrize(("raised", "expected"), [(ZeroDivisionError, ZeroDivisionError), (KeyError, CodecError)])
def test_the_error_of_a_resolver_is_no_missing_key(raised, expected):
    def resolver(values):
        raise raised

    with SimCluster(1, mode="leaderless") as cluster:
        db = cluster.client()
        db.put("a", b"1")
        db.put("a", b"2")
        with db.space(resolver=resolver).mirror() as mirror, pytest.raises(expected):
            mirror.get("a")


def test_an_asyncio_mirror_needs_its_block():
    with SimCluster(1) as cluster, pytest.raises(InvalidRequest, match="async with"):
        cluster.async_client().mirror().get("a")


def test_with_last_writer_wins_it_hides_the_siblings_that_get_hides():
    with SimCluster(mode="leaderless") as cluster:
        db = cluster.client()
        db.put("plan", b"paid")
        db.put("plan", b"trial", ttl=1)
        latest = db.with_options(resolver="lww")
        with latest.mirror() as mirror:
            assert mirror["plan"] == b"trial"
            cluster.sleep(2)
            db.expire("plan", 60)
            cluster.sleep(1)
            assert mirror.get("plan") is latest.get("plan") is None


@pytest.mark.parametrize("outage_s", [9, 9.5])
def test_leases_that_end_just_before_an_outage_does_can_register_again(outage_s):
    with SimCluster(seed=1) as cluster:
        cluster.client().lease(ttl=10, reregister=True).put("server", b"address")
        with cluster.client().mirror("server", local_expiry=False) as mirror:
            cluster.sleep(1)
            cluster.partition([1], [2], [3])
            cluster.sleep(outage_s)
            cluster.heal()
            assert unread(mirror, 8) == []


def test_an_orderly_change_of_leader_is_no_cut():
    with SimCluster(partitions=1) as cluster:
        db = cluster.client()
        with db.mirror() as mirror:
            cluster.sleep(1)
            cluster.stop(db.write("key", b"value").receipt.node)
            for _ in range(30):
                cluster.sleep(0.1)
                assert not mirror.is_cut_off


@pytest.mark.parametrize("mode", ["leader", "multileader"])
def test_a_rolling_restart_is_no_cut(mode):
    with SimCluster(mode=mode, partitions=1, seed=3) as cluster, cluster.client().mirror() as mirror:
        for node in (1, 2, 3, 1, 2):
            cluster.stop(node)
            cluster.start(node)
            for _ in range(15):
                cluster.sleep(0.1)
                assert not mirror.is_cut_off


def sides_of(cluster):
    """Cut n3 off, and return a client on each side."""
    sides = [cluster.client(near=node).with_options(read="one", write="one") for node in ("n1", "n3")]
    cluster.sleep(1)
    cluster.partition(["n3"])
    return sides


@pytest.mark.parametrize("mode", ["multileader", "leaderless"])
@pytest.mark.parametrize("last_ttl", [None, 600])
def test_a_merged_value_loses_the_sibling_that_expires_first(mode, last_ttl):
    with SimCluster(seed=1, mode=mode, conflicts="merge:lines@1", partitions=1) as cluster:
        db = cluster.client()
        with db.mirror() as early:
            one, other = sides_of(cluster)
            one.put("list", b"jam\n", ttl=last_ttl)
            last_expiry = one.read("list").expires
            other.put("list", b"tea\n", ttl=12)
            cluster.heal()
            cluster.sleep(10)

            with db.mirror() as late:
                assert early["list"] == late["list"] == b"jam\ntea\n"
                assert db.read("list").expires == last_expiry
                cluster.sleep(3)
                assert early["list"] == late["list"] == db.get("list") == b"jam\n"


@pytest.mark.parametrize("mode", ["multileader", "leaderless"])
def test_a_stale_read_does_not_remove_a_counter_of_which_a_part_has_expired(mode, monkeypatch):
    with SimCluster(seed=1, mode=mode, conflicts="crdt", partitions=1) as cluster:
        one, other = sides_of(cluster)
        stale = one.read("hits")
        other.increment("hits", 4)
        one.increment("hits", 16, ttl=12)
        cluster.heal()
        cluster.sleep(10)

        async def read_at_lagging_replica(mirror, due):
            return {b"hits": stale}

        with one.mirror() as mirror:
            assert mirror["hits"] == b"20"
            with monkeypatch.context() as patch:
                patch.setattr(AsyncMirror, "_read_due", read_at_lagging_replica)
                cluster.sleep(3)
            assert unread(mirror) == [("put", b"hits", b"20", b"4")]
