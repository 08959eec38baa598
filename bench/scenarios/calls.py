"""`bench calls`: the throughput of calls with a few keys, of short scans and of locks, beside single gets and puts."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from random import Random

import click
import uvloop

from bench.harness.processes import cpu_seconds
from bench.harness.workload import VALUE_BYTES, key_of
from bench.load import exit_on_failure, folder_option, mode_option, nodes_option, output_option, print_figures
from bench.stores.kvstore_cluster import KvstoreCluster
from kvstore.client.api.client import AsyncClient
from kvstore.client.api.space import AsyncSpace
from kvstore.client.arguments.options import ReplicationMode

HEAD = ("call", "calls/s", "node µs/call", "client µs/call", "÷ get or put")
KEYS = 20_000
VALUE = bytes(VALUE_BYTES)
Call = Callable[[AsyncSpace[bytes], Callable[[], bytes]], Awaitable[object]]
"""Gets the keyspace, and a function that draws a key."""


async def scan(db: AsyncSpace[bytes], prefix: bytes = b"", start: bytes = b"", limit: int | None = None) -> None:
    async for _ in db.scan(prefix, start=start, limit=limit):
        pass


async def lock(db: AsyncSpace[bytes], name: bytes) -> None:
    async with db.lock(name):
        pass


async def read_in_transaction(db: AsyncSpace[bytes], keys: list[bytes]) -> None:
    async with db.transaction() as transaction:
        for key in keys:
            await transaction.get(key)


READS: dict[str, Call] = {
    "get": lambda db, key: db.get(key()),
    "get_many of 4": lambda db, key: db.get_many([key() for _ in range(4)]),
    "scan of a prefix with 10": lambda db, key: scan(db, key()[:-1]),
    "scan with limit 10": lambda db, key: scan(db, start=key(), limit=10),
    "transaction that reads 4": lambda db, key: read_in_transaction(db, [key() for _ in range(4)]),
}
WRITES: dict[str, Call] = {
    "put": lambda db, key: db.put(key(), VALUE),
    "put of one of 10 keys": lambda db, key: db.put(key()[-1:], VALUE),
    "put_many of 4": lambda db, key: db.put_many({key(): VALUE for _ in range(4)}),
    "increment": lambda db, key: db.increment(b"number:" + key()),
    "lock and release": lambda db, key: lock(db, b"lock:" + key()),
}
NEED_LEADER = ("transaction that reads 4", "increment", "lock and release")


@dataclass(frozen=True, slots=True)
class CallCost:
    call: str
    calls_per_s: float
    node_cpu_us: float
    client_cpu_us: float
    ratio: float
    """Calls a second, divided by those of `get` for reads, and of `put` for writes."""


async def repeat(db: AsyncSpace[bytes], call: Call, rng: Random, until: float) -> int:
    """Return the number of calls."""
    calls = 0
    while not calls or time.perf_counter() < until:
        await call(db, lambda: key_of(rng.randrange(KEYS)))
        calls += 1
    return calls


async def measure(cluster: KvstoreCluster, mode: ReplicationMode, outstanding: int, seconds: float) -> list[CallCost]:
    costs, rng = [], Random(1)
    async with AsyncClient(cluster.running().url) as client:
        if mode != "leader":
            await client.create_keyspace(mode, mode=mode, conflicts="lww")
        db = client if mode == "leader" else client.keyspace(mode)
        await db.put_many(dict.fromkeys(map(key_of, range(KEYS)), VALUE), timeout=60)
        for kinds in (READS, WRITES):
            floor = 0.0
            for name, call in kinds.items():
                if mode != "leader" and name in NEED_LEADER:
                    continue
                began, node_s, client_s = time.perf_counter(), cpu_seconds(cluster.pids), time.process_time()
                calls = sum(await asyncio.gather(*(repeat(db, call, rng, began + seconds) for _ in range(outstanding))))
                rate = calls / (time.perf_counter() - began)
                node_s, client_s = cpu_seconds(cluster.pids) - node_s, time.process_time() - client_s
                floor = floor or rate
                costs.append(CallCost(name, rate, node_s * 1e6 / calls, client_s * 1e6 / calls, rate / floor))
    return costs


def cells_of(cost: CallCost) -> list[str]:
    figures = (cost.calls_per_s, cost.node_cpu_us, cost.client_cpu_us)
    return [cost.call, *(f"{figure:,.0f}" for figure in figures), f"{cost.ratio:.3f}"]


@click.command("calls")
@click.option("--outstanding", type=click.IntRange(1, 10_000), default=64, show_default=True, help="Concurrent calls.")
@click.option("--seconds", type=click.FloatRange(0.01), default=8.0, show_default=True, help="For each kind of call.")
@mode_option
@nodes_option
@folder_option
@output_option
def command(
    mode: ReplicationMode, outstanding: int, seconds: float, nodes: int, folder: Path | None, output: str
) -> None:
    """Measure calls with a few keys, short scans, increments and locks, beside single gets and puts.

    A keyspace without a leader has last writer wins.
    """
    with exit_on_failure("calls"), KvstoreCluster(nodes, folder) as cluster:
        costs = uvloop.run(measure(cluster, mode, outstanding, seconds))
    print_figures(costs, HEAD, cells_of, folder, output)
