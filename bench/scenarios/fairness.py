"""`bench fairness`: the latency of a quiet client, alone and beside a client that floods the same node.

The quiet client has one put or get at a time, in a keyspace of its own. The flooding one is another process
(`flood.py`). The cluster has default settings and no users.
"""

import asyncio
import sys
from dataclasses import dataclass
from pathlib import Path
from subprocess import PIPE
from time import perf_counter

import click

from bench.harness.store import StoreFailed
from bench.load import exit_on_failure, folder_option, output_option, print_figures
from bench.scenarios import flood
from bench.stores.kvstore_cluster import KvstoreCluster
from kvstore.benchmark.latencies import Latencies
from kvstore.client.api.client import AsyncClient
from kvstore.core.errors import KvError

PAUSE_S = 0.01
"""Seconds between two requests of the quiet client."""
ALONE = "none"


@dataclass(frozen=True, slots=True, kw_only=True)
class FairnessResult:
    """The quiet client's requests beside one flood."""

    flood: str
    requests: int
    failed: int
    p50_ms: float
    p99_ms: float
    max_ms: float
    flood_per_s: int
    """Keys written or read by the flooding client."""


async def _quiet_requests(db: AsyncClient, seconds: float) -> tuple[Latencies, int]:
    latencies, failed, ends_at = Latencies(), 0, perf_counter() + seconds
    while (began := perf_counter()) < ends_at:
        try:
            await (db.get("quiet") if len(latencies) % 2 else db.put("quiet", bytes(100)))
        except KvError:
            failed += 1
        latencies.add(int((perf_counter() - began) * 1e6))
        await asyncio.sleep(PAUSE_S)
    return latencies, failed


async def _beside_flood(db: AsyncClient, name: str, seconds: float) -> tuple[Latencies, int, int]:
    """Also return the number of flooded keys. The flood goes to the leader of the quiet client's key."""
    leader, (partition,) = (await db.where("quiet")).leader, await db.keyspace(flood.KEYSPACE).partitions()
    address = next(node.client_address for node in await db.nodes() if node.id == leader)
    arguments = ("-m", flood.__name__, address, str(partition.group), name)
    process = await asyncio.create_subprocess_exec(sys.executable, *arguments, stdin=PIPE, stdout=PIPE)
    assert process.stdin is not None and process.stdout is not None, "both are pipes"
    try:
        await process.stdout.readline()
        latencies, failed = await _quiet_requests(db, seconds)
        process.stdin.close()
        if not (flooded := await process.stdout.readline()):
            raise StoreFailed(f"the flood {name!r} ended early")
        return latencies, failed, int(flooded)
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def measure(url: str, name: str, seconds: float) -> FairnessResult:
    async with AsyncClient(url) as db:
        await db.create_keyspace(flood.KEYSPACE, partitions=1)
        await db.put("quiet", b"")
        if name == ALONE:
            (latencies, failed), flooded = await _quiet_requests(db, seconds), 0
        else:
            latencies, failed, flooded = await _beside_flood(db, name, seconds)
    p50, p99, most = (latencies.percentile(share) / 1_000 for share in (0.5, 0.99, 1.0))
    return FairnessResult(
        flood=name,
        requests=len(latencies),
        failed=failed,
        p50_ms=p50,
        p99_ms=p99,
        max_ms=most,
        flood_per_s=round(flooded / seconds),
    )


def cells_of(figure: FairnessResult) -> list[str]:
    times = [f"{ms:,.1f}" for ms in (figure.p50_ms, figure.p99_ms, figure.max_ms)]
    return [figure.flood, f"{figure.requests:,}", f"{figure.failed:,}", *times, f"{figure.flood_per_s:,}"]


@click.command("fairness")
@click.option("--flood", "floods", type=click.Choice(flood.FLOODS), multiple=True, help="By default all of them.")
@click.option(
    "--seconds", type=click.FloatRange(0.1), default=5.0, show_default=True, help="Duration of each measurement."
)
@click.option("--nodes", type=click.IntRange(1), default=1, show_default=True)
@folder_option
@output_option
def command(floods: tuple[str, ...], seconds: float, nodes: int, folder: Path | None, output: str) -> None:
    """Measure the latency of a quiet client, alone and beside a client that floods its node.

    Floods: `calls` sends messages of 20,000 calls, `batches` calls of 1,000 keys, `values` values of 512 KiB,
    `reads` reads such values, `connections` uses 32 sessions, and `unary` has 900 gRPC calls at a time. Each one gets
    a fresh cluster.
    """
    figures = []
    with exit_on_failure("fairness"):
        for name in (ALONE, *(floods or flood.FLOODS)):
            with KvstoreCluster(nodes, folder) as cluster:
                figures.append(asyncio.run(measure(cluster.running().url, name, seconds)))
    head = ["flood", "quiet requests", "failed", "p50 ms", "p99 ms", "max ms", "flood keys/s"]
    print_figures(figures, head, cells_of, folder, output)
