"""`bench soak`: memory and disk space of the nodes over time, under a steady load on a fixed set of keys."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import median
from typing import Any

import click

from bench.harness.processes import memory_of
from bench.harness.report import print_progress_line, row_of
from bench.harness.workload import OPS
from bench.load import (
    Measurement,
    exit_on_failure,
    exit_with_verdict,
    folder_option,
    mode_option,
    nodes_option,
    output_option,
    partitions_option,
    print_figures,
    rate_option,
    run_generator,
)
from bench.stores.kvstore_cluster import KvstoreCluster, steady_settings

HEAD = ("seconds", "ops/s", "p99 ms", "errors", "heap MB", "mapped files MB", "disk MB")
LINES_JUDGED_MIN = 6
GROWTH_DEFAULT = 3.0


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
    node_heaps_mb: tuple[float, ...]
    """The heap of every node."""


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
            node_heaps_mb=tuple(memory_of([pid]).heap_mb for pid in cluster.pids),
        )


def verdict_of(intervals: Sequence[Interval], growth_max: float) -> tuple[bool, str]:
    """Return whether no call failed and no heap grew by more than `growth_max` percent, and a line that says so.

    The first third of the run fills logs and caches. The medians of the other two are compared, since a heap rises and
    falls with each flush.
    """
    if errors := sum(interval.errors for interval in intervals):
        return False, f"failed: {errors:,} calls ended with an error"
    if len(intervals) < LINES_JUDGED_MIN:
        return True, f"no verdict on memory: it needs at least {LINES_JUDGED_MIN} lines"
    third = len(intervals) // 3
    heaps = zip(*(interval.node_heaps_mb for interval in intervals), strict=True)
    medians = [(median(heap[-2 * third : -third]), median(heap[-third:])) for heap in heaps]
    before, after = max(medians, key=lambda pair: pair[1] / pair[0])
    growth = 100 * (after / before - 1)
    is_flat = growth <= growth_max
    return is_flat, (
        f"{'passed: memory is flat' if is_flat else 'failed: memory grows'}. From the middle third of the run to the "
        f"last, the heap that grew most went from {before:.1f} to {after:.1f} MB: {growth:+.1f}%, "
        f"allowed {growth_max:g}%"
    )


def cells_of(interval: Interval) -> list[str]:
    cells = [f"{interval.seconds:,.0f}", f"{interval.ops_per_s:,.0f}", f"{interval.p99_ms:.1f}", str(interval.errors)]
    return cells + [f"{mb:,.0f}" for mb in (interval.heap_mb, interval.files_mb, interval.disk_mb)]


@click.command("soak")
@click.option("--op", type=click.Choice(OPS), default="mixed", show_default=True)
@click.option("--outstanding", type=click.IntRange(1, 65_536), default=24, show_default=True, help="Concurrent calls.")
@rate_option
@click.option("--keys", "key_count", type=click.IntRange(100), default=20_000, show_default=True)
@click.option("--seconds", type=click.FloatRange(0.1), default=60.0, show_default=True, help="Duration of each line.")
@click.option("--lines", type=click.IntRange(1), default=60, show_default=True)
@click.option(
    "--growth",
    type=click.FloatRange(0),
    default=GROWTH_DEFAULT,
    show_default=True,
    help="Percent by which a heap may grow from the middle third of the run to the last.",
)
@mode_option
@partitions_option
@nodes_option
@folder_option
@output_option
def command(
    lines: int, growth: float, mode: str, nodes: int, folder: Path | None, output: str, **parameters: Any
) -> None:
    """Measure memory and disk space over time. Exit status 1 if a heap grows or a call fails.

    Mapped files are page cache, and are not judged.
    """
    measurement, intervals = Measurement(warmup_s=0.0, **parameters), []
    with exit_on_failure("soak"), KvstoreCluster(nodes, folder, settings=steady_settings(mode)) as cluster:
        for interval in soak(cluster, measurement, lines):
            print_progress_line(HEAD, cells_of(interval))
            intervals.append(interval)
    print_figures(intervals, HEAD, cells_of, folder, output)
    exit_with_verdict(*verdict_of(intervals, growth), output)
