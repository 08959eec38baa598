"""The storage tools see half-copied children in a real data directory."""

import asyncio

import pytest

from kvstore.server.storage.verify import verify_directory
from kvstore.testing import LocalCluster

VALUES = {b"key:%05d" % number: b"%d" % number for number in range(10_000)}


async def kill_during_copy(cluster):
    async with cluster.async_client(timeout=60) as db:
        splitting = asyncio.ensure_future(db.alter_keyspace("default", partitions=4))
        async for plan in db.cluster.progress():
            if plan.split and plan.split.rows_copied:
                break
            assert not splitting.done(), "no plan has shown the copy"
        splitting.cancel()
        cluster.kill(1)


@pytest.mark.heavy
@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_copy_continues_after_a_kill_a_verification_and_a_compaction(mode):
    settings = {"storage": {"flush_slice_rows": 5, "flush_interval_ms": 50}}
    with LocalCluster(1, mode=mode, settings=settings) as cluster:
        cluster.client(timeout=60).put_many(VALUES)
        cluster.stop(1)  # flushes the rows: the progress counts only those that are on disk
        cluster.start(1)

        cluster.run(kill_during_copy(cluster))
        report = verify_directory(cluster.processes.data_path(1))
        assert report.findings == [] and report.rows["splits"] == 1
        cluster.start(1)
        db = cluster.client(timeout=60)
        db.cluster.compact("n1")
        db.alter_keyspace("default", partitions=4)
        assert dict(db.scan()) == VALUES
        cluster.stop(1)
        assert verify_directory(cluster.processes.data_path(1)).findings == []
