"""Watches, consumer groups and backups beside bulk writes, restarts and changing consumers, on a simulated cluster."""

import asyncio
from itertools import takewhile

import pytest

from kvstore import EventKind
from kvstore.clocks.encoding import decode_context, encode_context
from kvstore.clocks.session_token import LOG
from kvstore.core.errors import FeedCompacted, InvalidRequest
from kvstore.core.limits import VALUE_BYTES_MAX
from kvstore.data_model.change_feed import Cursor
from kvstore.node.causal import reader_hold
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import log_range
from kvstore.testing import SimCluster

CAUSAL_MODES = ["leaderless", "multileader"]
MODES = ["leader", *CAUSAL_MODES]
FAST_FLUSHES = {"storage": {"flush_interval_ms": 100}}
SHORT_LOGS = FAST_FLUSHES | {
    "raft": {"log_entries_max": 20},
    "leaderless": {"log_bytes_max": 16 << 10},
    "multileader": {"log_bytes_max": 16 << 10},
}


def events_until_idle(watch):
    events = takewhile(lambda event: event.kind is not EventKind.PROGRESS, watch)
    return [event for event in events if event.kind is not EventKind.LAGGING]


def keys_until_idle(watch):
    return {event.key for event in events_until_idle(watch)}


def keys_since(db, cursor):
    with db.watch(since=cursor, progress=3) as watch:
        return keys_until_idle(watch)


def present_cursor(db):
    with db.watch() as watch:
        return watch.cursor


def restart_all(cluster):
    cluster.kill(*cluster.nodes)
    for node in cluster.nodes:
        cluster.start(node, wait=False)
    cluster.wait_ready()


def disk_of(cluster):
    return cluster._cluster.machines["n1"].disk


def log_rows(cluster, db):
    return dict(disk_of(cluster).engine.scan(*log_range(db.partitions()[0].group)))


@pytest.mark.parametrize("mode", CAUSAL_MODES)
@pytest.mark.detects("readers-hold-the-log")
def test_watches_outlast_a_bulk_write_and_the_largest_value(mode):
    with SimCluster(1, settings=FAST_FLUSHES) as cluster:
        client = cluster.client()
        client.create_keyspace("photos", mode=mode, partitions=1, value_bytes_max=VALUE_BYTES_MAX)
        db = client.keyspace("photos")
        photos = {b"%d" % number: bytes(500_000) for number in range(40)}
        with db.watch(progress=3) as everything, db.watch("config", progress=3) as unrelated:
            db.put_many(photos)
            db.put("film", bytes(VALUE_BYTES_MAX))
            db.put("config", b"")
            cluster.sleep(2)
            assert keys_until_idle(everything) == {*photos, b"film", b"config"}
            assert keys_until_idle(unrelated) == {b"config"}


@pytest.mark.parametrize("mode", CAUSAL_MODES)
def test_a_held_log_shrinks_without_further_writes(mode, monkeypatch):
    monkeypatch.setattr(reader_hold, "PERIOD_MS", 3_000)
    with SimCluster(1, mode=mode, partitions=1, settings=SHORT_LOGS) as cluster:
        db = cluster.client()
        present_cursor(db)
        for number in range(10):
            db.put(f"k{number}", bytes(10_000))
        cluster.sleep(1)
        assert len(log_rows(cluster, db)) >= 10
        cluster.sleep(12)
        assert len(log_rows(cluster, db)) <= 3


def test_all_leaders_keep_the_whole_limit_of_a_watched_partition_after_a_restart():
    with SimCluster(2, mode="multileader", partitions=1, settings=SHORT_LOGS) as cluster:
        db = cluster.client(near="n1")
        cursor = present_cursor(db)
        cluster.sleep(1)
        restart_all(cluster)
        for number in range(10):
            db.put(f"k{number}", bytes(1_000))
        cluster.sleep(2)
        db.put("last", b"")
        cluster.sleep(2)
        cluster.kill("n1")
        assert len(keys_since(cluster.client(near="n2"), cursor)) == 11


def test_a_keyspace_without_readers_keeps_no_log():
    with SimCluster(1, mode="leaderless", partitions=1, settings=FAST_FLUSHES) as cluster:
        db = cluster.client()
        db.put("key", b"")
        cluster.sleep(1)
        assert not log_rows(cluster, db)


def test_a_backup_outlasts_bulk_writes(tmp_path):
    async def back_up(db):
        await db.put_many({f"old{number}": bytes(500_000) for number in range(6)})
        backup = asyncio.create_task(db.backup(tmp_path, rate=2 << 20))
        while not backup.done():
            await db.put_many({f"new{number}": bytes(500_000) for number in range(5)})
            await asyncio.sleep(2)
        await backup

    with SimCluster(1, mode="leaderless", conflicts="lww", partitions=1, settings=FAST_FLUSHES) as cluster:
        cluster.run(back_up(cluster.async_client()))
    assert len(list(tmp_path.glob("*/manifest.json"))) == 1


def test_watches_and_cursors_outlast_a_rolling_restart_and_a_power_cut():
    with SimCluster(3, mode="leaderless", partitions=2, settings=FAST_FLUSHES) as cluster:
        db = cluster.client()
        with db.watch(progress=3) as watch:
            cursor = watch.cursor
            restart_all(cluster)
            for node in cluster.nodes:
                cluster.stop(node)
                db.put(node, b"")
                cluster.start(node)
                assert keys_until_idle(watch) == {node.encode()}
            db.put("last", b"")
            restart_all(cluster)
            assert keys_until_idle(watch) == {b"last"}
        assert keys_since(db, cursor) == {b"n1", b"n2", b"n3", b"last"}


@pytest.mark.parametrize("change", ["move", "split"])
def test_cursors_from_before_restarts_outlast_a_change(change):
    with SimCluster(2, mode="leaderless", partitions=1, replicas=1) as cluster:
        db = cluster.client()
        first = present_cursor(db)
        db.put("a", b"")
        restart_all(cluster)
        with db.watch() as watch:
            db.put_many({"b": b"", "c": b""})
            within_entry = next(watch).cursor
        restart_all(cluster)
        (partition,) = db.partitions()
        if change == "move":
            db.cluster.move(partition.group, list(set(cluster.nodes) - set(partition.replicas)))
        else:
            db.alter_keyspace("default", partitions=2)
        cluster.sleep(10)
        assert (partition.group, partition.replicas) not in [(each.group, each.replicas) for each in db.partitions()]
        db.put("d", b"")
        assert keys_since(db, first) == {b"a", b"b", b"c", b"d"}
        assert keys_since(db, within_entry) - {b"b"} == {b"c", b"d"}


def test_a_cursor_that_is_ahead_of_an_older_disk_is_refused():
    with SimCluster(1, mode="leaderless", partitions=1) as cluster:
        db = cluster.client()
        machine = cluster._cluster.machines["n1"]
        older = present_cursor(db)
        machine.copy_disk()
        db.put("lost", b"")
        ahead = present_cursor(db)
        cluster.kill("n1")
        machine.restore_disk()
        cluster.start("n1")
        db.put("a", b"")
        db.put("b", b"")
        assert keys_since(db, older) == {b"a", b"b"}
        with pytest.raises(FeedCompacted):
            keys_since(db, ahead)


@pytest.mark.parametrize("mode", MODES)
def test_absurd_positions_are_refused(mode):
    with SimCluster(1, mode=mode, partitions=1) as cluster:
        db = cluster.client()
        cursor = Cursor.parse(present_cursor(db))
        ((source, position),) = cursor.positions.items()
        for index in (2**64 - 1, -1):
            absurd = cursor.with_position(source, encode_context(decode_context(position) | {LOG: index}))
            with pytest.raises(InvalidRequest):
                keys_since(db, str(absurd))


@pytest.mark.parametrize("mode", MODES)
def test_a_group_continues_at_the_oldest_kept_event_after_a_gap(mode, monkeypatch):
    monkeypatch.setattr(reader_hold, "PERIOD_MS", 500)
    with SimCluster(3, mode=mode, partitions=1, feed_bytes_max=16_384, settings=SHORT_LOGS) as cluster:
        db = cluster.client()
        with db.watch(group="workers"):
            keys = [b"%03d" % number for number in range(150)]
        for key in keys:
            db.put(key, bytes(1_000))
            cluster.sleep(0.02)
        cluster.sleep(8)
        with db.watch(group="workers", progress=3, skip_gaps=True) as watch:
            gap, *events = events_until_idle(watch)
        assert gap.kind is EventKind.COMPACTED
        assert len(events) >= 5
        assert sorted(event.key for event in events) == keys[-len(events) :]


def test_a_group_continues_after_a_damaged_entry():
    with SimCluster(1, mode="leaderless", partitions=1, settings=FAST_FLUSHES) as cluster:
        db = cluster.client()
        with db.watch(group="workers"):
            for key in ("before", "damaged", "after"):
                db.put(key, b"")
        cluster.sleep(2)
        damage = DiskBatch()
        damage.put(next(key for key, row in log_rows(cluster, db).items() if b"damaged" in row), b"other bytes")
        disk_of(cluster).engine.commit(damage)
        restart_all(cluster)
        with db.watch(group="workers", progress=3, skip_gaps=True) as watch:
            assert [event.key or event.kind for event in events_until_idle(watch)] == [b"before", "compacted", b"after"]


@pytest.mark.detects("discarded-events-return")
def test_a_consumer_gets_the_events_again_that_it_had_discarded_with_a_partition():
    jobs = {b"%d" % number: b"" for number in range(20)}
    with SimCluster(1, mode="leaderless", partitions=2) as cluster:
        db = cluster.client()
        with db.watch(group="workers", progress=5) as watch:
            db.put_many(jobs)
            first = next(watch)
            cluster.kill("n1")
            cluster.sleep(12)
            cluster.start("n1")
            cluster.sleep(5)
            assert {first.key, *keys_until_idle(watch)} == set(jobs)


@pytest.mark.detects("group-begins-everywhere")
def test_a_new_group_misses_nothing_in_the_partitions_of_a_consumer_that_fails_while_it_joins():
    jobs = {b"%d" % number: b"" for number in range(20)}
    with SimCluster(1, partitions=4) as cluster:
        db = cluster.client()
        db.create_keyspace("watch-groups", partitions=1)
        db.keyspace("watch-groups").put(f"{db.info().id}/workers/member/failed", b"", ttl=2)
        with db.watch(group="workers", progress=8) as watch:
            db.put_many(jobs)
            assert keys_until_idle(watch) == set(jobs)
