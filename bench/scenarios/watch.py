"""`bench watch`: the delay from a write to its watchers, and the CPU cost of a thousand idle watchers.

One process writes at a steady rate, however long the responses take, and watches its own writes: the delay is from the
call of `put` to the event. The nodes' CPU is measured without other watchers, and again while many watch keys that are
never written; both with and without writes. The first line has the writes before any watch, when no feed is retained.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from time import perf_counter, perf_counter_ns
from typing import Any

import click

from bench.harness.processes import cpu_seconds
from bench.load import folder_option, mode_option, output_option, partitions_option, print_figures
from bench.stores.kvstore_cluster import KvstoreCluster
from bench.stores.kvstore_load import KEYSPACE
from kvstore.benchmark.latencies import Latencies
from kvstore.client.api.client import AsyncClient
from kvstore.client.api.space import AsyncSpace

Keys = AsyncSpace[bytes]

TICK_S = 0.005
KEYS = 10_000
SETTLING_S = 1.0
MICROS = 1_000


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchResult:
    """The result of one combination of write rate and number of idle watchers."""

    writes_per_s: int
    idle_watchers: int
    events: int
    p50_ms: float
    p99_ms: float
    node_cpu: float
    """Average number of busy cores, all nodes together."""


async def _write(db: Keys, per_s: int, seconds: float) -> None:
    """Write at a fixed rate (open loop), without waiting for late responses."""
    begun, sent, puts = perf_counter(), 0, set[asyncio.Task[object]]()
    while (now := perf_counter() - begun) < seconds:
        for number in range(sent, int(now * per_s)):
            put = asyncio.ensure_future(db.put(f"w{number % KEYS}", b"%d" % perf_counter_ns()))
            puts.add(put)
            put.add_done_callback(puts.discard)
        sent = int(now * per_s)
        await asyncio.sleep(TICK_S)
    await asyncio.gather(*puts)


async def _listen(db: Keys, delays: Latencies, begun: asyncio.Event) -> None:
    async with db.watch(prefix="w") as events:
        begun.set()
        async for event in events:
            delays.add((perf_counter_ns() - int(event.value or b"0")) // MICROS)


@asynccontextmanager
async def _idle_watchers(url: str, count: int) -> AsyncIterator[None]:
    """Open this many watches on keys that are never written."""
    async with AsyncClient(url) as client:
        db = client.keyspace(KEYSPACE)
        watches = [db.watch(f"idle:{number}") for number in range(count)]
        await asyncio.gather(*(watch.begin() for watch in watches))
        tasks = [asyncio.ensure_future(anext(watch)) for watch in watches]
        await asyncio.sleep(SETTLING_S)
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


async def _node_cores(db: Keys, pids: Sequence[int], per_s: int, seconds: float) -> float:
    """Write at this rate, and return the average number of cores that the nodes use meanwhile."""
    spent = cpu_seconds(pids)
    since = perf_counter()
    await (_write(db, per_s, seconds) if per_s else asyncio.sleep(seconds))
    return round((cpu_seconds(pids) - spent) / (perf_counter() - since), 3)


async def measure(url: str, pids: Sequence[int], per_s: int, idle: int, seconds: float) -> WatchResult:
    """Measure one line of the table."""
    delays, begun = Latencies(), asyncio.Event()
    async with AsyncClient(url) as client, _idle_watchers(url, idle):
        db = client.keyspace(KEYSPACE)
        listening = asyncio.ensure_future(_listen(db, delays, begun))
        await begun.wait()
        cores = await _node_cores(db, pids, per_s, seconds)
        await asyncio.sleep(TICK_S * 20)
        listening.cancel()
        await asyncio.gather(listening, return_exceptions=True)
    p50, p99 = (delays.percentile(share) / 1_000 for share in (0.5, 0.99))
    return WatchResult(
        writes_per_s=per_s, idle_watchers=idle, events=len(delays), p50_ms=p50, p99_ms=p99, node_cpu=cores
    )


async def _measure_unwatched(db: Keys, pids: Sequence[int], per_s: int, seconds: float) -> WatchResult:
    await db.put_many({f"w{number}": b"0" for number in range(KEYS)})
    cores = await _node_cores(db, pids, per_s, seconds)
    return WatchResult(writes_per_s=per_s, idle_watchers=0, events=0, p50_ms=0, p99_ms=0, node_cpu=cores)


async def _measure_all(
    cluster: KvstoreCluster, mode: str, partitions: int, per_s: int, idle: int, seconds: float
) -> list[WatchResult]:
    url = cluster.running().url
    settings: dict[str, Any] = {} if mode == "leader" else {"mode": mode, "conflicts": "lww"}
    async with AsyncClient(url) as client:
        await client.create_keyspace(KEYSPACE, partitions=partitions, **settings)
        unwatched = await _measure_unwatched(client.keyspace(KEYSPACE), cluster.pids, per_s, seconds)
    lines = [(rate, count) for rate in (0, per_s) for count in sorted({0, idle})]
    return [unwatched, *[await measure(url, cluster.pids, rate, count, seconds) for rate, count in lines]]


def cells_of(figure: WatchResult) -> list[str]:
    times = [f"{ms:.1f}" if figure.events else "–" for ms in (figure.p50_ms, figure.p99_ms)]
    cores = f"{figure.node_cpu:.3f}"
    return [f"{figure.writes_per_s:,}", f"{figure.idle_watchers:,}", f"{figure.events:,}", *times, cores]


@click.command("watch")
@click.option("--rate", type=click.IntRange(1), default=5_000, show_default=True, help="Writes a second.")
@click.option("--idle", type=click.IntRange(0), default=1_000, show_default=True, help="Idle watchers, of other keys.")
@mode_option
@partitions_option
@click.option(
    "--seconds", type=click.FloatRange(0.1), default=10.0, show_default=True, help="Duration of each measurement."
)
@click.option("--nodes", type=click.IntRange(1), default=3, show_default=True)
@folder_option
@output_option
def command(
    rate: int, idle: int, mode: str, partitions: int, seconds: float, nodes: int, folder: Path | None, output: str
) -> None:
    """Measure the delay from a write to its watchers, and the cost of idle watchers.

    The delay is from the call of `put` to the event, in the process that writes. `node cores`: CPU of all nodes
    together.
    """
    with KvstoreCluster(nodes, folder) as cluster:
        figures = asyncio.run(_measure_all(cluster, mode, partitions, rate, idle, seconds))
    head = ["writes/s", "idle watchers", "events", "p50 ms", "p99 ms", "node cores"]
    print_figures(figures, head, cells_of, folder, output)
