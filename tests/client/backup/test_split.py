"""To a backup, a keyspace that was split is a new one. Backups from before, during and after a split restore."""

import asyncio

import pytest

from kvstore.core.errors import InvalidRequest
from kvstore.testing import SimCluster
from tests.support.client.backups import kinds, restored
from tests.support.client.split_watches import both_modes, pairs

BEFORE = pairs(b"before", 20)
AFTER = pairs(b"after", 20)


@both_modes
def test_the_next_backup_is_whole_and_each_restores_its_own_partitions(tmp_path, mode):
    with SimCluster(1, mode=mode, partitions=1) as cluster:
        db = cluster.client()
        db.put_many(BEFORE | {b"deleted": b"v"})
        old = db.backup(tmp_path)
        db.delete("deleted", context=db.read("deleted"))
        db.alter_keyspace("default", partitions=4)
        assert kinds(tmp_path, db.backup(tmp_path, incremental=True)) == {"whole"}
        db.put_many(AFTER)
        assert kinds(tmp_path, db.backup(tmp_path, incremental=True)) == {"log"}
        db.restore(tmp_path, backup=old.name, replace=True)
        assert dict(db.scan()) == BEFORE | {b"deleted": b"v"} and len(db.partitions()) == 1
    with SimCluster(1, seed=2) as other:
        db = other.client()
        db.restore(tmp_path, replace=True)
        assert dict(db.scan()) == BEFORE | AFTER and len(db.partitions()) == 4


@both_modes
def test_a_backup_that_reads_rows_at_the_switch_begins_the_keyspace_again(tmp_path, mode):
    rows = dict.fromkeys(BEFORE, bytes(20_000))

    async def scenario(db):
        await db.put_many(rows)
        backup = asyncio.create_task(cluster.async_client().backup(tmp_path, rate=100_000))
        await asyncio.sleep(0.5)
        await db.alter_keyspace("default", partitions=2)
        await db.put_many(AFTER)
        assert not (await backup).warnings

    with SimCluster(3, mode=mode, partitions=1) as cluster:
        cluster.run(scenario(cluster.async_client()))
        assert restored(cluster.client(), tmp_path) == rows | AFTER


@both_modes
def test_a_continuous_backup_keeps_its_instants_and_refuses_those_in_the_gap(tmp_path, mode):
    async def scenario(db):
        backup = asyncio.create_task(cluster.async_client().backup(tmp_path, follow=60))
        await asyncio.sleep(1.5)
        first = await db.put("first", b"v")
        await asyncio.sleep(1.5)
        await db.alter_keyspace("default", partitions=2)
        in_gap = await db.put("in gap", b"v")
        await asyncio.wait_for(backup, 3)
        await asyncio.sleep(0.1)
        await db.backup(tmp_path, incremental=True, follow=1)
        return first, in_gap

    with SimCluster(3, mode=mode, partitions=1) as cluster:
        first, in_gap = cluster.run(scenario(cluster.async_client()))
        db = cluster.client()
        assert restored(db, tmp_path, at=first) == {b"first": b"v"}
        assert restored(db, tmp_path) == {b"first": b"v", b"in gap": b"v"}
        with pytest.raises(InvalidRequest, match="does not have the state"):
            restored(db, tmp_path, at=in_gap)
