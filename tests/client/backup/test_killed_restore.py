"""Below format level 4, the cluster knows of a restore that has ended without its clean-up."""

import pytest

from kvstore.client.backup.in_place import InPlaceDestination
from kvstore.client.backup.restore import RestoreRun
from kvstore.core import format_levels
from kvstore.errors import BackupError
from kvstore.testing import SimCluster

ORDERS = {b"%d" % number: b"paid" for number in range(100)}


class Killed(Exception):
    pass


def kill_a_restore(db, target, mode="leader", keyspaces=("orders",)):
    """Back up the cluster, and restore only one of the two partitions of `orders`."""
    write = RestoreRun._write_partition

    async def write_one(self, keyspace, number):
        if keyspace.name == "orders" and number == 0:
            await write(self, keyspace, number)
            raise Killed

    async def skip(self):
        return ""

    db.create_keyspace("orders", mode=mode, partitions=2)
    db.keyspace("orders").put_many(ORDERS)
    db.backup(target)
    with pytest.MonkeyPatch.context() as patch, pytest.raises(Killed):
        patch.setattr(RestoreRun, "_write_partition", write_one)
        patch.setattr(InPlaceDestination, "clean_up", skip)
        db.restore(target, keyspaces=keyspaces, replace=True)
    assert 0 < len(list(db.keyspace("orders").scan())) < len(ORDERS)


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(format_levels, "NEWEST_LEVEL", 3)
    with SimCluster(1) as cluster:
        yield cluster


@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
@pytest.mark.detects("backups-skip-incomplete-keyspaces")
def test_a_part_never_passes_for_the_whole(cluster, tmp_path, mode):
    db = cluster.client()
    kill_a_restore(db, tmp_path, mode)
    cluster.stop("n1")
    cluster.start("n1")
    status = db.status()
    assert not status.healthy and "restore has not ended: orders" in status.nodes[0]["problems"][0]
    with pytest.raises(BackupError, match="no backup was taken"):
        db.backup(tmp_path, keyspaces=["orders"])
    others = db.backup(tmp_path, incremental=True)
    assert list(others.keyspaces) == ["default"] and "lacks orders" in others.warnings[0]
    with pytest.raises(BackupError, match=r"lacks orders.*nothing was changed"):
        db.restore(tmp_path, replace=True)
    db.restore(tmp_path, keyspaces=["orders"], replace=True)
    assert dict(db.keyspace("orders").scan()) == ORDERS
    assert db.status().healthy
    assert "orders" in db.backup(tmp_path, incremental=True).keyspaces


def test_the_restore_of_a_whole_cluster_can_be_repeated(cluster, tmp_path):
    db = cluster.client()
    kill_a_restore(db, tmp_path, keyspaces=())
    with pytest.raises(BackupError, match="no backup was taken"):
        db.backup(tmp_path)
    db.restore(tmp_path, replace=True)
    assert dict(db.keyspace("orders").scan()) == ORDERS


def test_only_accepting_the_keyspace_removes_its_flag(cluster, tmp_path):
    db = cluster.client()
    kill_a_restore(db, tmp_path)
    assert db.alter_keyspace("orders", acks="all").is_incomplete
    db.accept_keyspace("orders")
    assert db.status().healthy
    assert "orders" in db.backup(tmp_path).keyspaces
