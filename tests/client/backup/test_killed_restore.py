"""A killed restore of an old release may have left an incomplete keyspace under its final name."""

from functools import partial

import pytest

from kvstore.client.api import client
from kvstore.errors import BackupError
from kvstore.testing import SimCluster

ORDERS = {b"%d" % number: b"paid" for number in range(100)}


def kill_a_restore(db, target, mode="leader"):
    """Back up the cluster, and put an incomplete keyspace with half of the keys in the place of `orders`."""
    db.create_keyspace("orders", mode=mode, partitions=2)
    db.keyspace("orders").put_many(ORDERS)
    db.backup(target)
    db.drop_keyspace("orders")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(client, "build_message", partial(client.build_message, is_incomplete=True))
        db.create_keyspace("orders", mode=mode, partitions=2)
    db.keyspace("orders").put_many(dict(list(ORDERS.items())[:50]))


@pytest.fixture
def cluster():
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
    db.drop_keyspace("default")
    kill_a_restore(db, tmp_path)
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
