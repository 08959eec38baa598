"""A move waits until its new replica has copied the feed of a keyspace with a retention."""

import pytest

from kvstore.node.feeds.archive_copy import ArchiveCopies
from kvstore.node.feeds.feed_copy import FeedCopies
from kvstore.node.snapshots import inherited_feed
from kvstore.testing import SimCluster


@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
@pytest.mark.detects("move-waits-for-the-archives", "new-replica-copies-the-feed")
def test_the_only_old_replica_stays_until_the_new_one_has_its_feed(mode, monkeypatch):
    monkeypatch.setattr(inherited_feed, "GROUP_BYTES_MAX", 1_000)
    copies = ArchiveCopies if mode == "leader" else FeedCopies
    serve = copies.on_request
    answers_from = 40

    def serve_late(self, out, request):
        if cluster.now >= answers_from:
            serve(self, out, request)

    monkeypatch.setattr(copies, "on_request", serve_late)
    with SimCluster(2, mode=mode, partitions=1, replicas=1, settings={"raft": {"log_entries_max": 20}}) as cluster:
        db = cluster.client(timeout=60)
        db.alter_keyspace("default", feed_retention="1h")
        with db.watch() as watch:
            cursor = watch.cursor
        keys = [b"mail%02d" % number for number in range(60)]
        for key in keys:
            db.put(key, bytes(200))
            cluster.sleep(0.2)
        cluster.sleep(6)

        (partition,) = db.partitions()
        new = tuple(set(cluster.nodes) - set(partition.replicas))
        db.cluster.move(partition.group, new)
        cluster.sleep(answers_from + 10 - cluster.now)
        assert db.partitions()[0].replicas == new
        with db.watch(since=cursor, timeout=5) as events:
            received = (event.key for event in events if event.key)
            assert [next(received) for _ in keys] == keys
