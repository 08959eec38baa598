"""`bench idle`: memory and CPU of nodes without requests, as the number of keyspaces grows."""

import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import click

from bench.compare import CommaList
from bench.harness.processes import cpu_seconds, memory_of
from bench.load import exit_on_failure, folder_option, nodes_option, output_option, partitions_option, print_figures
from bench.stores.kvstore_cluster import KvstoreCluster
from kvstore.client.arguments.options import ReplicationMode
from kvstore.client.sync.client import Client
from kvstore.partitioning.keyspaces import MODES

HEAD = ("keyspaces", "ms to create one", "CPU % of a core", "heap MB", "mapped files MB", "resident MB")
LIMITS = {"partitions_max": 1_000_000}
"""For the modes in which each partition has replicas of its own."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Idle:
    """An idle cluster. CPU and memory are those of the node that takes the most."""

    keyspaces: int
    """Besides the default keyspace."""
    create_ms: float
    """Mean time to create one of the keyspaces since the previous line and to write a key in it."""
    cpu_share: float
    heap_mb: float
    files_mb: float


def measure_all(
    cluster: KvstoreCluster, counts: list[int], mode: ReplicationMode, partitions: int, seconds: float
) -> Iterator[Idle]:
    """Create keyspaces up to each count, wait `seconds` for their flushes, and measure for as long. Raises KvError."""
    pids, created = cluster.pids, 0
    for count in sorted(set(counts)):
        began = time.perf_counter()
        with Client(cluster.running().url) as client:
            for number in range(created, count):
                client.create_keyspace(f"idle{number}", mode=mode, partitions=partitions)
                client.keyspace(f"idle{number}").put("key", b"value")
        create_ms = (time.perf_counter() - began) * 1_000 / (count - created) if count else 0.0
        created = count
        time.sleep(seconds)
        before = [cpu_seconds([pid]) for pid in pids]
        time.sleep(seconds)
        spent = max(cpu_seconds([pid]) - earlier for pid, earlier in zip(pids, before, strict=True))
        memory = memory_of(pids)
        yield Idle(
            keyspaces=count,
            create_ms=round(create_ms, 1),
            cpu_share=round(spent / seconds, 4),
            heap_mb=memory.heap_mb,
            files_mb=memory.files_mb,
        )


def cells_of(idle: Idle) -> list[str]:
    created = f"{idle.create_ms:.1f}" if idle.keyspaces else "–"
    memory = (f"{mb:.0f}" for mb in (idle.heap_mb, idle.files_mb, idle.heap_mb + idle.files_mb))
    return [f"{idle.keyspaces:,}", created, f"{idle.cpu_share * 100:.1f}", *memory]


@click.command("idle")
@click.option(
    "--keyspaces", "counts", type=CommaList(click.IntRange(0)), default="0,50", show_default=True, help="Comma list."
)
@click.option("--mode", type=click.Choice(MODES), default="leader", show_default=True, help="Of the keyspaces.")
@partitions_option
@click.option(
    "--seconds", type=click.FloatRange(0.1), default=6.0, show_default=True, help="Duration of each measurement."
)
@nodes_option
@folder_option
@output_option
def command(
    counts: list[int],
    mode: ReplicationMode,
    partitions: int,
    seconds: float,
    nodes: int,
    folder: Path | None,
    output: str,
) -> None:
    """Measure memory and CPU of an idle node, with each number of keyspaces that hold one key."""
    with exit_on_failure("idle"), KvstoreCluster(nodes, folder, limits=None if mode == "leader" else LIMITS) as cluster:
        figures = list(measure_all(cluster, counts, mode, partitions, seconds))
    print_figures(figures, HEAD, cells_of, folder, output)
