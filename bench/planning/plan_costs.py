"""Service times, fitted to the calibration runs, and what follows from them without queues: the highest rates."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from statistics import fmean
from typing import NamedTuple

from bench.planning.plan_measurements import Calibration, Measurements
from kvstore.client.rpc.request_batch import CALL_OPERATIONS_MAX

SHARES = (0.01, 0.03, 0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.75, 0.9)
"""The rates of the curve, as shares of the predicted capacity."""


class Cost(NamedTuple):
    """The microseconds that a batch takes."""

    fixed_us: float
    per_op_us: float

    def of(self, ops: float) -> float:
        return self.fixed_us + self.per_op_us * ops

    def times(self, factor: float) -> "Cost":
        return Cost(self.fixed_us * factor, self.per_op_us * factor)


def fit(sizes: Sequence[int], times_us: Sequence[float]) -> Cost:
    """Return the cost with the least squares of relative errors, so that large batches do not outweigh small ones.

    Neither part is negative.

    >>> round(fit([1, 10, 100], [210, 300, 1200]).of(50))
    700
    """
    weights = [1 / max(time_us, 1.0) ** 2 for time_us in times_us]
    size, time_us = fmean(sizes, weights), fmean(times_us, weights)
    covariance = fmean([(n - size) * (t - time_us) for n, t in zip(sizes, times_us, strict=True)], weights)
    per_op_us = max(0.0, covariance / fmean([(n - size) ** 2 for n in sizes], weights))
    return Cost(max(0.0, time_us - per_op_us * size), per_op_us)


def times_of(run: Calibration) -> dict[str, float]:
    """Return the microseconds of a batch for each cost of a `System`. The leader is the node that got the most puts."""
    leader, *followers = sorted(run.nodes, key=lambda node: -node.writes)
    return {
        "client": run.client_us,
        "leader": leader.loop_us,
        "follower": fmean(node.loop_us for node in followers),
        "threads": fmean(node.threads_us for node in run.nodes),
        "fsync": fmean(node.fsync_us for node in run.nodes),
    }


@dataclass(frozen=True, slots=True, kw_only=True)
class System:
    """A client and a cluster. Outside leader mode, the leader is the node that the client sends its puts to."""

    client: Cost
    leader: Cost
    follower: Cost
    threads: Cost
    """CPU of a node's other threads. Requests do not wait for it, but it takes cores."""
    fsync: Cost
    wake_up_us: float
    replicas: int
    quorum: int
    nodes: int
    cores: int
    """Shared by the client and all nodes."""
    variation: float = 0.0
    """Standard deviation of the fixed parts, divided by their mean."""
    delay_us: float = 0.0
    """The part of a lone put's latency that the costs do not explain, such as waking processes."""

    @property
    def leaders(self) -> int:
        """With more nodes than replicas every node leads an equal share of the keys."""
        return self.nodes if self.nodes > self.replicas else 1


def system_of(measurements: Measurements) -> System:
    """Fit the costs. Only the calibration runs are used, never the curve."""
    runs = measurements.calibrations
    sizes, times = [run.size for run in runs], [times_of(run) for run in runs]
    client, leader, follower, threads, fsync = (fit(sizes, [run[name] for run in times]) for name in times[0])
    return System(
        client=client,
        leader=leader,
        follower=follower,
        threads=threads,
        fsync=fsync,
        wake_up_us=measurements.wake_up_us,
        replicas=len(runs[0].nodes),
        quorum=measurements.quorum,
        nodes=len(runs[0].nodes),
        cores=measurements.cores,
    )


def fit_errors(measurements: Measurements, system: System) -> dict[str, float]:
    """Return for each cost its largest deviation from a calibration run, as a share of the run's time."""
    runs = [(run.size, times_of(run)) for run in measurements.calibrations]
    return {
        name: max(abs(getattr(system, name).of(size) - times[name]) / max(times[name], 1.0) for size, times in runs)
        for name in runs[0][1]
    }


def limits_of(system: System) -> dict[str, float]:
    """Return the puts per second at which each resource is always busy, with the largest batches, the lowest first."""
    client, leader, follower, threads, fsync = (
        cost.of(CALL_OPERATIONS_MAX) / CALL_OPERATIONS_MAX
        for cost in (system.client, system.leader, system.follower, system.threads, system.fsync)
    )
    loops = leader + follower * (system.replicas - 1)
    demands_us = {
        "the client": client,
        "the cores": (client + loops + threads * system.replicas) / system.cores,
        "a disk": fsync * system.replicas / system.nodes,
    }
    if system.leaders > 1:
        demands_us["a node's event loop"] = loops / system.nodes
    else:
        demands_us |= {"the leader's event loop": leader, "a follower's event loop": follower}
    return {name: 1e6 / us for name, us in sorted(demands_us.items(), key=lambda item: -item[1]) if us}


def bottleneck_of(system: System) -> tuple[str, float]:
    """Return the resource with the lowest limit, and that limit: the capacity."""
    return next(iter(limits_of(system).items()))


def rates_of(system: System) -> list[float]:
    """Return the rates of the curve, with two significant digits."""
    _, capacity = bottleneck_of(system)
    return [float(f"{share * capacity:.2g}") for share in SHARES]


def knee_of(rates: Sequence[float], latencies: Sequence[float]) -> float:
    """Return the rate with the most throughput per latency. Above it, latency grows faster than the rate.

    This ratio is the *power* of Kleinrock, "Power and deterministic rules of thumb for probabilistic problems in
    computer communications" (1979).
    """
    return max(zip(rates, latencies, strict=True), key=lambda point: point[0] / point[1])[0]


def changes_of(system: System, fsync_alone_us: float) -> dict[str, System]:
    """Return the system after each change that a planner may consider."""
    own_disk = system.fsync._replace(fixed_us=min(fsync_alone_us, system.fsync.fixed_us))
    apart = replace(system, cores=2 * (system.nodes + 2), fsync=own_disk)  # no thread waits for a core
    return {
        "none": system,
        "another core": replace(system, cores=system.cores + 1),
        "a disk for each node": replace(system, fsync=own_disk),
        "a disk twice as fast": replace(system, fsync=system.fsync.times(0.5)),
        "another node on this machine": replace(system, nodes=system.nodes + 1),
        "a machine for each process": apart,
        "that, and another node": replace(apart, nodes=system.nodes + 1),
    }
