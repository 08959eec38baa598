"""Measurements of a system whose costs are known exactly."""

from bench.planning.plan_costs import Cost, System
from bench.planning.plan_measurements import BATCH_SIZES, Calibration, Measurements, NodeUsage

SYSTEM = System(
    client=Cost(200, 100),
    leader=Cost(800, 80),
    follower=Cost(400, 60),
    threads=Cost(100, 20),
    fsync=Cost(1_000, 10),
    wake_up_us=0,
    replicas=3,
    quorum=2,
    nodes=3,
    cores=2,
)


def calibration(size, leader_at=0):
    nodes = [NodeUsage(SYSTEM.follower.of(size), SYSTEM.threads.of(size), SYSTEM.fsync.of(size), 0)] * 2
    nodes.insert(leader_at, NodeUsage(SYSTEM.leader.of(size), SYSTEM.threads.of(size), SYSTEM.fsync.of(size), size))
    return Calibration(size, SYSTEM.client.of(size), nodes, p50_us=3_000, p90_us=3_100, other_cpu_share=0)


def measurements(curve=()):
    """The leader changes between the runs."""
    runs = [calibration(size, number % 3) for number, size in enumerate(BATCH_SIZES)]
    return Measurements("leader", 2, 2, 0, 300, runs, list(curve), {"cpu": "synthetic"})
