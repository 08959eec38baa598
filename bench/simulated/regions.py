"""`bench regions`: the latency of each mode for a client in each of three regions.

Whole nodes and real clients run in the simulator, in virtual time. Each region has one node, and A is the leader zone.
The clients are not configured with their zones, so they have to find the near node themselves.
"""

import json
from collections.abc import Callable, Sequence
from itertools import combinations
from statistics import median
from typing import NamedTuple

import click

from bench.harness.report import OUTPUTS, print_table
from kvstore.client.arguments.options import ReplicationMode
from kvstore.client.sync.client import Client
from kvstore.testing import SimCluster

ROUND_TRIPS_MS = (80, 220, 160)
WARM_UP_ROUNDS = 20
LEADER_ZONE = "z0"
"""The zone of the first simulated node."""
SETTLE_S = 15
"""Time for the leaders to move there."""


class Operation(NamedTuple):
    """A row of the result. `call` gets a key that exists."""

    name: str
    call: Callable[[Client, str], object]


def _read_and_write(db: Client, key: str) -> None:
    with db.transaction() as transaction:
        transaction.get(key)
        transaction.put(key, b"changed")


PUT = Operation("put", lambda db, key: db.put(key, b"value"))
GET = Operation("get", lambda db, key: db.get(key))
DELETE = Operation("delete", lambda db, key: db.delete(key))
OPERATIONS: dict[ReplicationMode, tuple[Operation, ...]] = {
    "leader": (
        PUT,
        GET,
        Operation("get from a follower", lambda db, key: db.get(key, consistency="follower")),
        Operation("transaction: get and put", _read_and_write),
    ),
    "leaderless": (PUT, GET, DELETE),
    "multileader": (PUT, GET, DELETE),
}


def measure(
    mode: ReplicationMode, round_trips_ms: Sequence[int], calls: int, seed: int, *, lease_reads: bool
) -> dict[str, list[float]]:
    """Return the median milliseconds of each operation of a mode, in each region."""
    medians: dict[str, list[float]] = {operation.name: [] for operation in OPERATIONS[mode]}
    raft = {"leader_zone": LEADER_ZONE, "lease_reads": lease_reads}
    with SimCluster(seed=seed, mode=mode, settings={"raft": raft}) as cluster:
        pairs = combinations(map(cluster.zone_of, cluster.nodes), 2)
        for pair, round_trip_ms in zip(pairs, round_trips_ms, strict=True):
            cluster.set_distance(*pair, round_trip_ms=round_trip_ms)
        cluster.sleep(SETTLE_S)
        for node in cluster.nodes:
            db = cluster.client(near=node, zone=None)
            for number in range(WARM_UP_ROUNDS):
                db.put(f"warm-up/{node}/{number}", b"value")
                db.get("warm-up", consistency="follower" if mode == "leader" else None)
            for operation in OPERATIONS[mode]:
                times_ms = [_time_ms(cluster, db, operation, f"{node}/{number}") for number in range(calls)]
                medians[operation.name].append(round(median(times_ms), 1))
    return medians


def _time_ms(cluster: SimCluster, db: Client, operation: Operation, key: str) -> float:
    began = cluster.now
    operation.call(db, key)
    return 1000 * (cluster.now - began)


@click.command("regions")
@click.option(
    "--round-trips",
    type=click.IntRange(0, 400),
    nargs=3,
    default=ROUND_TRIPS_MS,
    show_default=True,
    help="Milliseconds between the regions A and B, A and C, B and C.",
)
@click.option("--calls", type=click.IntRange(1), default=21, show_default=True, help="Calls for each figure.")
@click.option("--lease-reads", is_flag=True, help="Set raft.lease_reads on all nodes.")
@click.option("--seed", type=int, default=1, show_default=True)
@click.option("-o", "--output", type=click.Choice(OUTPUTS), default="table", show_default=True)
def command(round_trips: tuple[int, ...], calls: int, lease_reads: bool, seed: int, output: str) -> None:
    """Measure the median latency of each mode for clients in three regions. The leaders are in region A.

    Runs in virtual time, so the speed of the machine does not matter.
    """
    results = {mode: measure(mode, round_trips, calls, seed, lease_reads=lease_reads) for mode in OPERATIONS}
    if output == "json":
        click.echo(json.dumps(results))
        return
    rows = [
        [mode, name, *(f"{ms:,.0f}" for ms in times_ms)]
        for mode, medians in results.items()
        for name, times_ms in medians.items()
    ]
    print_table(["mode", "operation", "A ms", "B ms", "C ms"], rows)
