"""Backups of many partitions that share the log of one group."""

import asyncio
from random import Random

import pytest

from kvstore.client.backup import copiers, take
from kvstore.node.feeds import decoded_entries
from kvstore.testing import SimCluster
from tests.client.backup.test_take import kinds, restored


@pytest.mark.parametrize("stretch_bytes", [5_000, 2 << 20])
def test_an_increment_splits_each_entry_about_once(tmp_path, stretch_bytes, monkeypatch):
    monkeypatch.setattr(decoded_entries, "STRETCH_BYTES", stretch_bytes)
    monkeypatch.setattr(decoded_entries, "STRETCHES_KEPT", 100)
    monkeypatch.setattr(decoded_entries, "BLOCK_ENTRIES", 32 if stretch_bytes > 5_000 else 2)
    with SimCluster(1, partitions=64) as cluster:
        db, rng = cluster.client(), Random(1)
        db.backup(tmp_path)
        for step in range(200):
            db.put_many({f"key{rng.randrange(500)}": b"%d" % step for _ in range(rng.randint(1, 20))})
        split, entries = decoded_entries.SplitEntry, []
        monkeypatch.setattr(decoded_entries, "SplitEntry", lambda *arguments: entries.append(1) or split(*arguments))
        info = db.backup(tmp_path, incremental=True)
        assert kinds(tmp_path, info) == {"log"} and 200 <= len(entries) <= 400
        assert restored(db, tmp_path) == dict(db.scan())
        cluster.sleep(6)
        assert not cluster._cluster.machines["n1"].node.backups._readers


@pytest.mark.parametrize(("limit", "size"), [({"log_entries_max": 100}, 1), ({"log_bytes_max": 1 << 20}, 20_000)])
def test_the_log_is_read_more_often_when_it_would_be_cut_in_between(tmp_path, limit, size, monkeypatch):
    monkeypatch.setattr(copiers, "LARGE_REPLY_BYTES", 1 << 30)
    monkeypatch.setattr(take, "IDLE_POLLS_PER_S", 0.1)
    monkeypatch.setattr(take, "CHECKPOINT_S", 1_000)
    settings = {"raft": limit, "storage": {"flush_interval_ms": 300}}
    with SimCluster(1, partitions=2, settings=settings) as cluster:

        async def write_during_a_backup():
            db = cluster.async_client()
            backup, step = asyncio.create_task(cluster.async_client().backup(tmp_path, follow=60)), 0
            while not backup.done():
                await db.put(f"key{(step := step + 1) % 50}", bytes(size))
                await asyncio.sleep(0.05)
            return backup.result()

        assert not cluster.run(write_during_a_backup(), patience=100).warnings
