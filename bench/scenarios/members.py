"""`bench members`: what a change of members costs in time, in copied bytes, and for the clients.

Each change gets a fresh cluster with all keys loaded. A closed loop of puts and gets runs first for `--seconds`, and
then for as long as the change takes.

join      a node joins, and gets its share of the replicas; that begins 5 s later
replace   a node is killed; a new one joins, and is declared its successor
split     the keyspace is spread over the Raft groups of all nodes, which copies nothing

split-leader, split-leaderless, split-multileader
          a keyspace of that mode goes from one partition to eight. The time ends at the switch, the load 5 s later
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple, cast

import click
import uvloop

from bench.harness.processes import ProcessGone, memory_of
from bench.harness.report import print_progress_line
from bench.harness.workload import LoadFailed, OperationSource
from bench.load import exit_on_failure, folder_option, output_option, partitions_option, print_figures
from bench.scenarios.fill import LatencyRecorder, wait_for_flushes
from bench.stores.kvstore_cluster import KvstoreCluster
from bench.stores.kvstore_load import KEYSPACE, LAST_WRITER_WINS, Call, LoadTarget, drive, preload, put_or_get
from kvstore.client.api.client import AsyncClient
from kvstore.client.arguments.options import ReplicationMode
from kvstore.local.cluster import ProcessCluster

HEAD: Final = (
    "change", "seconds", "moved MB", "minimum MB", "ratio",
    "ops/s", "before", "p99 ms", "before", "longest ms", "errors", "heap MB", "before",
)  # fmt: skip
NODES: Final = 3
CHANGE_TIMEOUT_S: Final = 1_800.0
QUIET_S: Final = 2.0
SPLIT_MODES: Final = {"split-leader": "leader", "split-leaderless": "leaderless", "split-multileader": "multileader"}
SPLIT_PARTITIONS: Final = 8
AFTER_SWITCH_S: Final = 5.0
"""The nodes open the new partitions and delete the old one after the switch, which clients may notice."""
MEMORY_INTERVAL_S: Final = 0.1


class Copied(NamedTuple):
    """The bytes that a change has copied, and those of the rows that the new node has in the end."""

    moved: int = 0
    minimum: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The options of the command."""

    key_count: int
    partitions: int
    outstanding: int
    seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeResult:
    """One change, and the load during and before it."""

    change: str
    seconds: float
    moved_mb: float
    minimum_mb: float
    ops_per_s: float
    ops_per_s_before: float
    p99_ms: float
    p99_ms_before: float
    longest_ms: float
    errors: int
    heap_mb: float
    """The peak of a node's anonymous memory."""
    heap_mb_before: float


class Load(NamedTuple):
    """The calls of the clients in some time, and the peak of a node's anonymous memory in it."""

    calls: LatencyRecorder
    seconds: float
    heap_mb: float


async def join(cluster: ProcessCluster, client: AsyncClient) -> Copied:
    """Add a node, which gets its share by itself."""
    return await _await_replicas(client, await asyncio.to_thread(cluster.add_node))


async def replace(cluster: ProcessCluster, client: AsyncClient) -> Copied:
    """Replace the last node, whose replicas have to be copied once."""
    lost = (await client.cluster.plan()).members[-1]
    await asyncio.to_thread(cluster.kill, lost.node)
    node = await asyncio.to_thread(cluster.add_node)
    async for plan in client.cluster.progress(timeout=CHANGE_TIMEOUT_S):
        if not any(member.node == lost.node and member.is_up for member in plan.members):
            break
    await client.cluster.replace(lost.node, node)
    await client.cluster.commit()
    return await _await_replicas(client, node)


async def split(cluster: ProcessCluster, client: AsyncClient) -> Copied:
    """Hand the partitions over in equal parts to the groups that the nodes lead."""
    for number, partition in enumerate(await client.keyspace(KEYSPACE).partitions()):
        await client.hand_over(partition.group, cluster.nodes[number % NODES], timeout=CHANGE_TIMEOUT_S)
    return Copied()


async def add_partitions(cluster: ProcessCluster, client: AsyncClient) -> Copied:
    """Let each replica divide its rows. None of them crosses the network."""
    await client.alter_keyspace(KEYSPACE, partitions=SPLIT_PARTITIONS, timeout=CHANGE_TIMEOUT_S)
    return Copied()


Change = Callable[[ProcessCluster, AsyncClient], Awaitable[Copied]]
CHANGES: Final[dict[str, Change]] = {
    "join": join,
    "replace": replace,
    "split": split,
    **dict.fromkeys(SPLIT_MODES, add_partitions),
}


async def _await_replicas(client: AsyncClient, node: str) -> Copied:
    """Wait until a new node has replicas, and no more moves are due."""
    moved = 0
    async for plan in client.cluster.progress(timeout=CHANGE_TIMEOUT_S):
        moved = max(moved, plan.bytes_done + sum(move.bytes_copied for move in plan.running))
        new = next((member for member in plan.members if member.node == node), None)
        if plan.is_settled and new is not None and new.replicas:
            return Copied(moved, new.bytes)
    raise AssertionError("the plans never end")


async def _peak_heap_mb(pids: tuple[int, ...], work: asyncio.Task[Any]) -> float:
    peak_mb = 0.0
    while not work.done():
        for pid in pids:
            with suppress(ProcessGone):  # a replacement kills one
                peak_mb = max(peak_mb, memory_of([pid]).heap_mb)
        await asyncio.wait([work], timeout=MEMORY_INTERVAL_S)
    return peak_mb


async def _load_during(
    work: asyncio.Task[Any], db: LoadTarget, source: OperationSource, outstanding: int, pids: tuple[int, ...]
) -> Load:
    def calls() -> Iterator[Call]:
        for key, value in source.operations():
            if work.done():
                return
            yield put_or_get(db, key, value)

    recorder = LatencyRecorder()
    began = time.perf_counter()
    _, heap_mb = await asyncio.gather(drive(calls(), outstanding, recorder), _peak_heap_mb(pids, work))
    return Load(recorder, time.perf_counter() - began, heap_mb)


async def _timed_change(name: str, cluster: ProcessCluster, client: AsyncClient) -> tuple[Copied, float]:
    began = time.perf_counter()
    copied = await CHANGES[name](cluster, client)
    seconds = time.perf_counter() - began
    if name in SPLIT_MODES:
        await asyncio.sleep(AFTER_SWITCH_S)
    return copied, seconds


async def measure(name: str, cluster: KvstoreCluster, options: Options) -> ChangeResult:
    """Load the keys, and measure the load before and during a change. Raises LoadFailed or KvError."""
    source = OperationSource("mixed", options.key_count, seed=0)
    url = cluster.running().url
    pids = cluster.pids
    async with AsyncClient(url) as client, AsyncClient(url) as operator:
        if name == "split-leader":
            await client.create_keyspace(KEYSPACE, replicas=NODES, partitions=1)
        elif mode := SPLIT_MODES.get(name):
            await client.create_keyspace(
                KEYSPACE, mode=cast(ReplicationMode, mode), replicas=NODES, partitions=1, conflicts=LAST_WRITER_WINS
            )
        else:
            await client.create_keyspace(KEYSPACE, partitions=options.partitions)
        db = client.keyspace(KEYSPACE)
        await preload(db, source)
        await wait_for_flushes(pids, QUIET_S)
        waiting = asyncio.create_task(asyncio.sleep(options.seconds))
        before = await _load_during(waiting, db, source, options.outstanding, pids)
        if before.calls.errors:
            raise LoadFailed(f"{before.calls.errors} calls failed before the change: {before.calls.first_error}")
        change = asyncio.create_task(_timed_change(name, cluster.running(), operator))
        during = await _load_during(change, db, source, options.outstanding, pids)
    if during.calls.errors:
        click.echo(f"the first error: {during.calls.first_error}", err=True)
    copied, seconds = change.result()
    return ChangeResult(
        change=name,
        seconds=round(seconds, 2),
        moved_mb=round(copied.moved / 1e6, 2),
        minimum_mb=round(copied.minimum / 1e6, 2),
        ops_per_s=round(len(during.calls.latencies) / during.seconds),
        ops_per_s_before=round(len(before.calls.latencies) / before.seconds),
        p99_ms=during.calls.latencies.percentile(0.99) / 1_000,
        p99_ms_before=before.calls.latencies.percentile(0.99) / 1_000,
        longest_ms=during.calls.latencies.percentile(1.0) / 1_000,
        errors=during.calls.errors,
        heap_mb=during.heap_mb,
        heap_mb_before=before.heap_mb,
    )


def cells_of(result: ChangeResult) -> list[str]:
    ratio = f"{result.moved_mb / result.minimum_mb:.2f}" if result.minimum_mb else "–"
    sizes = [f"{figure:,.1f}" for figure in (result.seconds, result.moved_mb, result.minimum_mb)]
    rates = [f"{figure:,.0f}" for figure in (result.ops_per_s, result.ops_per_s_before)]
    times = [f"{figure:,.1f}" for figure in (result.p99_ms, result.p99_ms_before, result.longest_ms)]
    memory = [f"{figure:,.0f}" for figure in (result.heap_mb, result.heap_mb_before)]
    return [result.change, *sizes, ratio, *rates, *times, f"{result.errors:,}", *memory]


@click.command("members")
@click.option("--change", "names", type=click.Choice(list(CHANGES)), multiple=True, help="Only these changes.")
@click.option("--keys", "key_count", type=click.IntRange(1), default=1_000_000, show_default=True)
@click.option("--outstanding", type=click.IntRange(1), default=16, show_default=True, help="Concurrent calls.")
@click.option(
    "--seconds", type=click.FloatRange(0.1), default=10.0, show_default=True, help="Of load before the change."
)
@partitions_option
@folder_option
@output_option
def command(
    names: tuple[str, ...],
    key_count: int,
    outstanding: int,
    seconds: float,
    partitions: int,
    folder: Path | None,
    output: str,
) -> None:
    """Measure a join, a replacement and splits on three nodes with values of 100 bytes, while clients read and write.

    `minimum MB` are the rows that the new node holds in the end, by the cluster's estimate;
    `ratio` compares the copied bytes with it. `longest ms` is the slowest call, and so the pause of a split.
    `heap MB` is the peak of anonymous memory on the first three nodes.
    """
    options = Options(key_count=key_count, partitions=partitions, outstanding=outstanding, seconds=seconds)
    results = []
    for name in names or CHANGES:
        with exit_on_failure("members"), KvstoreCluster(NODES, folder) as cluster:
            results.append(uvloop.run(measure(name, cluster, options)))
        print_progress_line(HEAD, cells_of(results[-1]))
    print_figures(results, HEAD, cells_of, folder, output)
