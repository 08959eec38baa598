"""`bench manual`: measures the tables of the README and of the manual's pages on benchmarks."""

import json
import sqlite3
import time
from collections.abc import Sequence
from contextlib import ExitStack, nullcontext
from dataclasses import asdict, replace
from functools import partial
from importlib.metadata import version
from pathlib import Path
from statistics import fmean
from typing import Final, NamedTuple

import click

from bench.compare import OURS, CommaList, print_progress, rounds_max_option, rounds_option
from bench.features import table as features
from bench.features.rows import FEATURE_ROWS, Feature
from bench.harness.cold_disk import can_limit_reads
from bench.harness.cpu_costs import as_markdown
from bench.harness.paired import Rounds, sample_cpu, take_turns
from bench.harness.report import OTHER_CPU_SHARE_NOISY, Row, facts_line, machine_facts, row_of
from bench.harness.store import BenchError, MeasuredStore
from bench.harness.workers import GRPC, GRPC_ALONE, WORKER_OPS, connect_workers, measure_batches, measure_workers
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
from bench.manual_pages import LEASES, REFERENCE, publish, sections_of
from bench.scenarios import celery_tasks, cold, tasks
from bench.stores.etcd_peer import EtcdCluster
from bench.stores.kvstore_cluster import KvstoreCluster, steady_settings
from bench.stores.valkey_peer import ValkeyServers
from kvstore.benchmark.pool import WorkerPool
from kvstore.benchmark.workloads import CORE_WORKLOADS
from kvstore.node.config.sections import StorageConfig
from kvstore.partitioning.keyspaces import Settings

PEERS: Final = ("etcd", "valkey")
OTHER_MODES: Final = ("leaderless", "multileader")
WORKERS: Final = 16
WINDOW_S: Final = StorageConfig().flush_interval_ms / 1_000
"""Flushes begin this long after the first write, and then repeat. So writes also warm up for a whole window."""
GET_WARMUP_WINDOWS: Final = 0.1
GET_WINDOWS: Final = 0.4
"""Gets leave no work for later, so their turns can be shorter."""
HISTORY_S: Final = Settings("").history_seconds
LASTING_WARMUP_WINDOWS: Final = 70 / WINDOW_S
"""A leader keyspace keeps a minute of history. Only then does each write also pay for the removal of an old version."""
LASTING_WINDOWS: Final = 20 / WINDOW_S
"""Bulk writes wait up to 20 s for their flush."""
KEYS_PER_RECORD: Final = 5
"""The records of YCSB are ten times as large as the other values, so fewer are loaded."""
QUIET_SAMPLE_S: Final = 2.0
TASKS: Final = "tasks"
CELERY: Final = "celery"
CELERY_ROUNDS: Final = 6
"""The fewest that give an interval. A round takes about a minute."""
FEATURES: Final = "features"
COLD: Final = "cold"
COLD_PLAN: Final = cold.Plan(loads=("get", "put_many"))


class Table(NamedTuple):
    """A table of the manual. Each is measured on new stores."""

    name: str
    ops: tuple[str, ...]
    """Reads come first, since etcd reads slowly after many writes."""
    outstanding: int
    stores: tuple[str, ...]
    has_workers: bool = True
    key_count: int | None = None
    is_lasting: bool = False
    """Whether each store gets a single window, after a long warm-up."""

    def has_row(self, op: str, store: str) -> bool:
        """A lease changes only reads."""
        return store != LEASES or op == "get"

    def measurement(self, op: str, seconds: float, key_count: int) -> Measurement:
        if self.is_lasting:
            window_s = seconds * LASTING_WINDOWS
            warmup_s = seconds * LASTING_WARMUP_WINDOWS
        elif op == "get":
            window_s = seconds * GET_WINDOWS
            warmup_s = seconds * GET_WARMUP_WINDOWS
        else:
            window_s = warmup_s = seconds
        return Measurement(
            op=op,
            outstanding=self.outstanding,
            pipeline=self.outstanding,
            seconds=window_s,
            warmup_s=warmup_s,
            key_count=self.key_count or key_count,
        )


TABLES: Final = (
    Table("workers", ("get", "put"), WORKERS, (OURS, LEASES, *OTHER_MODES, GRPC_ALONE, GRPC, *PEERS)),
    Table("one worker", ("get", "put"), 1, (OURS, LEASES, "etcd")),
    Table("ycsb", ("E", "A"), WORKERS, (OURS, *OTHER_MODES, "etcd")),
    Table("few keys", ("get", "put"), WORKERS, (OURS, *OTHER_MODES, "etcd"), key_count=2_000),
    Table("pipelined", ("get", "rmw"), 64, (OURS, *PEERS), has_workers=False),
    Table("lasting puts", ("put",), 64, (OURS, *PEERS), has_workers=False, is_lasting=True),
    Table("lasting batches", ("batch",), WORKERS, (GRPC, "etcd"), is_lasting=True),
)
NAMES: Final = (*(table.name for table in TABLES), TASKS, CELERY, FEATURES, COLD)


class Clients:
    """The clients that all stores of a table share: a pool of workers, or else a pipelining generator."""

    def __init__(self, pool: WorkerPool | None) -> None:
        self._pool = pool
        self._records: dict[str, int] = {}
        """By store, the number of YCSB's records, which grows with its inserts."""

    def load(self, measurement: Measurement, store: MeasuredStore) -> None:
        click.echo(f"loading {store.name}", err=True)
        load_keys(store, replace(measurement, op="put", outstanding=WORKERS, pipeline=1))
        if self._pool is not None and measurement.op in CORE_WORKLOADS:
            self._records[store.name] = measurement.key_count // KEYS_PER_RECORD
            connect_workers(self._pool, store)
            self._pool.load(self._records[store.name])
            store.settle()

    def measure_lasting(self, measurement: Measurement, store: MeasuredStore) -> Row:
        """Let etcd keep as much history as a keyspace does, and remove the rest as often as that flushes."""
        with store.compacting(HISTORY_S, WINDOW_S) if isinstance(store, EtcdCluster) else nullcontext():
            return self.measure(measurement, store)

    def measure(self, measurement: Measurement, store: MeasuredStore) -> Row:
        pool, op = self._pool, measurement.op
        if pool is None:
            return measure_running(store, measurement, preload=False)

        connect_workers(pool, store)
        times = {"warmup_s": measurement.warmup_s, "seconds": measurement.seconds}
        if op in CORE_WORKLOADS:
            result = measure_workers(pool, store, CORE_WORKLOADS[op], records=self._records[store.name], **times)
            self._records[store.name] = pool.records
        elif op == "batch":
            result = measure_batches(pool, store, records=measurement.key_count, **times)
        else:
            result = measure_workers(pool, store, WORKER_OPS[op], records=measurement.key_count, **times)
        return row_of(store.name, op, pool.size, result)


def _new_store(name: str, folder: Path | None) -> MeasuredStore:
    """Return a store that has not started yet. Raises StoreAbsent."""
    if name == "etcd":
        return EtcdCluster(folder=folder)
    if name == "valkey":
        return ValkeyServers(folder)
    mode = name if name in OTHER_MODES else "leader"
    return KvstoreCluster(NODES_DEFAULT, folder, name=name, settings=steady_settings(mode), lease_reads=name == LEASES)


def measure_table(
    table: Table, stores: Sequence[MeasuredStore], seconds: float, key_count: int, rounds: Rounds
) -> list[Row]:
    """Start and load the stores, and compare them with etcd under each load of the table."""
    measurements = [table.measurement(op, seconds, key_count) for op in table.ops]
    if table.is_lasting:
        rounds = Rounds(most=1)

    rows = []
    with ExitStack() as running:
        clients = Clients(running.enter_context(WorkerPool(table.outstanding)) if table.has_workers else None)
        for store in stores:
            clients.load(measurements[0], running.enter_context(store))
        time.sleep(2 * seconds)  # the flush of the loaded keys begins after one window, and takes up to another
        measure = clients.measure_lasting if table.is_lasting else clients.measure
        for measurement in measurements:
            due = [store for store in stores if table.has_row(measurement.op, store.name)]
            rows += take_turns(due, partial(measure, measurement), REFERENCE, rounds, print_progress)
    return rows


def _require_quiet(background_share: float) -> None:
    if background_share > OTHER_CPU_SHARE_NOISY:
        raise BenchError(
            f"other programs took {background_share:.0%} of this machine, which changes the ratios. "
            "The table was not written. Stop those programs, or leave out --write."
        )


@click.command("manual")
@click.option("--tables", "names", type=CommaList(click.Choice(NAMES)), help=f"Comma list of: {', '.join(NAMES)}.")
@click.option("--rows", "beginnings", type=CommaList(click.STRING), help="Only the features whose names begin so.")
@click.option("--seconds", type=click.FloatRange(0.1), default=WINDOW_S, show_default=True, help="Window for writes.")
@rounds_option
@rounds_max_option
@click.option("--keys", type=click.IntRange(100), default=KEY_COUNT_DEFAULT, show_default=True)
@click.option("--cold/--no-cold", "with_cold", default=can_limit_reads, help="Default: if this user can limit reads.")
@click.option("--write", is_flag=True, help="Replace each table in the manual, unless the machine is busy.")
@folder_option
@output_option
def command(
    names: Sequence[str] | None,
    beginnings: Sequence[str] | None,
    seconds: float,
    rounds: int | None,
    rounds_max: int,
    keys: int,
    with_cold: bool,
    write: bool,
    folder: Path | None,
    output: str,
) -> None:
    """Measure the tables of the manual, beside etcd and Valkey. All of them take one to two hours.

    The README shows `--tables "workers,one worker"`.
    """
    feature_rows = _choose_features(beginnings) if beginnings else FEATURE_ROWS
    if beginnings and (write or list(names or ()) != [FEATURES]):
        raise click.UsageError(f"--rows needs --tables {FEATURES}, and excludes --write")

    names = names or [name for name in NAMES if with_cold or name != COLD]
    facts = machine_facts(store_folder(folder))
    # Tables may be measured singly, so each names its own machine.
    run_facts = {name: facts[name] for name in ("commit", "cores", "cpu", "python", "disk")}
    figures: dict[str, object] = {"machine": facts, COLD: []}

    def deliver(sections: dict[str, str], background_share: float) -> None:
        """Print and write a table at once, so that a later failure does not discard it."""
        for name, text in sections.items():
            click.echo(f"{name}:\n{text}\n", err=output == "json")
        if write:
            _require_quiet(background_share)
            publish(sections)

    with exit_on_failure("manual"):
        chosen = [table for table in TABLES if table.name in names]
        stores = {table: [_new_store(name, folder) for name in table.stores] for table in chosen}
        task_stores = [_new_store(name, folder) for name in (OURS, *PEERS) if TASKS in names]
        feature_peers = [_new_store(name, folder) for name in features.peers_of(feature_rows) if FEATURES in names]
        turns = Rounds(rounds or 1, rounds or rounds_max)
        if write:
            _require_quiet(_background_share())

        for table in chosen:
            rows = measure_table(table, stores[table], seconds, keys, turns)
            figures[table.name] = list(map(asdict, rows))

            conditions = {store.name: store.version for store in stores[table] if store.name in PEERS}
            facts |= conditions
            conditions["window"] = f"{table.measurement('put', seconds, keys).seconds:g} s"
            sections = sections_of(table.name, rows, facts_line(run_facts | conditions))
            deliver(sections, fmean(row.background_cpu_share for row in rows))

        if TASKS in names:
            costs = tasks.measure_all(task_stores, seconds / WINDOW_S, 2 * seconds, turns)
            figures[TASKS] = list(map(asdict, costs))

            versions = {store.name: store.version for store in task_stores if store.name in PEERS}
            facts |= versions
            section = f"{as_markdown(costs)}\n\n{facts_line(run_facts | versions)}"
            deliver({TASKS: section}, fmean(cost.background_cpu_share for cost in costs))

        if CELERY in names:
            results = celery_tasks.measure_all(celery_tasks.Plan(), rounds or CELERY_ROUNDS, folder)
            figures[CELERY] = list(map(asdict, results))

            versions = {"valkey": _new_store("valkey", folder).version, "celery": version("celery")}
            section = f"{celery_tasks.as_markdown(results)}\n\n{facts_line(run_facts | versions)}"
            deliver({CELERY: section}, _background_share())

        if FEATURES in names:
            scale = seconds / WINDOW_S
            ours = KvstoreCluster(NODES_DEFAULT, folder)
            costs = features.measure_all(feature_rows, ours, feature_peers, scale, 2 * seconds, rounds)
            figures[FEATURES] = list(map(asdict, costs))

            versions = {store.name: store.version for store in feature_peers} | {"sqlite": sqlite3.sqlite_version}
            facts |= versions
            section = f"{as_markdown(costs)}\n\n{facts_line(run_facts | versions)}"
            deliver({FEATURES: section}, _background_share())  # the samples between its turns are too short

        if COLD in names:
            cold_figures = list(cold.measure_all(replace(COLD_PLAN, seconds=seconds), folder))
            figures[COLD] = list(map(asdict, cold_figures))
            deliver({COLD: f"{cold.as_markdown(cold_figures)}\n\n{facts_line(run_facts)}"}, _background_share())

    click.echo(json.dumps(figures) if output == "json" else facts_line(facts))


def _choose_features(beginnings: Sequence[str]) -> list[Feature]:
    for beginning in beginnings:
        if not any(row.name.startswith(beginning) for row in FEATURE_ROWS):
            known = ", ".join(row.name for row in FEATURE_ROWS)
            raise click.UsageError(f"no row begins with {beginning!r}. The rows are: {known}")
    return [row for row in FEATURE_ROWS if row.name.startswith(tuple(beginnings))]


def _background_share() -> float:
    """Return the share of the machine that is in use while no store runs."""
    return sample_cpu((), QUIET_SAMPLE_S)[1]
