"""Backups of many partitions that share the log of one group."""

import asyncio
from collections import Counter
from random import Random

import pytest

from kvstore import errors
from kvstore.client.backup import copiers, take
from kvstore.client.rpc.admin_calls import call_node
from kvstore.data_model.backup_data import BATCH_REQUESTS_MAX
from kvstore.node.backup import raft_source
from kvstore.node.feeds import log_reader
from kvstore.server.admin import backup as backup_api
from kvstore.server.admin.api import AdminApi
from kvstore.testing import SimCluster
from kvstore.v1 import admin_pb2 as pb
from tests.support.client.backups import kinds, restored


@pytest.fixture
def calls(monkeypatch):
    """The admin calls that nodes get, counted by the type of their request."""
    counts, call = Counter(), AdminApi.call

    def counted(self, request, deadline_ms):
        counts[type(request)] += 1
        return call(self, request, deadline_ms)

    monkeypatch.setattr(AdminApi, "call", counted)
    return counts


def take_increment(cluster, target, calls):
    """Back up 2,000 new keys from the log, and check their restore. Return the calls of that backup."""
    db = cluster.client()
    db.backup(target)
    for step in range(10):
        db.put_many({f"key{step}-{number}": bytes(100) for number in range(200)})
    calls.clear()
    info, made = db.backup(target, incremental=True), calls.copy()
    assert kinds(target, info) == {"log"} and restored(db, target) == dict(db.scan())
    return made


def test_an_increment_takes_fewer_calls_than_there_are_partitions(tmp_path, calls):
    with SimCluster(3, partitions=256) as cluster:
        assert take_increment(cluster, tmp_path, calls).total() < 256 / 2


def test_each_request_of_a_refused_batch_is_sent_alone(tmp_path, calls, monkeypatch):
    async def refuse(*_):
        raise errors.Overloaded("injected")

    monkeypatch.setattr(AdminApi, "backup_marks", refuse)
    monkeypatch.setattr(AdminApi, "backup_logs", refuse)
    with SimCluster(3, partitions=16) as cluster:
        assert take_increment(cluster, tmp_path, calls)[pb.BackupLogRequest] >= 16


def test_replies_that_do_not_fit_into_a_batch_are_requested_alone(tmp_path, calls, monkeypatch):
    monkeypatch.setattr(backup_api, "BATCH_BYTES_MAX", 20_000)
    with SimCluster(1, partitions=64) as cluster:
        assert 32 < take_increment(cluster, tmp_path, calls)[pb.BackupLogRequest] < 64


def test_a_batch_leaves_out_the_requests_that_fail_and_has_a_limit():
    with SimCluster(1, partitions=2) as cluster:

        async def ask():
            db = cluster.async_client()
            await db.put("key", b"")
            group = db._runtime.cluster_map.route("default").partition_ids[0]
            mark = await call_node(db._runtime, "n1", pb.BackupMarkRequest(group=group), cluster.now + 5)
            known = pb.BackupLogRequest(group=group, after=mark.position, level=9)
            batch = pb.BackupLogsRequest(requests=[known, pb.BackupLogRequest(group=999, level=9), known])
            assert sorted((await call_node(db._runtime, "n1", batch, cluster.now + 5)).replies) == [0, 2]
            batch = pb.BackupLogsRequest(requests=[known] * (BATCH_REQUESTS_MAX + 1))
            with pytest.raises(errors.InvalidRequest, match="at most"):
                await call_node(db._runtime, "n1", batch, cluster.now + 5)

        cluster.run(ask())


def test_the_writes_of_other_partitions_in_an_entry_do_not_end_an_answer(tmp_path, monkeypatch):
    with SimCluster(1, partitions=32) as cluster:
        db, log, parts = cluster.client(), raft_source.RaftSource.log, []
        db.backup(tmp_path)
        for step in range(10):
            db.put_many({f"key{step}-{number}": bytes(1_000) for number in range(300)})
        monkeypatch.setattr(
            raft_source.RaftSource, "log", lambda *arguments: parts.append(log(*arguments)) or parts[-1]
        )
        db.backup(tmp_path, incremental=True)
        assert sum(part.count > 0 for part in parts) == 32


@pytest.mark.parametrize("stretch_bytes", [5_000, 2 << 20])
def test_an_increment_splits_each_entry_about_once(tmp_path, stretch_bytes, monkeypatch):
    monkeypatch.setattr(log_reader, "STRETCH_BYTES", stretch_bytes)
    monkeypatch.setattr(log_reader, "STRETCHES_KEPT", 100)
    monkeypatch.setattr(log_reader, "BLOCK_ENTRIES", 32 if stretch_bytes > 5_000 else 2)
    with SimCluster(1, partitions=64) as cluster:
        db, rng = cluster.client(), Random(1)
        db.backup(tmp_path)
        for step in range(200):
            db.put_many({f"key{rng.randrange(500)}": b"%d" % step for _ in range(rng.randint(1, 20))})
        split, entries = log_reader.EntryByPartition, []
        monkeypatch.setattr(log_reader, "EntryByPartition", lambda *arguments: entries.append(1) or split(*arguments))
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
