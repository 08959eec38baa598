"""Watches and cursors continue across a split, or get FeedCompacted. They never skip a change in silence."""

import asyncio

import pytest

from kvstore.client.values.results import EventKind
from kvstore.core.errors import FeedCompacted, InvalidRequest
from kvstore.node.feeds import causal_feeds
from kvstore.testing import SimCluster
from tests.support.client.split_watches import Reader, Writer, both_modes, drain, keys_of, overflow_the_log, pairs

BEFORE = pairs(b"before", 20)
AFTER = pairs(b"after", 20)


def cursor_of(db, *key):
    with db.watch(*key) as watch:
        return watch.cursor


def events_since(db, cursor, *key, **options):
    with db.watch(*key, since=cursor, progress=1, **options) as watch:
        return drain(watch)


@both_modes
def test_running_watches_get_each_write_once(mode):
    async def scenario(db):
        readers = [Reader(db.watch()), Reader(db.watch(snapshot=True))]
        of_key = Reader(db.watch("after007"))
        await asyncio.sleep(0.5)
        writer = Writer(db)
        await db.alter_keyspace("default", partitions=4)
        await db.put_many(AFTER)
        await writer.stop()
        await asyncio.sleep(2)
        for reader in readers:
            assert await reader.stop() == [*AFTER, *writer.keys]
        assert await of_key.stop() == [b"after007"]

    with SimCluster(3, mode=mode, partitions=1) as cluster:
        cluster.run(scenario(cluster.async_client()))


@pytest.mark.each_value_once
@both_modes
@pytest.mark.parametrize("is_group", [False, True])
def test_a_watch_can_begin_at_any_moment_of_a_split(mode, is_group):
    async def scenario(db, far):
        async with far.watch(group="first"):
            pass
        writer = Writer(db)
        split = asyncio.create_task(db.alter_keyspace("default", partitions=2))
        readers = []
        while not split.done():
            watch = far.watch(group=f"group{len(readers)}" if is_group else None)
            readers.append(Reader(watch, on_begun=lambda: len(writer.keys)))
            await asyncio.sleep(0.04)
        await split
        await writer.stop()
        await asyncio.sleep(3)
        await db.put_many(AFTER)
        await asyncio.sleep(1)
        for reader in readers:
            assert {*AFTER, *writer.keys[reader.at_beginning :]} <= set(await reader.stop()) <= {*AFTER, *writer.keys}

    with SimCluster(2, mode=mode, partitions=1, replicas=1) as cluster:
        (holder,) = cluster.client().partitions()[0].replicas
        (other,) = set(cluster.nodes) - {holder}
        cluster.set_distance(round_trip_ms=100)
        cluster.run(scenario(cluster.async_client(near=holder), cluster.async_client(near=other)))


@both_modes
@pytest.mark.detects("child-inherits-the-feed", "watch-inherits-positions")
def test_a_stored_cursor_continues_after_two_splits(mode):
    with SimCluster(3, mode=mode, partitions=2) as cluster:
        db = cluster.client()
        db.put_many(pairs(b"seen", 20))
        cluster.sleep(1)
        cursor = cursor_of(db)
        of_key = cursor_of(db, "before007")
        db.put_many(BEFORE)
        db.alter_keyspace("default", partitions=4)
        db.put("between", b"v")
        db.alter_keyspace("default", partitions=8)
        db.put_many(AFTER)
        assert keys_of(events_since(cluster.client(), cursor)) == [*AFTER, *BEFORE, b"between"]
        assert keys_of(events_since(db, of_key, "before007")) == [b"before007"]
        with pytest.raises(InvalidRequest, match="of a single key"):
            events_since(db, of_key)


@both_modes
def test_a_cursor_continues_when_the_children_have_moved(mode):
    with SimCluster(2, mode=mode, partitions=1, replicas=1) as cluster:
        db = cluster.client()
        cursor = cursor_of(db)
        db.put_many(BEFORE)
        db.alter_keyspace("default", partitions=2)
        cluster.sleep(20)
        assert len({partition.replicas for partition in db.partitions()}) == 2
        db.put_many(AFTER)
        assert set(keys_of(events_since(db, cursor))) == {*BEFORE, *AFTER}


@both_modes
@pytest.mark.detects("child-refuses-unknown-positions")
def test_a_cursor_whose_changes_are_gone_gets_an_error_or_a_snapshot(mode):
    with SimCluster(1, mode=mode, partitions=1, settings={mode: {"log_bytes_max": 1 << 17}}) as cluster:
        db = cluster.client()
        cursor = cursor_of(db)
        db.put_many(BEFORE)
        db.alter_keyspace("default", partitions=2)
        overflow_the_log(cluster, db)
        with pytest.raises(FeedCompacted, match=r"'default' was split.*watch again with a snapshot"):
            events_since(db, cursor)
        notice, *rows = events_since(db, cursor, snapshot=True)
        assert notice.kind == EventKind.COMPACTED and keys_of(rows) == list(BEFORE)


@both_modes
@pytest.mark.parametrize("crashes_after_s", [0.05, 0.15, 0.3, 0.6, 5])
@pytest.mark.each_value_once
def test_a_cursor_continues_after_a_crash_during_or_after_the_split(mode, crashes_after_s, monkeypatch):
    monkeypatch.setattr(causal_feeds, "PAGE_BATCHES_MAX", 3)
    with SimCluster(1, mode=mode, partitions=1) as cluster:
        db = cluster.client(timeout=30)
        cursor = cursor_of(db)
        db.put_many(BEFORE)
        db.splits.start("default", 4)
        cluster.sleep(crashes_after_s)
        cluster.kill("n1")
        cluster.start("n1")
        db.alter_keyspace("default", partitions=4)
        db.put_many(AFTER)
        assert keys_of(events_since(db, cursor)) == [*AFTER, *BEFORE]


@both_modes
def test_a_watch_of_quiet_keys_is_not_left_behind_by_other_writes(mode):
    async def scenario(db):
        reader = Reader(db.watch(prefix="after", snapshot=True))
        await asyncio.sleep(0.5)
        await db.put_many(BEFORE)
        await db.alter_keyspace("default", partitions=2)
        await db.put_many(AFTER)
        await asyncio.sleep(1)
        assert await reader.stop() == list(AFTER)

    with SimCluster(3, mode=mode, partitions=1) as cluster:
        cluster.run(scenario(cluster.async_client()))


@both_modes
def test_an_unfinished_snapshot_continues(mode, monkeypatch):
    monkeypatch.setattr("kvstore.client.rpc.scan.PAGE_BYTES_MAX", 100)
    with SimCluster(1, mode=mode, partitions=1) as cluster:
        db = cluster.client()
        db.put_many(BEFORE)
        with db.watch(snapshot=True, progress=1) as watch:
            first = next(watch)
            db.alter_keyspace("default", partitions=4)
            db.put_many(AFTER)
            assert keys_of([first, *drain(watch)]) == [*AFTER, *BEFORE]
        assert keys_of([first, *events_since(db, first.cursor, snapshot=True)]) == [*AFTER, *BEFORE]


def test_a_watch_of_a_tag_follows_a_split_that_turns_hash_tags_on():
    tagged = pairs(b"{ada}", 10)
    with SimCluster(1, mode="multileader", partitions=1) as cluster:
        db = cluster.client()
        with db.watch(prefix="{ada}", progress=1) as watch:
            db.put_many(tagged)
            db.alter_keyspace("default", partitions=8, hash_tags=True)
            db.put("{ada}later", b"v")
            assert [event.key for event in drain(watch)] == [*tagged, b"{ada}later"]


@both_modes
def test_a_cursor_continues_at_a_replica_that_has_restarted_since_the_split(mode):
    with SimCluster(3, mode=mode, partitions=1) as cluster:
        db = cluster.client()
        cursor = cursor_of(db)
        db.put_many(BEFORE)
        db.alter_keyspace("default", partitions=2)
        cluster.sleep(1)
        cluster.stop("n2")
        cluster.start("n2")
        db.put_many(AFTER)
        assert set(keys_of(events_since(cluster.client(near="n2"), cursor))) == {*BEFORE, *AFTER}


@both_modes
def test_a_watch_that_is_far_behind_does_not_delay_a_split(mode, monkeypatch):
    monkeypatch.setattr(causal_feeds, "PAGE_BATCHES_MAX", 7)
    monkeypatch.setattr("kvstore.node.feeds.change_search.EXAMINED_MAX", 2)
    loaded = pairs(b"loaded", 100)
    with SimCluster(1, mode=mode, partitions=1) as cluster:
        db = cluster.client()
        cursor = cursor_of(db)
        db.put_many(loaded)
        with db.watch(since=cursor, progress=1) as watch:
            first = next(watch)
            db.alter_keyspace("default", partitions=2, timeout=5)
            assert keys_of([first, *drain(watch)]) == list(loaded)


@both_modes
def test_a_cursor_of_an_empty_keyspace_continues_after_a_split(mode):
    with SimCluster(3, mode=mode, partitions=1) as cluster:
        db = cluster.client()
        cursor = cursor_of(db)
        db.alter_keyspace("default", partitions=2, timeout=5)
        db.put_many(AFTER)
        assert keys_of(events_since(db, cursor)) == list(AFTER)
