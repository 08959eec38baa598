"""Scheduled backups of a node in this process, with real workers."""

import asyncio
import json
import sys

import pytest

from kvstore import errors, verify_backups
from kvstore.access.rights import BACKUP_SCHEDULE, CLUSTER
from kvstore.client.backup.schedule import settings_of
from kvstore.client.backup.schedule_state import KEY
from kvstore.gateway.backups import launcher, scheduler
from kvstore.node.status.document import BackupStatus
from kvstore.testing import SimCluster
from tests.support.server.locked_cluster import add_user, lock, may
from tests.support.server.real_nodes import running_cluster, until

HOURLY = {"every": "1h", "keep": "14d"}


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(scheduler, "POLL_S", 0.1)
    async with running_cluster(tmp_path, 1) as cluster:
        cluster.root = await lock(cluster)
        yield cluster


def use_worker(monkeypatch, code):
    monkeypatch.setattr(launcher, "COMMAND", (sys.executable, "-S", "-c", code))


async def status_with(cluster, holds):
    status = cluster.one.node.status
    await until(lambda: status.backups is not None and holds(status.backups), "the status never said so")
    return status.backups


async def test_a_failure_is_reported_until_a_backup_succeeds(cluster, tmp_path):
    root, target = cluster.root, tmp_path / "backups"
    assert await root.backup_schedule() is None and not await root.remove_backup_schedule()
    target.touch()
    await root.schedule_backups(target, **HOURLY)
    assert "Not a directory" in (await status_with(cluster, lambda status: status.failures)).warning
    assert b'kvstore_backup_failures{reason="BackupError"} 1' in cluster.one.metrics.text()
    status = await root.status()
    assert not status.healthy and "kvstore backup schedule" in status.nodes[0]["problems"][0]
    assert status.nodes[0]["ready"]

    target.unlink()
    await root.queue("mails").put(b"hello")
    await root.schedule_backups(target, **HOURLY)
    assert not (await status_with(cluster, lambda status: status.last_success_ms)).warning
    assert (await root.status()).healthy
    (info,) = verify_backups(target)
    assert info.keyspaces == ("default",) and (await root.backup_schedule()).last_backup == info.name
    assert await root.remove_backup_schedule() and cluster.one.node.status.backups is None

    await root.restore(target, keyspaces=["default"], rename="restored")
    assert [each.prefix for each in await root.keyspace("restored").claims()] == [b"mails/"]


@pytest.mark.parametrize(
    ("fields", "is_problem"),
    [
        ({"running_on": "n1", "is_overdue": True}, False),  # a long backup
        ({"last_success_ms": 1, "failures": 1}, False),
        ({"failures": 1}, True),
        ({"last_success_ms": 1, "failures": 9, "running_on": "n1", "is_overdue": True}, True),
        ({"last_success_ms": 1, "is_overdue": True}, True),  # a paused schedule
    ],
)
def test_a_schedule_is_a_problem_only_if_backups_are_missing(fields, is_problem):
    assert bool(BackupStatus(read_ms=1, **fields).problems()) == is_problem


async def test_only_administrators_of_the_cluster_change_the_schedule(cluster, tmp_path, monkeypatch):
    use_worker(monkeypatch, "")
    await cluster.root.schedule_backups(tmp_path, **HOURLY)
    db = await (await add_user(cluster, *may("rw", CLUSTER), *may("a", BACKUP_SCHEDULE))).client()
    space = db.keyspace(BACKUP_SCHEDULE)

    async def in_transaction():
        async with db.transaction() as transaction:
            await transaction.put("key", b"")
            await transaction.keyspace(BACKUP_SCHEDULE).put(KEY, b"{}")

    assert (await db.backup_schedule()).target == str(tmp_path)
    changes = [db.schedule_backups(tmp_path / "other", **HOURLY), db.remove_backup_schedule(), in_transaction()]
    changes += [space.put(KEY, b"{}"), space.delete(KEY), db.alter_keyspace(BACKUP_SCHEDULE, ttl=1)]
    assert set(map(type, await asyncio.gather(*changes, return_exceptions=True))) == {errors.PermissionDenied}


@pytest.mark.parametrize(
    ("fields", "warning"),
    [({"origin": -1}, "another cluster"), ({"addresses": ["gone:1"]}, "paused"), ({"settings": 1}, "cannot be read")],
)
async def test_a_copied_schedule_does_not_run_until_it_is_set_again(cluster, tmp_path, monkeypatch, fields, warning):
    use_worker(monkeypatch, "raise SystemExit(7)")
    await cluster.root.schedule_backups(tmp_path, **HOURLY)
    space = cluster.root.keyspace(BACKUP_SCHEDULE)
    due = {"lease": None, "failure": None}
    copied = await space.update(KEY, lambda data: json.dumps(json.loads(data) | due | fields).encode())
    await status_with(cluster, lambda status: warning in status.warning)
    await asyncio.sleep(3 * scheduler.POLL_S)
    assert await space.get(KEY) == copied
    await cluster.root.schedule_backups(tmp_path, **HOURLY)
    await status_with(cluster, lambda status: "status 7" in status.warning)


async def test_a_hanging_worker_is_ended_by_a_removal_or_after_a_time(cluster, tmp_path, monkeypatch, caplog):
    use_worker(monkeypatch, "import time; time.sleep(600)")
    await cluster.root.schedule_backups(tmp_path, **HOURLY)
    await status_with(cluster, lambda status: status.running_on)
    await cluster.root.remove_backup_schedule()
    await until(lambda: "scheduled_backup result=cancelled" in caplog.text, "the worker still runs")
    monkeypatch.setattr(launcher, "STALL_S", 0.1)
    await cluster.root.schedule_backups(tmp_path, **HOURLY)
    await status_with(cluster, lambda status: status.failure_code == "Stalled")


async def test_a_further_backup_of_a_connection_has_one_audit_line(cluster, tmp_path, caplog):
    await cluster.root.backup(tmp_path / "backups")
    caplog.clear()
    await cluster.root.backup(tmp_path / "backups", follow=1.5)
    assert caplog.text.count("action=backup") == 1


@pytest.mark.parametrize(
    "target", ["backups", "~/b", "", "/a\nb", "memory://b", "s3://id:hunter2@bucket", "az://bucket?sig=hunter2"]
)
def test_a_target_that_nodes_cannot_use_or_that_has_a_secret_is_refused(target):
    with pytest.raises(errors.InvalidRequest) as caught:
        settings_of(target, "1h", "14d", None, 0)
    assert "hunter2" not in str(caught.value)


def test_a_database_without_a_scheduler_refuses_a_schedule(tmp_path):
    with SimCluster(1, partitions=1) as simulated, pytest.raises(errors.NotYetAvailable, match="no node can"):
        simulated.client().schedule_backups(tmp_path, **HOURLY)


async def test_a_schedule_with_one_replica_on_three_nodes_has_a_warning(tmp_path, monkeypatch):
    use_worker(monkeypatch, "import time; time.sleep(600)")
    async with running_cluster(tmp_path, 3) as cluster:
        root = await lock(cluster)
        await root.create_keyspace(BACKUP_SCHEDULE, replicas=1, partitions=1)
        await root.schedule_backups(tmp_path, **HOURLY)
        await status_with(cluster, lambda status: "would not survive" in status.warning)
