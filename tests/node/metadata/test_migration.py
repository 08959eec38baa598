"""The migration from format level 1 in clusters with more nodes than replicas."""

import pytest

from kvstore.core import format_levels
from kvstore.planning.ring_plan import single_partitions
from kvstore.testing import SimCluster

VALUES = {b"key:%d" % number: b"value" for number in range(64)}


def sleep_until(cluster, holds):
    for _ in range(120):
        if holds():
            return
        cluster.sleep(0.5)
    pytest.fail("the condition does not hold after a minute")


@pytest.mark.parametrize("nodes", [5, 7])
def test_every_partition_migrates_and_the_planner_accepts_the_new_groups(nodes, monkeypatch):
    monkeypatch.setattr(format_levels, "NEWEST_LEVEL", 1)
    with SimCluster(nodes) as cluster:
        db = cluster.client()
        db.create_keyspace("sessions")
        sessions = db.keyspace("sessions")
        sessions.put_many(VALUES)
        monkeypatch.undo()
        replicas = cluster._cluster.machines["n1"].node.replicas
        sleep_until(cluster, lambda: not any(single_partitions(replicas.ring.keyspaces)))
        assert len(replicas.ring.groups) > nodes
        db.cluster.rebalance()
        db.cluster.commit()
        db.cluster.wait(timeout=120)
        assert dict(sessions.scan()) == VALUES
        assert db.status().healthy
