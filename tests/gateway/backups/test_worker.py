"""The job of a worker, without its process."""

import asyncio
from unittest.mock import Mock

from kvstore import verify_backups
from kvstore.client.backup.schedule_state import Settings
from kvstore.core.ids import origin_of
from kvstore.gateway.backups.messages import Job, Reply
from kvstore.gateway.backups.worker import NodeLink, run_job
from kvstore.v1 import admin_pb2
from tests.support.server.locked_cluster import lock
from tests.support.server.real_nodes import running_cluster


async def run(db, target, full_every_ms):
    """Return the outcome of a job that keeps as little as it may."""
    await db.connect()
    settings = Settings(str(target), every_ms=1, keep_ms=0, full_every_ms=full_every_ms)
    return await run_job(db._runtime, Job(settings, origin_of(db._runtime.cluster_map.timeline)), lambda: None)


async def test_a_call_that_is_cancelled_as_its_reply_arrives_ends():
    """Otherwise the task that follows a log would continue, and the backup would wait for it without end."""
    link = NodeLink(Mock(), Mock())
    call = asyncio.create_task(link.call(admin_pb2.BackupLogRequest(), 60))
    await asyncio.sleep(0)
    link._waiting[0].set_result(Reply(0, b""))
    call.cancel()
    await asyncio.wait([call])
    assert call.cancelled()


async def test_two_runners_at_once_leave_only_intact_backups(tmp_path):
    async def runner(db, full_every_ms):
        for _ in range(8):
            await db.counter("runs").add(1)
            assert not (await run(db, tmp_path / "backups", full_every_ms)).error

    async with running_cluster(tmp_path, 1) as cluster:
        db = await lock(cluster)
        await asyncio.gather(runner(db, 1), runner(db, 3_600_000))
        assert {info.state for info in verify_backups(tmp_path / "backups")} == {"complete"}
        await db.restore(tmp_path / "backups", keyspaces=["default"], rename="copy")
        assert await db.keyspace("copy").counter("runs").value() == 16


async def test_a_second_cluster_of_the_same_name_prunes_only_its_own_backups(tmp_path):
    target = tmp_path / "backups"
    async with running_cluster(tmp_path / "original", 1) as cluster:
        db = await lock(cluster)
        theirs = [(await db.backup(target)).name for _ in range(2)]
    async with running_cluster(tmp_path / "second", 1) as cluster:
        db = await lock(cluster)
        ours = [(await run(db, target, 1)).backup for _ in range(2)]
    assert [info.name for info in verify_backups(target)] == [*theirs, ours[-1]]


async def test_a_full_backup_follows_when_the_prune_finds_the_chain_damaged(tmp_path):
    target = tmp_path / "backups"
    async with running_cluster(tmp_path, 1) as cluster:
        db = await lock(cluster)
        await db.backup(target)
        file = target / (await db.backup(target)).name / "000001.data"
        file.write_bytes(file.read_bytes()[:-1] + b"?")
        assert "checksum" in (await run(db, target, 3_600_000)).warnings[0]
    assert [info.state for info in verify_backups(target)] == ["complete", "damaged", "damaged", "complete"]
