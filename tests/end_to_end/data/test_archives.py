"""Feed archives on a real node: their size limit, and what watches and backups do beyond it."""

import pytest

from kvstore.core.errors import FeedCompacted
from kvstore.local.process import wait_until
from kvstore.testing import LocalCluster

pytestmark = pytest.mark.cluster

TIMEOUT_S = 60.0
BYTES_MAX = 50_000
SETTINGS = {"raft": {"log_entries_max": 16}, "storage": {"archive_bytes_max": BYTES_MAX, "flush_interval_ms": 100}}


def first_event(space, cursor, **options):
    with space.watch(since=cursor, **options) as events:
        return next(event for event in events if event.kind != "lagging")


def test_a_large_archive_is_trimmed_and_a_small_one_survives_a_restart(tmp_path):
    with LocalCluster(1, partitions=1, settings=SETTINGS) as cluster:
        db = cluster.client(timeout=TIMEOUT_S)
        db.create_keyspace("small", partitions=1)
        db.create_keyspace("large", partitions=1)
        small, large = db.keyspace("small"), db.keyspace("large")
        large.put("deleted", b"v")
        db.backup(tmp_path, keyspaces=["large"])
        with small.watch() as small_watch, large.watch() as large_watch:
            small_cursor, large_cursor = small_watch.cursor, large_watch.cursor

        small.put("key", b"v")
        large.delete("deleted")
        for number in range(8):
            large.put(f"key{number}", bytes(10_000))

        def is_at_limit():
            return BYTES_MAX / 2 < db.status().nodes[0]["archive_bytes"] <= BYTES_MAX

        def write_and_resume():
            for _ in range(20):
                db.put("busy", b"v")
            assert first_event(large, large_cursor).key == b"deleted"

        with pytest.raises(FeedCompacted, match=r"'large' no longer keeps .* watch again with a snapshot"):
            wait_until(write_and_resume, TIMEOUT_S)
        assert first_event(large, large_cursor, snapshot=True).kind == "compacted"

        db.backup(tmp_path, keyspaces=["large"], incremental=True)
        db.restore(tmp_path, rename="copy")
        assert dict(db.keyspace("copy").scan()) == dict(large.scan())

        cluster.stop("n1")
        cluster.start("n1")
        assert wait_until(is_at_limit, TIMEOUT_S)
        assert first_event(small, small_cursor).key == b"key"
