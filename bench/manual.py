"""`bench manual`: measures every table of the manual's page on benchmarks in one run, and writes them into it."""

import json
import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Final, NamedTuple

import click

from bench.compare import OURS, print_progress
from bench.harness.report import ROOT, Row, facts_line, machine_facts, median_round, remarks
from bench.harness.store import MeasuredStore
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
from bench.stores.etcd_peer import EtcdCluster
from bench.stores.kvstore_cluster import KvstoreCluster, steady_settings
from bench.stores.valkey_peer import ValkeyServers

PAGE: Final = ROOT / "docs" / "reference" / "benchmarks.md"
PEERS: Final = ("etcd", "valkey")
OTHER_MODES: Final = ("leaderless", "multileader")
WARMUP_S: Final = 3.0


class Table(NamedTuple):
    """A table of the page, which stands between `<!-- measured: NAME -->` and `<!-- end -->`."""

    name: str
    ops: tuple[str, ...]
    outstanding: int
    has_workers: bool
    stores: tuple[str, ...]


TABLES: Final = (
    Table("workers", ("put", "get"), 16, has_workers=True, stores=(OURS, *OTHER_MODES, *PEERS)),
    Table("one worker", ("put", "get"), 1, has_workers=True, stores=(OURS, *PEERS)),
    Table("pipelined", ("put", "get", "rmw"), 64, has_workers=False, stores=(OURS, *PEERS)),
)


def measure_tables(stores: Callable[[], list[MeasuredStore]], seconds: float, rounds: int) -> dict[str, list[Row]]:
    """Return the rows of each table: the median of the rounds. Every second round takes the stores in reverse."""
    measured: dict[tuple[Table, str, str], list[Row]] = defaultdict(list)
    for number in range(rounds):
        for store in reversed(stores()) if number % 2 else stores():
            for table, row in _measure_store(store, seconds):
                print_progress(row)
                measured[table, row.op, row.store].append(row)
    return {
        table.name: [median_round(measured[table, op, store]) for op in table.ops for store in table.stores]
        for table in TABLES
    }


def _measure_store(store: MeasuredStore, seconds: float) -> Iterator[tuple[Table, Row]]:
    """Start a store once for all its loads. Gets come first, since etcd reads slowly after many writes."""
    loads = [(table, op) for table in TABLES if store.name in table.stores for op in table.ops]
    common = Measurement(op="put", outstanding=16, seconds=seconds, warmup_s=WARMUP_S, key_count=KEY_COUNT_DEFAULT)
    with store:
        load_keys(store, common)
        for table, op in sorted(loads, key=lambda load: load[1] != "get"):
            calls = table.outstanding
            measurement = replace(common, op=op, outstanding=calls, pipeline=calls, has_workers=table.has_workers)
            yield table, measure_running(store, measurement, preload=False)


def as_markdown(rows: Sequence[Row]) -> str:
    """Return a table with the ratios to both peers, and below it the remarks on errors and noise."""
    rates = {(row.op, row.store): row.ops_per_s for row in rows}
    lines = [
        "| call | store | per second | ÷ etcd | ÷ Valkey | p50 ms | p99 ms | client CPU µs | servers' CPU µs |",
        "|---|---|--:|--:|--:|--:|--:|--:|--:|",
    ]
    for row in rows:
        cells = [
            row.op,
            f"{OURS}, {row.store}" if row.store in OTHER_MODES else row.store,
            f"{round(row.ops_per_s, -1):,.0f}",
            *(f"{row.ops_per_s / rates[row.op, peer]:.2f}" for peer in PEERS),
            f"{row.p50_ms:.2f}",
            f"{row.p99_ms:.1f}",
            f"{row.client_cpu_us_per_op:,.0f}",
            f"{row.node_cpu_us_per_op:,.0f}",
        ]
        lines.append(f"| {' | '.join(cells)} |")
    return "\n\n".join(["\n".join(lines), *remarks(rows)])


def filled(page: str, sections: Mapping[str, str]) -> str:
    """Return the page with each measured section replaced."""
    pattern = re.compile(r"<!-- measured: (.+?) -->.*?<!-- end -->", re.DOTALL)
    return pattern.sub(lambda found: f"<!-- measured: {found[1]} -->\n\n{sections[found[1]]}\n\n<!-- end -->", page)


@click.command("manual")
@click.option("--seconds", type=click.FloatRange(0.1), default=8.0, show_default=True, help="Each measured window.")
@click.option("--rounds", type=click.IntRange(1), default=1, show_default=True, help="The median is shown.")
@click.option("--write", is_flag=True, help="Replace the tables in the manual.")
@folder_option
@output_option
def command(seconds: float, rounds: int, write: bool, folder: Path | None, output: str) -> None:
    """Measure every table of the manual, beside etcd and Valkey. A round takes about six minutes."""

    def stores() -> list[MeasuredStore]:
        modes = [KvstoreCluster(NODES_DEFAULT, folder, name=m, settings=steady_settings(m)) for m in OTHER_MODES]
        return [ValkeyServers(folder), KvstoreCluster(NODES_DEFAULT, folder), EtcdCluster(folder=folder), *modes]

    with exit_on_failure("manual"):
        facts = machine_facts(store_folder(folder))
        facts |= {store.name: store.version for store in stores() if store.name in PEERS}
        facts |= {"window": f"{seconds:g} s", "rounds": str(rounds)}
        tables = measure_tables(stores, seconds, rounds)
    sections = {"machine": facts_line(facts)} | {name: as_markdown(rows) for name, rows in tables.items()}
    if write:
        PAGE.write_text(filled(PAGE.read_text(encoding="utf-8"), sections), encoding="utf-8")
    if output == "json":
        click.echo(json.dumps({"machine": facts} | {name: list(map(asdict, rows)) for name, rows in tables.items()}))
    else:
        click.echo("\n\n".join(f"{name}:\n{text}" for name, text in sections.items()))
