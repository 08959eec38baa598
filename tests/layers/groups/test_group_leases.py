"""A consumer group continues across a split from its stored positions, and keeps to its hash tag."""

import asyncio

import pytest

from kvstore.client.foundation.foundation import keyspace_foundation
from kvstore.client.values.results import EventKind
from kvstore.core.errors import FeedCompacted, InvalidRequest
from kvstore.data_model.watch_groups import WATCH_GROUPS
from kvstore.layers.groups.group_state import consumer_groups
from kvstore.testing import SimCluster
from tests.support.client.split_watches import Reader, Writer, both_modes, drain, keys_of, overflow_the_log, pairs

BEFORE = pairs(b"before", 20)
AFTER = pairs(b"after", 20)


def consume(db, group="mailer", **watched):
    with db.watch(group=group, progress=1, **watched) as events:
        return drain(events)


@both_modes
def test_running_consumers_share_the_new_partitions(mode):
    async def scenario(db):
        readers = [Reader(cluster.async_client().watch(group="mailer")) for _ in range(2)]
        await asyncio.sleep(8)
        writer = Writer(db)
        await db.alter_keyspace("default", partitions=4)
        await writer.stop()
        await asyncio.sleep(8)
        await db.put_many(AFTER)
        await asyncio.sleep(1)
        first, second = [set(await reader.stop()) for reader in readers]
        assert first | second == {*AFTER, *writer.keys}
        assert first & AFTER.keys() and second & AFTER.keys() and not first & second & AFTER.keys()

    with SimCluster(3, mode=mode, partitions=1) as cluster:
        cluster.run(scenario(cluster.async_client()))


@both_modes
@pytest.mark.detects("group-inherits-positions")
def test_a_stopped_group_gets_the_events_from_both_sides_of_splits(mode):
    with SimCluster(1, mode=mode, partitions=2) as cluster:
        db = cluster.client()
        assert consume(db) == consume(db, "late") == []
        db.put_many(BEFORE)
        db.alter_keyspace("default", partitions=4)
        assert keys_of(consume(db)) == list(BEFORE)
        db.put_many(AFTER)
        db.alter_keyspace("default", partitions=8)
        assert keys_of(consume(db)) == list(AFTER)
        assert keys_of(consume(db, "late")) == [*AFTER, *BEFORE]
        assert consume(db) == consume(db, "new") == []


@both_modes
def test_a_group_that_is_too_far_behind_is_told(mode):
    with SimCluster(
        1, mode=mode, partitions=1, feed_bytes_max=1 << 17, settings={mode: {"log_bytes_max": 1 << 17}}
    ) as cluster:
        db = cluster.client()
        consume(db)
        overflow_the_log(cluster, db)
        db.put_many(BEFORE)
        db.alter_keyspace("default", partitions=2)
        with pytest.raises(FeedCompacted):
            consume(db)
        events = consume(db, skip_gaps=True)
        assert [event.kind for event in events].count(EventKind.COMPACTED) == 2
        assert {event.key for event in events} >= set(BEFORE)
        db.put_many(AFTER)
        assert keys_of(consume(db)) == list(AFTER)


def test_children_wait_for_the_consumer_that_still_handles_their_parent():
    with SimCluster(1, mode="multileader", partitions=1) as cluster:
        db = cluster.client()
        with db.watch(group="mailer") as busy:
            db.put_many(BEFORE)
            handled = next(busy)
            db.alter_keyspace("default", partitions=2)
            assert consume(cluster.client()) == []
            busy.confirm()
        assert keys_of([handled, *consume(db)]) == list(BEFORE)


def test_the_groups_of_a_keyspace_are_listed_also_from_before_a_split():
    with SimCluster(1, mode="leaderless", partitions=1) as cluster:
        db = cluster.client()
        runtime = db._inner._runtime

        def listed():
            return cluster.run(consumer_groups(keyspace_foundation(runtime, "default"), runtime.clock() + 5))

        db.create_keyspace("other")
        assert listed() == []
        consume(db.keyspace("other"), "foreign")
        consume(db)
        db.alter_keyspace("default", partitions=2)
        consume(db, "billing")
        assert listed() == ["billing", "mailer"]


@pytest.mark.detects("groups-keep-their-tag")
@pytest.mark.parametrize("partitions_later", [2, 8])
def test_the_group_of_a_tag_refuses_prefixes_whose_events_it_would_skip(partitions_later):
    with SimCluster(1, mode="multileader", partitions=2, hash_tags=True) as cluster:
        db = cluster.client()
        consume(db, prefix="{ann}:cart")
        db.put_many({"{ann}:order": b"", **BEFORE})
        rows = db.keyspace(WATCH_GROUPS)  # as an earlier release has stored the group
        key = next(key for key in rows.scan(keys_only=True) if key.endswith(b"/subscription"))
        rows.delete(key)
        rows.put(key.replace(b"subscription", b"tag"), b"ann")
        db.alter_keyspace("default", partitions=partitions_later)
        for watched in ({}, {"prefix": "{an"}, {"prefix": "{bob}"}, {"key": "bob"}):
            with pytest.raises(InvalidRequest, match=r"hash tag b'ann'.*another group name"):
                consume(db, **watched)
        assert keys_of(consume(db, prefix="{ann}")) == [b"{ann}:order"]


def test_the_consumer_of_a_tag_takes_no_partitions_from_a_wider_group():
    with SimCluster(1, hash_tags=True) as cluster:
        db = cluster.client()
        with db.watch(group="mailer", progress=1) as events:
            with pytest.raises(InvalidRequest, match="watches all keys"):
                consume(db, prefix="{ann}")
            db.put_many(BEFORE)
            assert keys_of(drain(events)) == list(BEFORE)
