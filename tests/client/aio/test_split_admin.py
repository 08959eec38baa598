"""`alter_keyspace(partitions=N)` and `db.splits`, on simulated clusters."""

import asyncio

import pytest

import kvstore
from kvstore.core.errors import ChangeIncomplete, InvalidRequest, SplitCancelled, UnknownKeyspace
from kvstore.testing import SimCluster


@pytest.fixture
def cluster():
    with SimCluster(seed=1) as cluster:
        db = cluster.client()
        db.create_keyspace("carts", mode="leaderless")
        db.keyspace("carts").put("a", b"1")
        yield cluster


def test_refusals_name_their_reason_and_change_nothing(cluster):
    db = cluster.client()
    for name, arguments, reason in [
        ("carts", {"partitions": 3}, "power of two"),
        ("carts", {"partitions": 0}, "power of two"),
        ("carts", {"partitions": "8"}, "partitions"),
        ("carts", {"partitions": 8, "sloppy": False}, "partitions and sloppy in separate calls"),
        ("carts", {"partitions": 1, "hash_tags": True}, "only the setting for hash tags"),
        ("default", {"partitions": 2}, "cannot be merged"),
        ("cards", {"partitions": 8}, "no keyspace"),
    ]:
        with pytest.raises(InvalidRequest, match=reason):
            db.alter_keyspace(name, **arguments)
    assert db.splits.plan("carts", 8).refusals == ()
    cluster.kill("n3")
    cluster.sleep(5)
    assert "n3" in db.splits.plan("carts", 8).refusals[0]
    with pytest.raises(InvalidRequest, match="n3"):
        db.alter_keyspace("carts", partitions=8)
    view = db.splits.show()
    assert (view.running, view.last) == (None, None)


def test_a_split_outlasts_a_timeout_and_its_cancellation_reaches_the_caller(cluster):
    db = cluster.client()
    db.splits.start("carts", 8)
    cluster.kill("n3")
    with pytest.raises(ChangeIncomplete, match=r"continues after the timeout: .*n3"):
        db.alter_keyspace("carts", partitions=8, timeout=6)
    with pytest.raises(ChangeIncomplete), kvstore.timeout(1):
        db.alter_keyspace("carts", partitions=8)
    assert db.splits.show("default").running is None
    assert not db.splits.cancel("default")
    with pytest.raises(UnknownKeyspace):
        db.splits.cancel("")

    async def cancel_during_the_wait(client):
        waiting = asyncio.create_task(client.alter_keyspace("carts", partitions=8))
        await asyncio.sleep(1)
        assert await client.splits.cancel("carts")
        await waiting

    with pytest.raises(SplitCancelled, match="nothing was changed"):
        cluster.run(cancel_during_the_wait(cluster.async_client()))
    assert db.describe_keyspace("carts").partitions == 1
    assert not db.splits.cancel("carts")


def test_the_wait_outlasts_all_nodes_and_the_default_timeouts(cluster):
    async def split_across_an_outage(client):
        waiting = asyncio.create_task(client.alter_keyspace("carts", partitions=4, hash_tags=True))
        await asyncio.sleep(4)
        assert (await client.splits.show()).running
        cluster.kill("n1", "n2")
        await asyncio.sleep(70)
        for node in cluster.nodes:
            cluster.start(node, wait=False)
        return await waiting

    db = cluster.client()
    db.splits.start("carts", 4, hash_tags=True)
    cluster.kill("n3")
    info = cluster.run(split_across_an_outage(cluster.async_client()), patience=200)
    assert (info.partitions, info.hash_tags) == (4, True)
    assert db.keyspace("carts").get("a") == b"1"


def test_a_late_caller_learns_the_result_although_other_splits_have_ended_since(cluster):
    db = cluster.client()
    switched = db.splits.start("carts", 2)
    assert db.alter_keyspace("carts", partitions=2).partitions == 2
    cancelled = db.splits.start("carts", 8)
    cluster.pause("n3")
    assert db.splits.cancel("carts")
    cluster.resume("n3")
    cluster.sleep(3)
    db.alter_keyspace("carts", partitions=4)
    assert list(db.splits.follow(switched)) == [switched]
    with pytest.raises(SplitCancelled):
        list(db.splits.follow(cancelled))


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_an_embedded_database_is_split(tmp_path, mode):
    rows = {f"key:{number}": b"v" for number in range(1_500)}
    with kvstore.open(tmp_path) as db:
        db.create_keyspace("carts", mode=mode)
        carts = db.keyspace("carts")
        carts.put_many(rows)
        assert db.splits.plan("carts", 4).keys == len(rows)
        assert db.alter_keyspace("carts", partitions=4).partitions == 4
        assert carts.get("key:7") == b"v"
    with kvstore.open(tmp_path) as db:
        assert db.keyspace("carts").get_many(list(rows)) == rows
