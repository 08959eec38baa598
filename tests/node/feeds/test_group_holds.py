"""A keyspace keeps its feed until its slowest consumer group has read it, without any setting."""

from random import Random

import msgspec
import pytest

from kvstore.core.ranges import range_after
from kvstore.data_model.watch_groups import WATCH_GROUPS
from kvstore.errors import FeedCompacted, InvalidRequest
from kvstore.node.causal import reader_hold
from kvstore.node.feeds import group_holds
from kvstore.node.feeds.group_holds import GroupHolds, HoldFeeds
from kvstore.node.metadata import request_planning
from kvstore.node.status import held_feeds
from kvstore.node.upkeep import archive_trimmer
from kvstore.storage.keys import EXPIRY
from kvstore.testing import SimCluster
from tests.support.client.split_watches import drain

SHORT_LOGS = {
    "raft": {"log_entries_max": 20, "log_bytes_max": 1 << 20},
    "leaderless": {"log_bytes_max": 1 << 16},
    "multileader": {"log_bytes_max": 1 << 16},
}
SETTLE_S = 40
"""Enough for a hold to advance, and for the replicas to trim."""
every_mode = pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])


@pytest.fixture(autouse=True)
def quick_passes(monkeypatch):
    monkeypatch.setattr(group_holds, "PASS_INTERVAL_MS", 4_000)
    monkeypatch.setattr(group_holds, "MARGIN_MS", 2_000)
    monkeypatch.setattr(group_holds, "PAGE_ROWS", 3)
    monkeypatch.setattr(archive_trimmer, "PASS_INTERVAL_MS", 4_000)
    monkeypatch.setattr(reader_hold, "PERIOD_MS", 4_000)
    monkeypatch.setattr(held_feeds, "BEHIND_MS_MIN", 20_000)


def cluster_of(mode, nodes=1, **options):
    return SimCluster(nodes, mode=mode, partitions=1, settings=SHORT_LOGS, **options)


def write(cluster, db, prefix=b"mail:", count=90):
    """Write more than a short log keeps, even for a running reader."""
    keys = [b"%s%03d" % (prefix, number) for number in range(count)]
    for key in keys:
        db.put(key, Random(key).randbytes(40_000))
        cluster.sleep(0.05)
    return set(keys)


def consume(db, group="mailer", **options):
    with db.watch(group=group, progress=1, **options) as events:
        return {event.key for event in drain(events) if event.kind != "lagging"}


def cursor_of(db):
    with db.watch() as events:
        return events.cursor


def is_valid(db, cursor):
    try:
        with db.watch(since=cursor, timeout=5) as events:
            return bool(next(events))
    except FeedCompacted:
        return False


def keep_up(cluster, db, **watched):
    """Run a group for some time. A write then lets the replicas cut their logs."""
    for _ in range(SETTLE_S // 10):
        consume(db, **watched)
        cluster.sleep(10)
    write(cluster, db, b"later:", 10)
    cluster.sleep(20)  # the holds of running readers end


@every_mode
@pytest.mark.detects("groups-hold-the-feed")
def test_the_slowest_group_gets_every_event_after_a_pause_and_a_restart(mode):
    with cluster_of(mode, 3) as cluster:
        db = cluster.client(timeout=30)
        consume(db, "slow")
        consume(db)
        written = write(cluster, db)
        cluster.kill("n1")
        cluster.start("n1")
        keep_up(cluster, db)
        assert consume(db, "slow") >= written


@pytest.mark.detects("new-groups-hold-at-once")
def test_a_new_group_needs_no_pass(monkeypatch):
    monkeypatch.setattr(group_holds, "PASS_INTERVAL_MS", 3_600_000)
    with cluster_of("leaderless") as cluster:
        db = cluster.client()
        cluster.sleep(1)
        consume(db)
        epoch = db.status().nodes[0]["epoch"]
        consume(db, "second")
        assert db.status().nodes[0]["epoch"] == epoch, "groups that begin together share a change of the metadata"
        written = write(cluster, db)
        cluster.sleep(20)
        assert consume(db) == written


@every_mode
def test_the_feed_shrinks_when_the_group_has_read_it(mode):
    with cluster_of(mode) as cluster:
        db = cluster.client()
        consume(db)
        cursor = cursor_of(db)
        write(cluster, db)
        cluster.sleep(SETTLE_S)
        assert is_valid(db, cursor)
        keep_up(cluster, db)
        assert not is_valid(db, cursor)


@pytest.mark.detects("holds-follow-handled-events")
def test_events_that_a_running_consumer_has_not_handled_are_kept():
    with cluster_of("leader") as cluster:
        db = cluster.client()
        with pytest.raises(RuntimeError), db.watch(group="mailer") as events:
            cluster.sleep(10)
            db.put("first", b"")
            next(events)
            written = write(cluster, db)
            cluster.sleep(20)
            raise RuntimeError("the handler has failed")
        (key,) = (key for key in db.keyspace(WATCH_GROUPS).scan(keys_only=True) if b"/partition/" in key)
        read_until_ms = msgspec.msgpack.decode(db.keyspace(WATCH_GROUPS).get(key))[5]
        assert read_until_ms < db.read("first").version.wall
        assert consume(db) == {b"first", *written}


def with_short_history(nodes=1, **options):
    settings = SHORT_LOGS | {"storage": {"flush_interval_ms": 100}}  # only flushed rows are removed
    return SimCluster(nodes, partitions=1, history_seconds=2, settings=settings, **options)


def expired_keys(db):
    with db.watch(group="sessions", expirations=True, progress=1) as events:
        return sorted(event.key for event in drain(events) if event.kind == "expire")


def pass_history(cluster, db):
    for _ in range(SETTLE_S // 5):
        cluster.sleep(5)
        db.put("clock", b"")


def has_expiring_rows(cluster):
    engines = [machine.disk.engine for machine in cluster._cluster.machines.values()]
    return any(list(engine.scan(EXPIRY, range_after(EXPIRY))) for engine in engines)


@pytest.mark.detects("groups-hold-expirations")
@pytest.mark.parametrize("event", ["restart", "new disks", "split"])
def test_a_group_gets_the_expirations_of_a_pause_that_outlasts_the_history(event):
    with with_short_history(3) as cluster:
        db = cluster.client(timeout=30)
        expired_keys(db)
        db.put_many({"gone": b"", "deleted": b"", "rewritten": b""}, ttl=1)
        cluster.sleep(2)
        db.delete("deleted")
        db.put("rewritten", b"")
        pass_history(cluster, db)

        if event == "split":
            db.alter_keyspace("default", partitions=2)
        for node in () if event == "split" else cluster.nodes:
            cluster.kill(node)
            if event == "new disks":
                cluster.wipe(node)
            cluster.start(node)
            cluster.sleep(10)
        pass_history(cluster, db)
        assert expired_keys(db) == [b"deleted", b"gone", b"rewritten"]

        assert expired_keys(db) == []
        pass_history(cluster, db)
        assert not has_expiring_rows(cluster)


def test_a_group_without_expirations_holds_no_expired_values():
    with with_short_history() as cluster:
        db = cluster.client()
        consume(db)
        db.put("gone", b"", ttl=1)
        pass_history(cluster, db)
        assert not has_expiring_rows(cluster)


def test_the_size_limit_of_the_feed_also_bounds_the_held_expirations():
    with with_short_history(feed_bytes_max=1 << 18) as cluster:
        db = cluster.client()
        expired_keys(db)
        db.put("gone", b"", ttl=1)
        pass_history(cluster, db)
        assert has_expiring_rows(cluster)
        write(cluster, db)
        pass_history(cluster, db)
        assert not has_expiring_rows(cluster)


def test_a_group_that_keeps_up_does_not_shorten_the_feed_for_other_watches():
    with cluster_of("leader") as cluster:
        db = cluster.client()
        consume(db)
        cursor = cursor_of(db)
        db.put("mail:1", b"")
        for _ in range(SETTLE_S // 2):  # the writes of the group cut the log that all keyspaces share
            consume(db)
            cluster.sleep(2)
        assert is_valid(db, cursor)


def test_the_group_of_one_key_releases_the_feed_after_a_split():
    with cluster_of("multileader") as cluster:
        db = cluster.client()
        consume(db, key="mail:000")
        cursor = cursor_of(db)
        db.alter_keyspace("default", partitions=2)
        write(cluster, db)
        keep_up(cluster, db, key="mail:000")
        with pytest.raises(FeedCompacted), db.watch(since=cursor, progress=1) as events:
            drain(events)


def test_a_position_without_a_time_holds_the_whole_feed():
    with cluster_of("leader") as cluster:
        db = cluster.client()
        consume(db)
        rows = db.keyspace(WATCH_GROUPS)
        for key, row in dict(rows.scan()).items():
            if b"/partition/" in key:  # as release 0.9 writes it
                rows.put(key, msgspec.msgpack.encode(msgspec.msgpack.decode(row)[:5]))
        rows.put("1/other/partition/1", b"no position")
        cluster.sleep(SETTLE_S)
        written = write(cluster, db)
        cluster.sleep(20)
        assert consume(db) == written


def test_a_group_that_has_no_hold_as_in_data_of_level_8_gets_one(monkeypatch):
    with cluster_of("leaderless") as cluster:
        db = cluster.client()
        with monkeypatch.context() as without_holds:
            without_holds.setattr(request_planning, "HoldFeeds", lambda holds: HoldFeeds({}))
            without_holds.setattr(GroupHolds, "_changed_holds", lambda *_: {})
            consume(db)
            cluster.sleep(10)
        cluster.kill("n1")
        cluster.start("n1")
        cluster.sleep(20)
        written = write(cluster, db)
        cluster.sleep(20)
        assert consume(db) == written


@every_mode
@pytest.mark.detects("groups-stop-at-gaps")
def test_beyond_the_size_limit_a_group_raises_until_it_skips_or_rebuilds(mode):
    with cluster_of(mode, feed_bytes_max=1 << 18) as cluster:
        db = cluster.client()
        consume(db)
        consume(db, "cache")
        written = write(cluster, db)
        cluster.sleep(5)
        for group in ("mailer", "mailer", "cache"):
            with pytest.raises(FeedCompacted, match=r"has missed events.*snapshot=True.*skip_gaps=True"):
                consume(db, group)

        assert {b"", max(written)} < consume(db, skip_gaps=True) < {b"", *written}
        assert consume(db, "cache", snapshot=True) == {b"", *written}
        assert consume(db) == consume(db, "cache") == set()


@every_mode
def test_the_status_names_a_group_that_holds_much_until_it_is_deleted(mode):
    def warnings():
        return [each for report in db.status().nodes for each in report["warnings"] if "consumer group" in each]

    with cluster_of(mode, feed_bytes_max=6 << 20) as cluster:
        db = cluster.client()
        with db.watch(group="old job"), pytest.raises(InvalidRequest, match="running consumers"):
            db.cluster.delete_consumer_group("default", "old job")
        cursor = cursor_of(db)
        cluster.sleep(SETTLE_S)
        assert warnings() == []
        write(cluster, db)
        cluster.sleep(5)
        (warning,) = warnings()
        assert warning.endswith("`kvstore consumers --delete 'default/old job'`")

        assert db.cluster.delete_consumer_group("default", "old job")
        assert not db.cluster.delete_consumer_group("default", "old job")
        cluster.sleep(SETTLE_S)
        assert warnings() == db.cluster.consumer_groups() == []
        write(cluster, db, b"later:")
        cluster.sleep(5)
        assert not is_valid(db, cursor)
