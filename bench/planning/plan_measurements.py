"""What `bench plan` measures, and its JSON file: calibration runs for the model, and the curve to compare it with."""

import asyncio
import time
from collections.abc import Iterator, Sequence
from itertools import islice, repeat
from typing import Annotated

from msgspec import Meta, Struct

from bench.harness.arrivals import poisson_times
from bench.harness.processes import cpu_seconds
from bench.harness.stages import Stage, run_stages
from bench.harness.workload import CpuSample, FailureCounter, LoadFailed
from bench.load import MODES
from bench.stores.kvstore_cluster import KvstoreCluster, read_metrics
from bench.stores.kvstore_load import Call, count_call, drive_open
from kvstore.benchmark.latencies import Latencies

BATCH_SIZES = (1, 8, 64, 512)
TICK_S = 0.01
"""The smallest CPU time that /proc shows."""
WAKE_UPS, WAKE_UPS_PER_S = 1_000, 2_000
METRICS = (
    "kvstore_disk_commit_seconds_sum",
    "kvstore_disk_commit_seconds_count",
    'kvstore_operations_total{operation="write"}',
)

Positive = Annotated[float, Meta(gt=0)]
NotNegative = Annotated[float, Meta(ge=0)]
Count = Annotated[int, Meta(ge=1)]


class NodeUsage(Struct, frozen=True):
    """What one batch costs a node, on average."""

    loop_us: Positive
    """CPU of the event loop."""
    threads_us: NotNegative
    """CPU of the other threads, which write the journal and the data file."""
    fsync_us: NotNegative
    """Duration of one write that requests wait for."""
    writes: NotNegative
    """Puts that the node got from the client."""


class Calibration(Struct, frozen=True):
    """A run of batches of one size. Each starts when the previous one has ended, so that none waits in a queue."""

    size: Count
    client_us: Positive
    nodes: Annotated[list[NodeUsage], Meta(min_length=2)]
    p50_us: Positive
    p90_us: Positive
    other_cpu_share: NotNegative


class Point(Struct, frozen=True):
    """One rate of the measured curve."""

    stage: Stage
    busy_cores: NotNegative
    """CPU seconds per second of the client and the nodes."""
    other_cpu_share: NotNegative


class Measurements(Struct, frozen=True, forbid_unknown_fields=True):
    mode: str
    cores: Count
    quorum: Count
    """Disks that a put waits for."""
    wake_up_us: NotNegative
    """CPU of the generator for waking up when a call is due."""
    fsync_alone_us: NotNegative
    """An fsync of the disk while nothing else uses it."""
    calibrations: list[Calibration]
    curve: list[Point]
    machine: dict[str, str]

    def __post_init__(self) -> None:
        if self.mode not in MODES:
            raise ValueError(f"expected one of the modes {', '.join(MODES)}")
        sizes, nodes = {run.size for run in self.calibrations}, {len(run.nodes) for run in self.calibrations}
        if 1 not in sizes or len(sizes) < 2:
            raise ValueError("expected calibrations of size 1 and of another size")
        if len(nodes) > 1 or self.quorum > min(nodes):
            raise ValueError("expected the same number of nodes in all calibrations, and no larger quorum")
        if any(min(point.stage.offered_per_s, point.stage.p50_ms, point.stage.p99_ms) <= 0 for point in self.curve):
            raise ValueError("expected a rate and latencies above 0 in each point of the curve")


def _counters(cluster: KvstoreCluster) -> list[list[float]]:
    """Return for each node the CPU seconds of its event loop and of its process, and METRICS."""
    return [
        [cpu_seconds([pid], main_thread=True), cpu_seconds([pid]), *read_metrics(node.http, METRICS)]
        for pid, node in zip(cluster.pids, cluster.running().record.nodes, strict=True)
    ]


def _usage_of(before: Sequence[float], after: Sequence[float], batches: int) -> NodeUsage:
    loop_s, process_s, fsync_s, fsyncs, writes = (end - start for start, end in zip(before, after, strict=True))
    figures = (max(loop_s, TICK_S) / batches, max(0.0, process_s - loop_s) / batches, fsync_s / max(fsyncs, 1))
    loop_us, threads_us, fsync_us = (round(seconds * 1e6, 1) for seconds in figures)
    return NodeUsage(loop_us, threads_us, fsync_us, round(writes / batches, 2))


async def calibrate(cluster: KvstoreCluster, calls: Iterator[Call], size: int, seconds: float) -> Calibration:
    """Send batches of `size` calls, one at a time. Raises LoadFailed if a call fails."""
    tally, latencies_ns = FailureCounter(), Latencies()
    before, start = _counters(cluster), CpuSample.taken(cluster.pids)
    while not latencies_ns or time.perf_counter() < start.at + seconds:
        started_ns = time.perf_counter_ns()
        async with asyncio.TaskGroup() as group:
            for call in islice(calls, size):
                group.create_task(count_call(call, started_ns, tally))
        latencies_ns.add(time.perf_counter_ns() - started_ns)
    spent, batches = CpuSample.taken(cluster.pids).since(start), len(latencies_ns)
    if tally.errors:
        raise LoadFailed(f"{tally.errors} calls failed during the calibration, the first: {tally.first_error}")
    return Calibration(
        size=size,
        client_us=round(spent.own_cpu_s * 1e6 / batches, 1),
        nodes=[_usage_of(*pair, batches) for pair in zip(before, _counters(cluster), strict=True)],
        p50_us=latencies_ns.percentile(0.5) / 1_000,
        p90_us=latencies_ns.percentile(0.9) / 1_000,
        other_cpu_share=round(spent.other_share(), 3),
    )


async def measure_wake_up_us() -> float:
    """Return the CPU time of the generator for a call that does nothing."""

    async def nothing() -> None:
        pass

    started_s, times = time.process_time(), poisson_times(WAKE_UPS_PER_S, time.perf_counter_ns(), seed=0)
    await drive_open((nothing() for _ in range(WAKE_UPS)), zip(times, repeat(FailureCounter())), WAKE_UPS)
    return round((time.process_time() - started_s) * 1e6 / WAKE_UPS, 1)


async def measure_point(cluster: KvstoreCluster, calls: Iterator[Call], rate: float, seconds: float) -> Point:
    """Offer one rate in an open loop."""
    start = CpuSample.taken(cluster.pids)
    (stage,) = await run_stages(calls, [rate], seconds)
    spent = CpuSample.taken(cluster.pids).since(start)
    return Point(stage, round((spent.own_cpu_s + spent.nodes_cpu_s) / spent.at, 2), round(spent.other_share(), 3))
