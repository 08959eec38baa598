"""`bench manual`: measures every table of the manual's pages on benchmarks in one run, and writes them there."""

import json
import re
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import asdict, replace
from pathlib import Path
from typing import Final, NamedTuple

import click

from bench.compare import OURS, print_progress
from bench.harness.cold_disk import can_limit_reads
from bench.harness.processes import machine_cpu
from bench.harness.report import ROOT, Row, error_remarks, facts_line, machine_facts, median_round, row_of
from bench.harness.store import MeasuredStore
from bench.harness.workers import GRPC, WORKER_OPS, connect_workers, measure_batches, measure_workers
from bench.harness.workload import KEY_COUNT_DEFAULT
from bench.load import (
    NODES_DEFAULT,
    Measurement,
    exit_on_failure,
    folder_option,
    load_keys,
    measure_running,
    output_option,
    store_folder,
)
from bench.scenarios import cold
from bench.stores.etcd_peer import EtcdCluster
from bench.stores.kvstore_cluster import KvstoreCluster, steady_settings
from bench.stores.valkey_peer import ValkeyServers
from kvstore.benchmark.pool import WorkerPool
from kvstore.benchmark.workloads import CORE_WORKLOADS

PAGES: Final = (ROOT / "docs" / "reference" / "benchmarks.md", ROOT / "docs" / "internals" / "measuring.md")
PEERS: Final = ("etcd", "valkey")
OTHER_MODES: Final = ("leaderless", "multileader")
WORKERS: Final = 16
WINDOW_S: Final = 8.0
"""A shorter window can fall between two flushes, and then shows too many writes."""
WARMUP_SHARE: Final = 0.2
KEYS_PER_RECORD: Final = 5
"""The records of YCSB are ten times as large as the other values, so fewer are loaded."""
ORDER: Final = ("get", "E", "A", "put", "rmw", "batch")
"""Reads come first in a store's turn, since etcd reads slowly after many writes."""
COLD_PLAN: Final = cold.Plan(loads=("get", "put_many"))
IDLE_CORES: Final = 0.3
IDLE_SAMPLE_S: Final = 0.3


class Table(NamedTuple):
    """A table of the page, which stands between `<!-- measured: NAME -->` and `<!-- end -->`."""

    name: str
    ops: tuple[str, ...]
    outstanding: int
    has_workers: bool
    stores: tuple[str, ...]


TABLES: Final = (
    Table("ycsb", ("A", "E"), WORKERS, has_workers=True, stores=(OURS, *OTHER_MODES, "etcd")),
    Table("workers", ("put", "get"), WORKERS, has_workers=True, stores=(OURS, *OTHER_MODES, GRPC, *PEERS)),
    Table("one worker", ("put", "get"), 1, has_workers=True, stores=(OURS, *PEERS)),
    Table("pipelined", ("get", "rmw"), 64, has_workers=False, stores=(OURS, *PEERS)),
)
FEW_KEYS: Final = 2_000
FEW_KEYS_TABLE: Final = Table(
    "few keys", ("put", "get"), WORKERS, has_workers=True, stores=(OURS, *OTHER_MODES, "etcd")
)
"""Measured on stores that hold nothing else, because the size of the data changes the ratios."""
LASTING_PUTS: Final = Table("lasting puts", ("put",), 64, has_workers=False, stores=(OURS, *PEERS))
LASTING_BATCHES: Final = Table("lasting batches", ("batch",), WORKERS, has_workers=True, stores=(GRPC, "etcd"))
LASTING_WARMUP_WINDOWS: Final = 70 / WINDOW_S
"""A leader keyspace keeps a minute of history. Only then does each write also pay for the removal of an old version."""
LASTING_WINDOWS: Final = 2.5
"""Bulk writes wait up to 20 s for their flush."""


class LoadedStore:
    """A running store, whose data is loaded once for all rounds."""

    def __init__(
        self, store: MeasuredStore, tables: Sequence[Table], pools: Mapping[int, WorkerPool], common: Measurement
    ) -> None:
        self._store = store
        self._pools = pools
        self._common = common
        self._records = common.key_count // KEYS_PER_RECORD
        self._loads = [
            (table, op) for op in ORDER for table in tables if op in table.ops and store.name in table.stores
        ]

    def load(self) -> None:
        click.echo(f"loading {self._store.name}", err=True)
        load_keys(self._store, self._common)
        if any(op in CORE_WORKLOADS for _, op in self._loads):
            connect_workers(self._pools[WORKERS], self._store)
            self._pools[WORKERS].load(self._records)

    def measure_round(self) -> Iterator[tuple[Table, Row]]:
        self._store.settle()
        for pool in self._pools.values():
            connect_workers(pool, self._store)
        _wait_until_idle(self._common.seconds * 2)
        for table, op in self._loads:
            measure = self._measure_workers if table.has_workers else self._measure_pipelined
            yield table, measure(op, table.outstanding)

    def _measure_pipelined(self, op: str, calls: int) -> Row:
        measurement = replace(self._common, op=op, outstanding=calls, pipeline=calls)
        return measure_running(self._store, measurement, preload=False)

    def _measure_workers(self, op: str, workers: int) -> Row:
        pool = self._pools[workers]
        common = self._common
        times = {"warmup_s": common.warmup_s, "seconds": common.seconds}
        if op in CORE_WORKLOADS:
            result = measure_workers(pool, self._store, CORE_WORKLOADS[op], records=self._records, **times)
            self._records = pool.records
        elif op == "batch":
            result = measure_batches(pool, self._store, records=common.key_count, **times)
        else:
            result = measure_workers(pool, self._store, WORKER_OPS[op], records=common.key_count, **times)
        return row_of(self._store.name, op, workers, result)


def _all_modes_and_etcd(folder: Path | None) -> list[MeasuredStore]:
    return [
        KvstoreCluster(NODES_DEFAULT, folder),
        EtcdCluster(folder=folder),
        *(KvstoreCluster(NODES_DEFAULT, folder, name=mode, settings=steady_settings(mode)) for mode in OTHER_MODES),
    ]


def _wait_until_idle(seconds_max: float) -> None:
    """Let the previous store end its background work, which would slow down the next one."""
    for _ in range(int(seconds_max / IDLE_SAMPLE_S)):
        before = machine_cpu()
        time.sleep(IDLE_SAMPLE_S)
        if machine_cpu().since(before).busy_s < IDLE_CORES * IDLE_SAMPLE_S:
            return


def measure_tables(
    tables: Sequence[Table], stores: Sequence[MeasuredStore], common: Measurement, rounds: int
) -> dict[str, list[Row]]:
    """Return the rows of each table: the median of the rounds, in each of which every store has a turn."""
    measured: dict[tuple[Table, str, str], list[Row]] = defaultdict(list)
    with ExitStack() as running:
        for store in stores:
            running.enter_context(store)
        pool_sizes = {table.outstanding for table in tables if table.has_workers}
        pools = {size: running.enter_context(WorkerPool(size)) for size in pool_sizes}
        turns = [LoadedStore(store, tables, pools, common) for store in stores]
        for turn in turns:
            turn.load()
        for turn in turns * rounds:
            for table, row in turn.measure_round():
                print_progress(row)
                measured[table, row.op, row.store].append(row)
    return {
        table.name: [median_round(measured[table, op, store]) for op in table.ops for store in table.stores]
        for table in tables
    }


def _measure_lasting(common: Measurement, folder: Path | None) -> dict[str, list[Row]]:
    """Measure the fastest writes once, on new stores, after a long warm-up."""
    lasting = replace(
        common, warmup_s=common.seconds * LASTING_WARMUP_WINDOWS, seconds=common.seconds * LASTING_WINDOWS
    )
    stores: list[MeasuredStore] = [
        KvstoreCluster(NODES_DEFAULT, folder),
        EtcdCluster(folder=folder),
        ValkeyServers(folder),
    ]
    puts = measure_tables([LASTING_PUTS], stores, lasting, rounds=1)

    stores = [KvstoreCluster(NODES_DEFAULT, folder, name=GRPC), EtcdCluster(folder=folder)]
    return puts | measure_tables([LASTING_BATCHES], stores, lasting, rounds=1)


def as_markdown(rows: Sequence[Row]) -> str:
    """Return a table with the ratios to the peers in it, and below it the remarks on errors and noise."""
    by_load = {(row.op, row.store): row for row in rows}
    peers = [peer for peer in PEERS if any(row.store == peer for row in rows)]
    figures = ["per second", "range", *(f"÷ {peer}" for peer in peers)]
    figures += ["p50 ms", "p99 ms", "client CPU µs", "servers' CPU µs"]
    lines = [f"| load | store | {' | '.join(figures)} |", "|---|---|" + "--:|" * len(figures)]
    for row in rows:
        cells = [
            row.op,
            f"{OURS}, {row.store}" if row.store in (*OTHER_MODES, GRPC) else row.store,
            _rate(row.ops_per_s),
            f"{_rate(row.ops_per_s_min)}–{_rate(row.ops_per_s_max)}" if row.ops_per_s_min < row.ops_per_s_max else "–",
            *(_ratio(row, by_load[row.op, peer]) for peer in peers),
            f"{row.p50_ms:.2f}",
            f"{row.p99_ms:.1f}",
            f"{row.client_cpu_us_per_op:,.0f}",
            f"{row.node_cpu_us_per_op:,.0f}",
        ]
        lines.append(f"| {' | '.join(cells)} |")
    noise = f"Other processes took at most {max(row.other_cpu_share for row in rows) * 100:.0f} % of the machine."
    return "\n\n".join(["\n".join(lines), noise, *error_remarks(rows)])


def _rate(ops_per_s: float) -> str:
    return f"{round(ops_per_s, -1):,.0f}"


def _ratio(row: Row, peer: Row) -> str:
    """Return the ratio of the medians, with a mark if the ranges of the rounds overlap."""
    if row is peer or not peer.ops_per_s:
        return "–"
    overlaps = row.ops_per_s_min <= peer.ops_per_s_max and peer.ops_per_s_min <= row.ops_per_s_max
    return f"{'≈ ' if overlaps else ''}{row.ops_per_s / peer.ops_per_s:.2f}"


def filled(page: str, sections: Mapping[str, str]) -> str:
    """Return the page with these measured sections replaced."""
    pattern = re.compile(f"<!-- measured: ({'|'.join(sections)}) -->.*?<!-- end -->", re.DOTALL)
    return pattern.sub(lambda found: f"<!-- measured: {found[1]} -->\n\n{sections[found[1]]}\n\n<!-- end -->", page)


@click.command("manual")
@click.option("--seconds", type=click.FloatRange(0.1), default=WINDOW_S, show_default=True, help="Of each window.")
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True, help="The median is shown.")
@click.option("--keys", type=click.IntRange(100), default=KEY_COUNT_DEFAULT, show_default=True)
@click.option("--cold/--no-cold", "with_cold", default=can_limit_reads, help="Default: if this user can limit reads.")
@click.option("--write", is_flag=True, help="Replace the tables in the manual.")
@folder_option
@output_option
def command(
    seconds: float, rounds: int, keys: int, with_cold: bool, write: bool, folder: Path | None, output: str
) -> None:
    """Measure every table of the manual, beside etcd and Valkey. That takes ten minutes, and seven for each round."""
    common = Measurement(
        op="put", outstanding=WORKERS, seconds=seconds, warmup_s=seconds * WARMUP_SHARE, key_count=keys
    )
    with exit_on_failure("manual"):
        stores = [*_all_modes_and_etcd(folder), KvstoreCluster(NODES_DEFAULT, folder, name=GRPC), ValkeyServers(folder)]
        facts = machine_facts(store_folder(folder))
        facts |= {store.name: store.version for store in stores if store.name in PEERS}
        facts |= {"window": f"{seconds:g} s", "rounds": str(rounds)}

        tables = measure_tables(TABLES, stores, common, rounds)
        with_few_keys = replace(common, key_count=FEW_KEYS)
        tables |= measure_tables([FEW_KEYS_TABLE], _all_modes_and_etcd(folder), with_few_keys, rounds)
        tables |= _measure_lasting(common, folder)
        sections = {"machine": facts_line(facts)} | {name: as_markdown(rows) for name, rows in tables.items()}

        cold_figures = []
        try:
            if with_cold:
                cold_figures = list(cold.measure_all(replace(COLD_PLAN, seconds=seconds), folder))
                sections["cold"] = cold.as_markdown(cold_figures)
        finally:  # a failure of that scenario does not discard the other tables
            if write:
                for page in PAGES:
                    page.write_text(filled(page.read_text(encoding="utf-8"), sections), encoding="utf-8")
    if output == "json":
        figures = {name: list(map(asdict, rows)) for name, rows in tables.items()}
        click.echo(json.dumps({"machine": facts, **figures, "cold": list(map(asdict, cold_figures))}))
    else:
        click.echo("\n\n".join(f"{name}:\n{text}" for name, text in sections.items()))
