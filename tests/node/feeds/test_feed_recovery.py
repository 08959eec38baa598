"""A kept feed is data: a replica that lacks a part of it fetches that, and counts as recovering until then."""

from random import Random

import pytest

from kvstore.core.errors import FeedCompacted
from kvstore.faults import FullDisk, RoomyDisk
from kvstore.node.feeds.archive_source import ArchiveSource
from kvstore.node.feeds.feed_source import FeedSource
from kvstore.testing import SimCluster

MODES = ("leader", "leaderless", "multileader")
SHORT_LOGS = {
    "raft": {"log_entries_max": 20},
    "leaderless": {"log_bytes_max": 1 << 15},
    "multileader": {"log_bytes_max": 1 << 15},
}
KEYS = {b"order%02d" % number for number in range(50)}
every_mode = pytest.mark.parametrize("mode", MODES)


def cluster_of(mode, retention="7d"):
    return SimCluster(3, seed=1, settings=SHORT_LOGS, mode=mode, partitions=1, feed_retention=retention)


def cursor_of(db):
    db.put("earlier", b"")
    with db.watch() as watch:
        return watch.cursor


def write(cluster, db):
    for key in sorted(KEYS):
        db.put(key, Random(key).randbytes(8_000))
        cluster.sleep(0.1)
    cluster.sleep(12)


def keys_of(watch):
    keys = set()
    with watch as events:
        while not keys >= KEYS:
            keys.add(next(events).key)
    return keys & KEYS


def drop_feed(cluster, node):
    cluster.inject(FullDisk(node))
    cluster.sleep(5)


def replace_disk(cluster, node, **options):
    cluster.kill(node)
    cluster.wipe(node)
    cluster.start(node, **options)


def serve_from(cluster, db, mode, node):
    """Return a client whose watches depend on the feed of this node."""
    if mode == "leader":
        db.transfer_leader(db.partitions()[0].group, node)
        assert db.write("last", b"").receipt.node == node
    else:
        cluster.kill(*set(cluster.nodes) - {node})
    return cluster.client(near=node)


def report_of(db, node):
    return next(report for report in db.status().nodes if report["node"] == node)


@every_mode
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.detects("dropped-feeds-are-fetched-again", "lost-changes-are-stored")
def test_a_feed_that_a_full_disk_has_dropped_returns(mode, restarts):
    with cluster_of(mode) as cluster:
        db = cluster.client()
        cursor = cursor_of(db)
        write(cluster, db)
        drop_feed(cluster, "n2")
        assert "the disk was full" in str(report_of(db, "n2")["warnings"])

        if restarts:
            cluster.kill("n2")
        cluster.inject(RoomyDisk("n2"))
        if restarts:
            cluster.start("n2")
        cluster.sleep(30)
        assert db.status().healthy and "feed" not in str(report_of(db, "n2")["warnings"])
        assert keys_of(serve_from(cluster, db, mode, "n2").watch(since=cursor, timeout=20)) == KEYS


@every_mode
def test_the_feed_of_a_consumer_group_outlasts_a_full_disk_and_new_disks_without_any_setting(mode):
    with cluster_of(mode, retention=0) as cluster:
        db = cluster.client()
        with db.watch(group="billing", progress=0.5) as events:
            next(events)
        write(cluster, db)
        drop_feed(cluster, "n1")
        cluster.inject(RoomyDisk("n1"))

        for node in cluster.nodes[1:]:
            cluster.sleep(0.5)
            while not db.status().healthy or db.cluster.stop_obstacles(node):
                cluster.sleep(0.5)
            replace_disk(cluster, node)
        assert keys_of(db.watch(group="billing", timeout=20)) == KEYS


@every_mode
@pytest.mark.detects("feeds-count-for-readiness")
def test_a_rebuilt_node_is_recovering_until_it_has_its_feed(mode, monkeypatch):
    with cluster_of(mode) as cluster:
        db = cluster.client()
        cursor_of(db)
        write(cluster, db)

        with monkeypatch.context() as patch:
            patch.setattr(ArchiveSource if mode == "leader" else FeedSource, "on_request", lambda *_: None)
            cluster.kill("n1", "n2", "n3")  # the nodes bind the handlers when they start
            for node in cluster.nodes:
                cluster.start(node, wait=False)
        cluster.sleep(70)
        replace_disk(cluster, "n3", wait=False)
        cluster.sleep(15)

        report = report_of(db, "n3")
        assert not report["ready"] and "recovering their change feeds" in str(report["problems"])
        assert "n3 is not ready" in str(db.cluster.stop_obstacles("n1"))

        cluster.kill("n1")
        cluster.start("n1")
        cluster.sleep(10)
        assert report_of(db, "n3")["ready"] and db.status().healthy


@every_mode
@pytest.mark.detects("feeds-come-from-the-longest-peer")
def test_a_rebuilt_replica_copies_the_longest_feed(mode):
    with cluster_of(mode) as cluster:
        db = cluster.client()
        cursor = cursor_of(db)
        write(cluster, db)
        drop_feed(cluster, "n1")  # it has no room to fetch the feed again
        replace_disk(cluster, "n3")
        cluster.sleep(5)
        assert keys_of(serve_from(cluster, db, mode, "n3").watch(since=cursor, timeout=20)) == KEYS


@every_mode
@pytest.mark.detects("returning-peers-are-asked")
def test_a_feed_returns_with_the_only_peer_that_has_it(mode):
    with cluster_of(mode) as cluster:
        db = cluster.client()
        cursor = cursor_of(db)
        write(cluster, db)
        cluster.kill("n3")
        for node in "n1", "n2":
            drop_feed(cluster, node)
        for node in "n1", "n2":
            cluster.inject(RoomyDisk(node))
        cluster.sleep(3)
        assert report_of(db, "n1")["ready"] or report_of(db, "n2")["ready"]

        cluster.sleep(130)
        cluster.start("n3")
        cluster.sleep(10)
        assert keys_of(serve_from(cluster, db, mode, "n1").watch(since=cursor, timeout=20)) == KEYS


@every_mode
@pytest.mark.detects("feed-copies-wait-for-room", "leaders-have-their-feeds")
def test_others_serve_the_watches_of_a_node_that_has_no_room_for_its_feed(mode, monkeypatch):
    monkeypatch.setattr("kvstore.node.feeds.feed_peers.HEADROOM_BYTES", 1 << 62)
    with cluster_of(mode) as cluster:
        db = cluster.client()
        cursor = cursor_of(db)
        node = db.write("first", b"").receipt.node
        write(cluster, db)
        drop_feed(cluster, node)
        cluster.inject(RoomyDisk(node))
        cluster.sleep(60)

        report = report_of(db, node)
        assert not report["ready"] and "waits for room" in str(report["problems"])
        assert keys_of(cluster.client(near=node).watch(since=cursor, timeout=3)) == KEYS


@every_mode
def test_a_node_without_room_is_ready_once_the_group_has_read_what_it_lacks(mode, monkeypatch):
    monkeypatch.setattr("kvstore.node.feeds.feed_peers.HEADROOM_BYTES", 1 << 62)
    monkeypatch.setattr("kvstore.node.feeds.group_holds.PASS_INTERVAL_MS", 4_000)
    monkeypatch.setattr("kvstore.node.feeds.group_holds.MARGIN_MS", 2_000)
    with cluster_of(mode, retention=0) as cluster:
        db = cluster.client()
        with db.watch(group="billing"):
            pass
        write(cluster, db)
        drop_feed(cluster, "n2")
        cluster.inject(RoomyDisk("n2"))
        cluster.sleep(15)
        assert not report_of(db, "n2")["ready"]

        assert keys_of(db.watch(group="billing", timeout=20)) == KEYS
        with db.watch(group="billing", progress=1) as events:
            for _ in range(40):
                while next(events).kind != "progress":
                    pass
        assert report_of(db, "n2")["ready"]


@every_mode
def test_no_node_waits_for_a_feed_that_all_have_dropped(mode):
    with cluster_of(mode) as cluster:
        db = cluster.client()
        cursor = cursor_of(db)
        write(cluster, db)
        for fault in FullDisk, RoomyDisk:
            for node in cluster.nodes:
                cluster.inject(fault(node))
            cluster.sleep(20)

        assert db.status().healthy
        assert all("the disk was full" in str(report["warnings"]) for report in db.status().nodes)
        with pytest.raises(FeedCompacted):
            keys_of(db.watch(since=cursor, timeout=20))


@every_mode
@pytest.mark.detects("trimming-needs-present-metadata")
@pytest.mark.usefixtures("followed_jumps")
def test_a_node_that_has_missed_a_longer_retention_trims_nothing(mode):
    with cluster_of(mode, retention="1h") as cluster:
        db = cluster.client()
        cursor = cursor_of(db)
        write(cluster, db)
        cluster.kill("n1")
        cluster.sleep(3)
        db.alter_keyspace("default", feed_retention="7d")
        for node in cluster.nodes:
            cluster.shift_clock(node, 7_200)
        cluster.sleep(5)
        cluster.start("n1")
        cluster.sleep(20)
        assert keys_of(serve_from(cluster, db, mode, "n1").watch(since=cursor, timeout=20)) == KEYS


@every_mode
@pytest.mark.detects("late-retentions-are-made-up")
def test_a_node_that_has_missed_the_beginning_of_a_retention_gets_the_feed(mode):
    with cluster_of(mode, retention=0) as cluster:
        db = cluster.client()
        db.put("earlier", b"")
        cluster.sleep(12)
        cluster.kill("n1")
        cluster.sleep(3)
        db.alter_keyspace("default", feed_retention="7d")
        cursor = cursor_of(db)
        write(cluster, db)
        cluster.start("n1")
        cluster.sleep(20)
        assert keys_of(serve_from(cluster, db, mode, "n1").watch(since=cursor, timeout=20)) == KEYS


@pytest.mark.parametrize("mode", MODES[1:])
def test_replicas_that_all_learn_of_a_retention_late_keep_their_feeds(mode):
    """After a power cut, each node finds the latest changes of the metadata only in its log."""
    with cluster_of(mode) as cluster:
        db = cluster.client()
        cursor = cursor_of(db)
        write(cluster, db)
        for node in "n2", "n3":
            replace_disk(cluster, node)
        drop_feed(cluster, "n1")
        db.alter_keyspace("default", feed_bytes_max=2 << 30)
        cluster.kill(*cluster.nodes)
        cluster.inject(RoomyDisk("n1"))
        for node in cluster.nodes:
            cluster.start(node, wait=False)

        cluster.sleep(30)
        assert db.status().healthy
        assert keys_of(serve_from(cluster, db, mode, "n1").watch(since=cursor, timeout=20)) == KEYS


@every_mode
def test_a_power_cut_right_after_the_start_of_a_group_costs_no_event(mode):
    settings = SHORT_LOGS | {"storage": {"archive_bytes_max": 1 << 14}}
    with SimCluster(3, seed=1, settings=settings, mode=mode, partitions=1) as cluster:
        db = cluster.client()
        with db.watch(group="billing"):
            pass
        for key in sorted(KEYS):
            db.put(key, bytes(8_000))
        cluster.kill(*cluster.nodes)
        for node in cluster.nodes:
            cluster.start(node, wait=False)
        cluster.sleep(15)
        assert keys_of(db.watch(group="billing", timeout=20)) == KEYS


@every_mode
@pytest.mark.detects("size-limits-need-present-metadata")
def test_an_only_replica_that_is_cut_off_keeps_its_writes_for_a_retention_that_it_does_not_know(mode):
    with SimCluster(3, seed=1, settings=SHORT_LOGS, mode=mode, partitions=1, replicas=1) as cluster:
        (node,) = cluster.client().partitions()[0].replicas
        db = cluster.client(near=node)
        cursor = cursor_of(db)
        cluster.partition([node])
        cluster.sleep(5)
        cluster.client(near=min(set(cluster.nodes) - {node})).alter_keyspace("default", feed_retention="7d")
        write(cluster, db)
        cluster.heal()
        cluster.sleep(15)
        assert keys_of(db.watch(since=cursor, timeout=20)) == KEYS
