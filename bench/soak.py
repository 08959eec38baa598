"""`bench soak`: memory and disk space of the nodes over time, under a steady load on a fixed set of keys."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import click

from bench.kvstore_cluster import KvstoreCluster
from bench.load import (
    Measurement,
    exit_on_failure,
    folder_option,
    nodes_option,
    output_option,
    partitions_option,
    print_figures,
    run_generator,
)
from bench.processes import memory_of
from bench.report import print_progress_line, row_of
from bench.workload import OPS

HEAD = ("seconds", "ops/s", "p99 ms", "errors", "heap MB", "mapped files MB", "disk MB")


@dataclass(frozen=True, slots=True, kw_only=True)
class Interval:
    """The load since the previous line, and the node that takes the most space after it."""

    seconds: float
    """Time under load so far."""
    ops_per_s: float
    p99_ms: float
    errors: int
    heap_mb: float
    files_mb: float
    disk_mb: float


def soak(cluster: KvstoreCluster, measurement: Measurement, intervals: int) -> Iterator[Interval]:
    """Run the load this many times on the same cluster, each time with a new client. Raises BenchError."""
    for number in range(1, intervals + 1):
        plan = replace(measurement.plan_for(cluster), preload=number == 1, seed=number)
        result = run_generator(cluster.generator, plan)
        assert result is not None, "the plan has a window"
        row, memory = row_of(cluster.name, plan.op, plan.outstanding, result), memory_of(cluster.pids)
        yield Interval(
            seconds=number * plan.seconds,
            ops_per_s=row.ops_per_s,
            p99_ms=row.p99_ms,
            errors=row.errors,
            heap_mb=memory.heap_mb,
            files_mb=memory.files_mb,
            disk_mb=round(cluster.disk_bytes() / 1e6, 1),
        )


def cells_of(interval: Interval) -> list[str]:
    cells = [f"{interval.seconds:,.0f}", f"{interval.ops_per_s:,.0f}", f"{interval.p99_ms:.1f}", str(interval.errors)]
    return cells + [f"{mb:,.0f}" for mb in (interval.heap_mb, interval.files_mb, interval.disk_mb)]


@click.command("soak")
@click.option("--op", type=click.Choice(OPS), default="mixed", show_default=True)
@click.option("--outstanding", type=click.IntRange(1, 65_536), default=24, show_default=True, help="Concurrent calls.")
@click.option("--keys", "key_count", type=click.IntRange(100), default=20_000, show_default=True)
@click.option("--seconds", type=click.FloatRange(0.1), default=60.0, show_default=True, help="Duration of each line.")
@click.option("--lines", type=click.IntRange(1), default=15, show_default=True)
@partitions_option
@nodes_option
@folder_option
@output_option
def command(
    op: str,
    outstanding: int,
    key_count: int,
    seconds: float,
    lines: int,
    partitions: int,
    nodes: int,
    folder: Path | None,
    output: str,
) -> None:
    """Measure memory and disk space over time. The heap should stay flat; mapped pages are page cache."""
    measurement = Measurement(
        op=op, outstanding=outstanding, seconds=seconds, warmup_s=0.0, key_count=key_count, partitions=partitions
    )
    intervals = []
    with exit_on_failure("soak"), KvstoreCluster(nodes, folder) as cluster:
        for interval in soak(cluster, measurement, lines):
            print_progress_line(HEAD, cells_of(interval))
            intervals.append(interval)
    print_figures(intervals, HEAD, cells_of, folder, output)
