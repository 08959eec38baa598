"""A leader that finds a damaged row of outcomes while it admits a write."""

import pytest

from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import OUTCOME_RUNS
from kvstore.testing import SimCluster

PAIRS = {b"key:%d" % i: b"old" for i in range(50)}


def put(db):
    db.put(b"key:1", b"new")


def put_many(db):
    db.put_many(dict.fromkeys(list(PAIRS)[:5], b"new"))


def commit(db):
    with db.transaction() as tx:
        tx.put(b"key:1", b"new")
        tx.put(b"key:2", b"new")


@pytest.mark.parametrize("write", [put, put_many, commit])
def test_the_write_succeeds_and_the_leader_is_repaired(write):
    with SimCluster(seed=1) as cluster:
        db = cluster.client()
        db.put_many(PAIRS)
        cluster.sleep(5)
        for name in cluster.nodes:  # a restart empties the windows of clients, so that their rows are read
            cluster.stop(name)
            cluster.start(name)
        cluster.sleep(30)
        partition_id, nodes = db.where(b"key:1").group, [machine.node for machine in cluster._cluster.machines.values()]
        (leader,) = (node for node in nodes if node.replicas.partition(partition_id).raft.is_leader)
        batch = DiskBatch()
        for key, row in leader.engine.scan(OUTCOME_RUNS, OUTCOME_RUNS + b"\xff"):
            batch.put(key, row[:-1] + bytes([row[-1] ^ 1]))
        leader.engine.commit(batch)

        write(db)
        cluster.sleep(5)
        assert all(machine.is_up for machine in cluster._cluster.machines.values())
        assert any("outcomes" in line for line in leader.damage)
        assert leader.replicas.partition(partition_id).state.rows.read(b"key:1")[1] == b"new"
        assert len(db.history(b"key:1")) == 2
