"""`bench compare`: the same load on kvstore and on another store, in turn, in one run, with ratios."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import click

from bench.harness.paired import Rounds, take_turns
from bench.harness.report import (
    Row,
    as_json,
    facts_line,
    load_table,
    machine_facts,
    print_table,
    remarks,
)
from bench.harness.store import MeasuredStore
from bench.harness.workers import WORKER_OPS
from bench.harness.workload import KEY_COUNT_DEFAULT, OPS
from bench.load import (
    NODES_DEFAULT,
    Measurement,
    exit_on_failure,
    folder_option,
    load_keys,
    measure_running,
    output_option,
    partitions_option,
    store_folder,
    warmup_option,
)
lazy from bench.stores.etcd_peer import EtcdCluster
lazy from bench.stores.kvstore_cluster import KvstoreCluster
lazy from bench.stores.pouchdb_peer import PouchdbPair, pouchdb
lazy from bench.stores.valkey_peer import ValkeyServers

OURS = "kvstore"
Starter = Callable[[], MeasuredStore]

rounds_option = click.option(
    "--rounds",
    type=click.IntRange(1),
    help="A fixed number of rounds. Default: until each ratio's interval is within ±10 %, which takes six or more.",
)
rounds_max_option = click.option(
    "--rounds-max", type=click.IntRange(1), default=Rounds().most, show_default=True, help="The limit without --rounds."
)


class CommaList(click.ParamType[list[object]]):
    """A comma-separated list, each element converted and checked by another type."""

    name = "list"

    def __init__(self, item: click.ParamType[Any]) -> None:
        self._item = item

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> list[object]:
        if isinstance(value, list):
            return value
        return [self._item.convert(part.strip(), param, ctx) for part in str(value).split(",")]


def compare(
    starters: Sequence[Starter],
    measurements: Sequence[Measurement],
    rounds: Rounds,
    against: str,
    report: Callable[[Row], None],
) -> list[Row]:
    """Run each load on new stores, which take turns. The store named `against` comes last. Raises BenchError."""
    rows = []
    for measurement in measurements:
        stores = sorted((start() for start in starters), key=lambda store: store.name == against)
        with ExitStack() as running:
            for store in stores:
                load_keys(running.enter_context(store), measurement)
            measure = partial(measure_running, measurement=measurement, preload=False)
            rows += take_turns(stores, measure, against, rounds, report)
    return rows


@contextmanager
def etcd_starters(folder: Path | None) -> Iterator[tuple[list[Starter], str]]:
    """Compare with etcd: three nodes each, and a majority of disks for every write. Raises BenchError."""
    yield _beside_three_nodes(lambda: EtcdCluster(nodes=NODES_DEFAULT, folder=folder), folder)


@contextmanager
def valkey_starters(folder: Path | None) -> Iterator[tuple[list[Starter], str]]:
    """Compare with Valkey: three nodes each, and two disks for every write. Raises BenchError."""
    yield _beside_three_nodes(lambda: ValkeyServers(folder), folder)


def _beside_three_nodes(peer: Starter, folder: Path | None) -> tuple[list[Starter], str]:
    """Return the starters and the peer's version. Raises StoreAbsent before any store is started."""
    return [lambda: KvstoreCluster(nodes=NODES_DEFAULT, folder=folder), peer], peer().version


@contextmanager
def pouchdb_starters(folder: Path | None) -> Iterator[tuple[list[Starter], str]]:
    """Compare with PouchDB: two nodes each that both accept writes and replicate them asynchronously. Raises
    BenchError.
    """
    settings: dict[str, str | int] = {"mode": "multileader", "replicas": 2}
    with pouchdb(folder) as program:
        yield (
            [
                lambda: KvstoreCluster(nodes=2, folder=folder, settings=settings, samples_lag=True),
                lambda: PouchdbPair(program, folder),
            ],
            PouchdbPair.version,
        )


PEERS = {"etcd": etcd_starters, "valkey": valkey_starters, "pouchdb": pouchdb_starters}
KEY_COUNTS = {"etcd": KEY_COUNT_DEFAULT, "valkey": KEY_COUNT_DEFAULT, "pouchdb": 5_000}
"""PouchDB replicates a few hundred documents a second: loading more would take minutes."""


@click.command("compare")
@click.option("--peer", type=click.Choice(list(PEERS)), default="etcd", show_default=True)
@click.option(
    "--op",
    "ops",
    type=CommaList(click.Choice(OPS)),
    default="put",
    show_default=True,
    help="Comma list; rmw reads a key and rewrites it in a transaction, and repeats it after a conflict.",
)
@click.option(
    "--outstanding",
    type=CommaList(click.IntRange(1, 65_536)),
    help="Concurrent calls of one pipelining client; comma list. Default: 64.",
)
@click.option(
    "--workers",
    type=CommaList(click.IntRange(1, 256)),
    help="Instead: processes with a synchronous client and one call at a time; comma list.",
)
@click.option("--seconds", type=click.FloatRange(0.1), default=8.0, show_default=True, help="The measured window.")
@warmup_option
@click.option("--keys", "key_count", type=click.IntRange(100), help="Default: 100,000, with PouchDB 5,000.")
@partitions_option
@click.option(
    "--pipeline",
    type=click.IntRange(1, 65_536),
    default=1,
    show_default=True,
    help="Valkey: calls that are sent together on one connection, with one WAITAOF.",
)
@rounds_option
@rounds_max_option
@folder_option
@output_option
def command(
    peer: str,
    ops: list[str],
    outstanding: list[int] | None,
    workers: list[int] | None,
    seconds: float,
    warmup_s: float,
    key_count: int | None,
    partitions: int,
    pipeline: int,
    rounds: int | None,
    rounds_max: int,
    folder: Path | None,
    output: str,
) -> None:
    """Run the same load on kvstore and on another store. Both keep running, and take turns in random order.

    Compared with etcd or Valkey, kvstore has 3 nodes and a keyspace with default settings. Valkey has a primary and two
    replicas that sync their append-only files, and `WAITAOF 1 1 0` follows each write.

    Compared with PouchDB, two servers with continuous replication, kvstore has two leaders; lag is the time from the
    acknowledgement of a write until it was read at the other node. npm installs PouchDB for the run, if it is absent.

    Ratios are kvstore divided by the other store: above 1 is better for ops/s, below 1 for latencies. Exit status 2 if
    the other store is not installed.
    """
    if peer == "pouchdb" and "rmw" in ops:
        raise click.BadParameter("rmw is a transaction, which PouchDB and keyspaces with several leaders do not have")
    if workers and (outstanding or pipeline > 1):
        raise click.UsageError("--workers make one call at a time: leave out --outstanding and --pipeline")
    if workers and (peer == "pouchdb" or not set(ops) <= set(WORKER_OPS)):
        raise click.UsageError(f"--workers measure {', '.join(WORKER_OPS)} beside etcd or Valkey")
    measurements = [
        Measurement(
            op=op,
            outstanding=calls,
            seconds=seconds,
            warmup_s=warmup_s,
            key_count=key_count or KEY_COUNTS[peer],
            partitions=partitions,
            pipeline=pipeline,
            has_workers=bool(workers),
        )
        for op in dict.fromkeys(ops)
        for calls in dict.fromkeys(workers or outstanding or [64])
    ]
    with exit_on_failure("compare"), PEERS[peer](folder) as (starters, version):
        rows = compare(starters, measurements, Rounds(rounds or 1, rounds or rounds_max), peer, print_progress)
    facts = facts_line({**machine_facts(store_folder(folder)), peer: version})
    if output == "json":
        click.echo(facts, err=True)
        click.echo(as_json(rows))
        return
    print_table(*load_table(rows, against=peer))
    for remark in remarks(rows):
        click.echo(remark)
    click.echo(facts)


def print_progress(row: Row) -> None:
    """Print one line as soon as a measurement is done."""
    line = f"{row.store} {row.op} {row.outstanding} outstanding: {row.ops_per_s:,.0f} ops/s, p50 {row.p50_ms:.2f} ms"
    click.echo(line, err=True)
