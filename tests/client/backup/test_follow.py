"""A backup that follows the logs keeps its instants, whatever ends it."""

import asyncio

import pytest

from kvstore import errors, list_backups
from kvstore.faults import CopyDisk, RestoreDisk
from kvstore.testing import SimCluster
from tests.support.client.backups import MODES, restored

FOLLOW_S = 60


async def follow_until(cluster, target, event, timeout=5, **options):
    """Write twice during a backup, and cause an event. Return the version of the first write."""
    db = cluster.async_client(timeout=30)
    backup = asyncio.create_task(cluster.async_client().backup(target, follow=FOLLOW_S, timeout=timeout, **options))
    await asyncio.sleep(1.5)
    first = await db.put("first", b"1")
    await asyncio.sleep(0.1)
    await db.put("second", b"2")
    await asyncio.sleep(1.5)
    await event(db)
    await asyncio.wait_for(backup, FOLLOW_S / 2)
    return first


@pytest.mark.parametrize("keyspaces", [[], ["default"]])
@pytest.mark.parametrize("mode", MODES)
def test_a_dropped_keyspace_is_restored_as_it_was_just_before(tmp_path, mode, keyspaces):
    with SimCluster(1, mode=mode, partitions=1) as cluster:
        first = cluster.run(
            follow_until(cluster, tmp_path, lambda db: db.drop_keyspace("default"), keyspaces=keyspaces)
        )
        db = cluster.client()
        db.create_keyspace("default")
        assert restored(db, tmp_path) == {b"first": b"1", b"second": b"2"}
        db.backup(tmp_path, incremental=True)
        assert restored(db, tmp_path, at=first) == {b"first": b"1"}


def test_a_new_keyspace_does_not_hide_the_instants_before_it(tmp_path):
    with SimCluster(1, partitions=1) as cluster:
        first = cluster.run(follow_until(cluster, tmp_path, lambda db: db.create_keyspace("other")))
        db = cluster.client()
        assert db.backup(tmp_path, incremental=True).keyspaces == ("default", "other")
        assert db.restore(tmp_path, at=first, replace=True).keyspaces == ("default",)
        assert dict(cluster.client().scan()) == {b"first": b"1"}


@pytest.mark.parametrize("mode", MODES)
def test_a_restart_of_all_nodes_ends_it_and_the_next_one_reads_the_rows_again(tmp_path, mode):
    with SimCluster(3, mode=mode, partitions=1) as cluster:

        async def restart(db):
            cluster.kill(*cluster.nodes)
            for node in cluster.nodes:
                cluster.start(node)
            await db.put("third", b"3")

        first = cluster.run(follow_until(cluster, tmp_path, restart))
        db = cluster.client()
        assert "at a gap in the log of partition 0" in list_backups(tmp_path)[0].warnings[0]
        db.backup(tmp_path, incremental=True, follow=1)
        assert restored(db, tmp_path, at=first) == {b"first": b"1"}
        assert restored(db, tmp_path) == {b"first": b"1", b"second": b"2", b"third": b"3"}


@pytest.mark.parametrize("mode", MODES)
def test_the_writes_before_the_loss_of_the_cluster_are_restored(tmp_path, mode):
    with SimCluster(1, mode=mode, partitions=1) as cluster:

        async def kill(db):
            cluster.kill(1)

        cluster.run(follow_until(cluster, tmp_path, kill))
        with pytest.raises(errors.Unavailable):
            cluster.client().backup(tmp_path, incremental=True, follow=1, timeout=2)
    (info,) = list_backups(tmp_path)
    assert info.state == "complete" and info.warnings[0].startswith("the backup ends early")
    with SimCluster(1, seed="new") as cluster:
        assert restored(cluster.client(), tmp_path) == {b"first": b"1", b"second": b"2"}


@pytest.mark.detects("backup-ends-at-a-checkpoint")
def test_the_instant_of_an_early_end_is_before_the_writes_that_were_not_read(tmp_path):
    with SimCluster(1, partitions=1) as cluster:
        written = []
        cluster.client().create_keyspace("other", partitions=1)  # its log goes on

        async def write_and_drop(db):
            written.append(await db.put("unread", b"3"))
            await db.drop_keyspace("default")

        cluster.run(follow_until(cluster, tmp_path, write_and_drop))
        db = cluster.client()
        assert b"unread" not in restored(db, tmp_path)
        with pytest.raises(errors.InvalidRequest, match="does not have the state"):
            restored(db, tmp_path, at=written[0])


@pytest.mark.detects("backup-trusts-only-earlier-boots")
def test_nodes_that_start_on_older_disks_during_a_checkpoint_do_not_continue_its_logs(tmp_path):
    with SimCluster(3, mode="multileader", partitions=4) as cluster:
        db = cluster.client(timeout=60)
        db.put("old", b"1")
        cluster.sleep(1)
        for node in cluster.nodes:
            cluster.inject(CopyDisk(node))
        db.delete("old")

        async def go_back(db):
            cluster.kill("n1", "n2")  # the checkpoint waits for the metadata
            await asyncio.sleep(10)
            for node in cluster.nodes:
                cluster.inject(RestoreDisk(node))
            for node in ("n1", "n2"):
                cluster.start(node)

        cluster.run(follow_until(cluster, tmp_path, go_back, timeout=60))
        cluster.start("n3")
        db.put_many({f"new{number}": b"1" for number in range(40)})
        db.backup(tmp_path, incremental=True)
        assert restored(db, tmp_path) == dict(db.scan())
