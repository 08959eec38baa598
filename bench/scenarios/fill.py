"""`bench fill`: what a put costs, how long calls stall, and the disk space and memory, while a keyspace grows.

Every put has a new key. Batches follow each other without a pause, and a line is measured after each `--step` keys. So
the disk space of a line lacks the rows that wait for their flush. The last line is measured after the flushes.
"""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
import uvloop

from bench.harness.processes import cpu_seconds, memory_of
from bench.harness.report import print_progress_line
from bench.harness.workload import BATCH_PUTS, VALUE_BYTES, FailureCounter, LoadFailed, key_of
from bench.load import exit_on_failure, folder_option, nodes_option, output_option, partitions_option, print_figures
from bench.stores.kvstore_cluster import KvstoreCluster
from bench.stores.kvstore_load import KEYSPACE, PRELOAD_OUTSTANDING, Call, LoadTarget, drive, put_all
from kvstore.benchmark.latencies import Latencies
from kvstore.client.api.client import AsyncClient

HEAD = ("keys", "puts/s", "node µs/put", "p99 ms", "longest ms", "disk MB", "per user byte", "heap MB", "mapped MB")
KEY_NUMBERS = 10**12
SCATTER = 618_033_988_749
"""Has no divisor in common with KEY_NUMBERS, so its multiples are distinct and evenly spread."""
BUSY_CORES_MIN = 0.05
"""A node that uses less CPU than this is not flushing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fill:
    """The options of the command."""

    key_count: int
    step: int
    value_bytes: int
    in_order: bool
    partitions: int
    quiet_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """The puts since the previous line, and the node that takes the most space after them."""

    keys: int
    puts_per_s: float
    node_cpu_us_per_put: float
    p99_ms: float
    longest_ms: float
    """The slowest call."""
    disk_mb: float
    disk_per_user_byte: float
    """Allocated bytes of the data directory, divided by the bytes of keys and values."""
    heap_mb: float
    files_mb: float


class LatencyRecorder(FailureCounter):
    """Records the latency of every call, in microseconds."""

    def __init__(self) -> None:
        super().__init__()
        self.latencies = Latencies()

    def ended(self, latency_ns: int) -> None:
        self.latencies.add(latency_ns // 1_000)


def nth_key(number: int, in_order: bool) -> bytes:
    return key_of(number if in_order else number * SCATTER % KEY_NUMBERS)


def batches(db: LoadTarget, numbers: range, size: int, in_order: bool, batch_puts: int = BATCH_PUTS) -> Iterator[Call]:
    """Yield the calls that write the keys with these numbers. No value repeats, so none can be compressed."""
    for start in range(0, len(numbers), batch_puts):
        keys = [nth_key(number, in_order) for number in numbers[start : start + batch_puts]]
        values = os.urandom(size * len(keys))
        yield put_all(db, {key: values[place * size : (place + 1) * size] for place, key in enumerate(keys)})


async def wait_for_flushes(pids: tuple[int, ...], seconds: float) -> None:
    """Wait until the nodes have been almost idle for `seconds`."""
    quiet_s = 0
    while quiet_s < seconds:
        before = cpu_seconds(pids)
        await asyncio.sleep(1)
        quiet_s = quiet_s + 1 if cpu_seconds(pids) - before < BUSY_CORES_MIN * len(pids) else 0


async def fill(cluster: KvstoreCluster, plan: Fill) -> AsyncIterator[Step]:
    """Write the keys, and yield a line after each step. Raises LoadFailed if a put fails."""
    pids = cluster.pids
    async with AsyncClient(cluster.running().url) as client:
        await client.create_keyspace(KEYSPACE, partitions=plan.partitions, if_absent=True)
        for start in range(0, plan.key_count, plan.step):
            numbers, calls = range(start, min(start + plan.step, plan.key_count)), LatencyRecorder()
            began, cpu_before = time.perf_counter(), cpu_seconds(pids)
            puts = batches(client.keyspace(KEYSPACE), numbers, plan.value_bytes, plan.in_order)
            await drive(puts, PRELOAD_OUTSTANDING, calls)
            seconds, cpu_s = time.perf_counter() - began, cpu_seconds(pids) - cpu_before
            if calls.errors:
                raise LoadFailed(f"{calls.errors} batches after key {start:,} failed, the first: {calls.first_error}")
            if numbers.stop == plan.key_count:
                await wait_for_flushes(pids, plan.quiet_s)
            disk_bytes, memory = cluster.disk_bytes(), memory_of(pids)
            yield Step(
                keys=numbers.stop,
                puts_per_s=round(len(numbers) / seconds),
                node_cpu_us_per_put=round(cpu_s * 1e6 / len(numbers), 1),
                p99_ms=calls.latencies.percentile(0.99) / 1_000,
                longest_ms=calls.latencies.percentile(1.0) / 1_000,
                disk_mb=round(disk_bytes / 1e6, 1),
                disk_per_user_byte=round(disk_bytes / (numbers.stop * (len(key_of(0)) + plan.value_bytes)), 2),
                heap_mb=memory.heap_mb,
                files_mb=memory.files_mb,
            )


async def _collect(steps: AsyncIterator[Step]) -> list[Step]:
    collected = []
    async for step in steps:
        print_progress_line(HEAD, cells_of(step))
        collected.append(step)
    return collected


def cells_of(step: Step) -> list[str]:
    cells = [f"{step.keys:,}", f"{step.puts_per_s:,.0f}", f"{step.node_cpu_us_per_put:.1f}"]
    cells += [f"{figure:,.0f}" for figure in (step.p99_ms, step.longest_ms, step.disk_mb)]
    return [*cells, f"{step.disk_per_user_byte:.2f}", f"{step.heap_mb:,.0f}", f"{step.files_mb:,.0f}"]


in_order_option = click.option("--in-order", is_flag=True, help="Write the keys in ascending order, not scattered.")


@click.command("fill")
@click.option("--keys", "key_count", type=click.IntRange(1), default=1_000_000, show_default=True)
@click.option("--step", type=click.IntRange(1), default=250_000, show_default=True, help="Keys for each line.")
@click.option("--value-bytes", type=click.IntRange(0, 1 << 20), default=VALUE_BYTES, show_default=True)
@in_order_option
@click.option(
    "--quiet",
    "quiet_s",
    type=click.FloatRange(0.0),
    default=6.0,
    show_default=True,
    help="Seconds for which the nodes must be idle before the last line.",
)
@partitions_option
@nodes_option
@folder_option
@output_option
def command(nodes: int, folder: Path | None, output: str, **options: Any) -> None:
    """Write new keys of 16 bytes, in 16 concurrent batches of 100, as fast as possible."""
    with exit_on_failure("fill"), KvstoreCluster(nodes, folder) as cluster:
        steps = uvloop.run(_collect(fill(cluster, Fill(**options))))
    print_figures(steps, HEAD, cells_of, folder, output)
