"""A partition without a complete replica serves nothing, until an operator gives its keys up."""

import pytest

from kvstore.errors import KvError
from kvstore.testing import SimCluster

MODES = ("multileader", "leaderless")


def lose_disks(cluster, nodes):
    cluster.kill(*nodes)
    for node in nodes:
        cluster.wipe(node)
        cluster.start(node, wait=False)
    cluster.sleep(10)


@pytest.mark.detects("empty-leaders-wait", "empty-leaderless-replicas-wait", "lost-partitions-take-no-writes")
@pytest.mark.parametrize(("nodes", "replicas"), [(3, 1), (5, 2)])
def test_a_partition_that_has_lost_all_disks_waits_for_the_operator(nodes, replicas):
    with SimCluster(nodes, seed=1) as cluster:
        db = cluster.client()
        for mode in MODES:
            db.create_keyspace(mode, mode=mode, replicas=replicas, partitions=1)
            db.keyspace(mode).put("balance", b"100")
            lose_disks(cluster, [replica.id for replica in db.keyspace(mode).where("balance").replicas])

            with pytest.raises(KvError):
                db.keyspace(mode).get("balance", timeout=2)
            with pytest.raises(KvError):
                db.keyspace(mode).put("other", b"1", write=1, timeout=2)
            status = db.status()
            assert not status.healthy
            advice = "only replica of some partitions: kvstore cluster recover" if replicas == 1 else "cluster recover"
            assert any(advice in problem for report in status.nodes for problem in report["problems"])

            assert db.cluster.recover().needs_timeline
            db = cluster.client()
            assert db.keyspace(mode).get("balance") is None
            db.keyspace(mode).put("balance", b"0")
            db.cluster.wait()
            cluster.settle()
            assert db.status().healthy
            db.drop_keyspace(mode)


@pytest.mark.detects("new-partitions-avoid-lost-disks")
def test_a_new_keyspace_gets_no_only_replica_on_a_node_that_recovers():
    with SimCluster(5, seed=1) as cluster:
        db = cluster.client()
        cluster.kill("n2")  # the metadata on n3 cannot recover without an answer from every voter
        lose_disks(cluster, ["n3"])
        for mode in MODES:
            db.create_keyspace(mode, mode=mode, replicas=1, partitions=8)
        cluster.start("n2")
        cluster.wait_ready()

        values = {b"%d" % number: b"value" for number in range(40)}
        for mode in MODES:
            db.keyspace(mode).put_many(values)

        # A node that has recovered knows that later keyspaces were not on its lost disk.
        db.create_keyspace("later", mode="leaderless", replicas=1, partitions=8)
        assert ["n3"] in [list(each.replicas) for each in db.keyspace("later").partitions()]
        db.keyspace("later").put_many(values)


def test_a_new_keyspace_gets_no_only_replica_on_a_node_whose_disk_is_being_replaced():
    with SimCluster(3, seed=1) as cluster:
        db = cluster.client()
        cluster.stop("n3")
        cluster.wipe("n3")
        cluster.sleep(5)
        for mode in MODES:
            db.create_keyspace(mode, mode=mode, replicas=1, partitions=4)
        cluster.start("n3")

        for mode in MODES:
            db.keyspace(mode).put_many({b"%d" % number: b"value" for number in range(40)})


def test_a_replica_takes_no_write_after_it_has_lost_the_source_of_its_copy():
    with SimCluster(5, seed=1) as cluster:
        db = cluster.client()
        db.create_keyspace("carts", mode="leaderless", replicas=2, partitions=1)
        carts = db.keyspace("carts")
        for part in range(8):
            carts.put_many({f"{part}/{number}": bytes(20_000) for number in range(100)}, write="all")

        copying, source = (replica.id for replica in carts.where("ann").replicas)
        cluster.kill(copying)
        cluster.wipe(copying)
        cluster.slow(source, 200)
        cluster.start(copying, wait=False)
        cluster.sleep(3)
        cluster.heal()
        lose_disks(cluster, [source])

        with pytest.raises(KvError):
            carts.put("ann", b"tea", write=1)
