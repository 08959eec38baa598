"""The position of a disk reaches the nodes that rely on a write long before the next heartbeat, and no others."""

import pytest
from kvstore.sim.faults import CopyDisk, Restart, RestoreDisk

from kvstore.testing import SimCluster

RARE_HEARTBEATS = {"raft": {"heartbeat_ms": 1_000, "election_timeout_ms_min": 2_000, "election_timeout_ms_max": 3_000}}
REPORT_S = 0.04


def known_position(observer, machine):
    return observer.node.liveness.peers[machine.name].disks[machine.incarnation].position


def is_noticed(cluster, machine):
    """Restore the copy of a disk, and return whether its node finds out."""
    incarnation = machine.incarnation
    cluster.inject(RestoreDisk(machine.name))
    cluster.inject(Restart((machine.name,)))
    cluster.sleep(2.5)
    return machine.incarnation != incarnation


@pytest.mark.detects("replicas-learn-disk-positions")
@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
def test_only_the_replicas_learn_of_a_write_and_prove_a_rollback(mode):
    lines = []
    with SimCluster(9, seed=1, mode=mode, partitions=1, settings=RARE_HEARTBEATS, on_line=lines.append) as cluster:
        db = cluster.client()
        db.put("key", b"old")
        cluster.sleep(6)
        names = db.partitions()[0].replicas
        replicas = [cluster._cluster.machines[name] for name in names]
        cluster.inject(CopyDisk(names[0]))

        lines.clear()
        db.put("key", b"new")
        cluster.sleep(REPORT_S)

        receivers = {line.split(" -> ")[1].split()[0] for line in lines if " -> " in line and "extra=True" in line}
        assert receivers == set(names)
        for machine in replicas:
            positions = {known_position(other, machine) for other in replicas if other is not machine}
            assert positions == {machine.node.history.persisted}
        assert is_noticed(cluster, replicas[0])


@pytest.mark.detects("lone-replicas-report-disk-positions")
def test_a_rollback_is_noticed_after_a_write_that_no_other_replica_has():
    with SimCluster(3, seed=1, mode="leaderless", partitions=1, replicas=1, settings=RARE_HEARTBEATS) as cluster:
        db = cluster.client()
        db.put("key", b"old")
        cluster.sleep(6)
        (name,) = db.partitions()[0].replicas
        cluster.inject(CopyDisk(name))

        db.put("key", b"new")
        cluster.sleep(REPORT_S)

        assert is_noticed(cluster, cluster._cluster.machines[name])
