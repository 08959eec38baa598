"""`bench load`: one measurement of one store, from a fresh start to a clean stop."""

import asyncio
import json
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import click

from bench.harness.processes import ProcessGone
from bench.harness.replication_lag import run_with_lag_samples
from bench.harness.report import (
    OUTPUTS,
    ROOT,
    Row,
    as_json,
    facts_line,
    load_table,
    machine_facts,
    print_table,
    remarks,
    row_of,
)
from bench.harness.store import BenchError, MeasuredStore
from bench.harness.workers import WORKER_OPS, connect_workers, measure_workers
from bench.harness.workload import KEY_COUNT_DEFAULT, OPS, LoadFailed, LoadPlan, LoadResult
from kvstore.benchmark.pool import WorkerFailed, WorkerPool
from kvstore.core.errors import KvError
from kvstore.partitioning.keyspaces import CONFLICTS
lazy from bench.compare import print_progress
lazy from bench.mode_comparison import LEADER, Quorums, measure_with_leader_mode, ratio_lines
lazy from bench.multileader_replication import TopologyResult, measure_catch_up, measure_topologies, topology_table
lazy from bench.stores.kvstore_cluster import KvstoreCluster

GENERATOR_S_MARGIN = 180.0
"""Time that a generator may take in addition to its windows, for loading the keys and draining."""
GENERATOR_S_START = 1.0
KEYS_READ_PER_S = 50_000
NODES_DEFAULT = 3
QUORUM = click.IntRange(1, 9)
MODES = ("leader", "leaderless", "multileader")

nodes_option = click.option("--nodes", type=click.IntRange(1, 9), default=NODES_DEFAULT, show_default=True)
mode_option = click.option(
    "--mode", type=click.Choice(MODES), default=MODES[0], show_default=True, help="Replication mode of the keyspace."
)
partitions_option = click.option(
    "--partitions",
    type=click.IntRange(0, 4096),
    default=0,
    help="Partitions of the kvstore keyspace; default: as `create_keyspace` chooses.",
)
folder_option = click.option(
    "--folder",
    type=click.Path(exists=True, file_okay=False, writable=True, path_type=Path),
    help="Parent of the temporary folders with the data; default: the system's temporary folder.",
)
rate_option = click.option(
    "--rate",
    type=click.IntRange(0, 1_000_000),
    default=0,
    help="Calls per second in an open loop, with at most --outstanding in progress; default: a closed loop.",
)
warmup_option = click.option(
    "--warmup",
    "warmup_s",
    type=click.FloatRange(0.0),
    default=8.0,
    show_default=True,
    help="Seconds of load before the window. With less, it includes the flush of the keys that were loaded first.",
)
output_option = click.option("-o", "--output", type=click.Choice(OUTPUTS), default="table", show_default=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class Measurement:
    """The parameters of one measurement, independent of the store."""

    op: str
    outstanding: int
    seconds: float
    warmup_s: float
    key_count: int
    connections: int = 1
    pipeline: int = 1
    partitions: int = 0
    rate: float = 0.0
    has_workers: bool = False
    """Whether each outstanding call comes from a process of its own, with a synchronous client."""

    def plan_for(self, store: MeasuredStore) -> LoadPlan:
        """Return the plan for this store as it runs now: its endpoints and pids change when it restarts."""
        load = {name: value for name, value in asdict(self).items() if name != "has_workers"}
        return LoadPlan(**load, endpoints=store.endpoints, node_pids=store.pids, settings=store.settings)


def measure(store: MeasuredStore, measurement: Measurement) -> Row:
    """Start the store, load every key, warm up, measure, stop. Raises BenchError.

    If the store provides samples of its replication lag, they are taken from the warm-up on.
    """
    with store:
        loads_first = measurement.op == "get" or measurement.has_workers or store.loads_first
        if loads_first:
            load_keys(store, measurement)
        return measure_running(store, measurement, preload=not loads_first)


def load_keys(store: MeasuredStore, measurement: Measurement) -> None:
    """Write every key of the measurement once, and let the store settle. Raises BenchError."""
    run_generator(store.generator, replace(measurement.plan_for(store), seconds=0))
    store.settle()


def measure_running(store: MeasuredStore, measurement: Measurement, *, preload: bool) -> Row:
    """Measure a store that is running. With `preload` the generator first writes every key. Raises BenchError."""
    plan = replace(measurement.plan_for(store), preload=preload)
    load: Callable[[], LoadResult | None] = partial(run_generator, store.generator, plan)
    if measurement.has_workers:
        load = partial(_run_workers, store, plan)
    samples = store.lags()
    result, lags = (
        (load(), None) if samples is None else asyncio.run(run_with_lag_samples(load, samples, _begins_after(plan)))
    )
    if result is None:
        raise BenchError(f"the load generator of {store.name} reported nothing")
    return row_of(store.name, measurement.op, measurement.outstanding, result, lags)


def _run_workers(store: MeasuredStore, plan: LoadPlan) -> LoadResult:
    with WorkerPool(plan.outstanding) as pool:
        connect_workers(pool, store)
        return measure_workers(
            pool, store, WORKER_OPS[plan.op], records=plan.key_count, warmup_s=plan.warmup_s, seconds=plan.seconds
        )


def _begins_after(plan: LoadPlan) -> float:
    """Estimate when a generator begins to measure: it starts, reads the existing keys, and warms up."""
    return GENERATOR_S_START + plan.key_count / KEYS_READ_PER_S + plan.warmup_s


def run_generator(module: str, plan: LoadPlan) -> LoadResult | None:
    """Run a generator process to its end; return None if it had nothing to measure. Raises BenchError with its error
    output.
    """
    command = [sys.executable, "-m", module, plan.to_json()]
    limit_s = plan.warmup_s + plan.seconds + GENERATOR_S_MARGIN
    try:
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=limit_s, check=False)
    except subprocess.TimeoutExpired as error:
        raise BenchError(f"{module} did not end within {limit_s:.0f} s") from error
    if done.returncode != 0:
        raise BenchError(f"{module} failed with status {done.returncode}: {done.stderr.strip()[-2_000:]}")
    return LoadResult.from_json(done.stdout) if done.stdout.strip() else None


def store_folder(folder: Path | None) -> Path:
    """Return the parent of the stores' temporary folders: the given folder, or the system's temporary folder."""
    return folder if folder is not None else Path(tempfile.gettempdir())


def print_figures[F](
    figures: Sequence[F], head: Sequence[str], cells_of: Callable[[F], list[str]], folder: Path | None, output: str
) -> None:
    """Print dataclasses as a table or as a JSON list, and the facts about the machine."""
    facts = facts_line(machine_facts(store_folder(folder)))
    if output == "json":
        click.echo(facts, err=True)
        click.echo(as_json(figures))
        return
    print_table(head, [cells_of(figure) for figure in figures])
    click.echo(facts)


def exit_with_verdict(has_passed: bool, line: str, output: str) -> None:
    """Print the verdict of a test, to stderr beside JSON, and end the process with status 1 unless it has passed."""
    click.echo(line, err=output == "json")
    if not has_passed:
        raise SystemExit(1)


@contextmanager
def exit_on_failure(command_name: str) -> Iterator[None]:
    """End the process with the message and the exit status of a BenchError, or with status 1 if a load fails."""
    try:
        yield
    except (BenchError, KvError, LoadFailed, ProcessGone, WorkerFailed) as error:
        click.echo(f"bench {command_name}: {error}", err=True)
        raise SystemExit(error.exit_code if isinstance(error, BenchError) else 1) from error


@click.command("load")
@mode_option
@nodes_option
@click.option("--outstanding", type=click.IntRange(1, 65_536), default=64, show_default=True, help="Concurrent calls.")
@rate_option
@click.option(
    "--op",
    type=click.Choice(OPS),
    default="put",
    show_default=True,
    help="A batch is 100 puts in one call; rmw reads a key and rewrites it in a transaction.",
)
@click.option("--read-quorum", type=QUORUM, default=1, show_default=True, help="Leaderless: R, of N = all nodes.")
@click.option("--write-quorum", type=QUORUM, help="Leaderless: W (default 2); multileader: disks to wait for (1).")
@click.option(
    "--conflicts",
    type=click.Choice(CONFLICTS),
    default=CONFLICTS[0],
    show_default=True,
    help="Not in leader mode. With siblings, a put replaces the last write of this client.",
)
@click.option("--dead-node", is_flag=True, help="Not in leader mode: measure also with one node killed.")
@click.option(
    "--rounds",
    type=click.IntRange(1),
    default=1,
    show_default=True,
    help="Not in leader mode: number of runs; the median is shown.",
)
@click.option("--seconds", type=click.FloatRange(0.1), default=10.0, show_default=True, help="The measured window.")
@warmup_option
@click.option("--keys", "key_count", type=click.IntRange(100), default=KEY_COUNT_DEFAULT, show_default=True)
@partitions_option
@folder_option
@output_option
def command(
    mode: str,
    nodes: int,
    read_quorum: int,
    write_quorum: int | None,
    conflicts: str,
    dead_node: bool,
    rounds: int,
    folder: Path | None,
    output: str,
    **parameters: Any,
) -> None:
    """Load a fresh local cluster of kvstore: real processes, every write on disk on as many replicas as it needs.

    Leader mode is measured alone. A leaderless or multileader keyspace is compared with leader mode under the same
    load, in the same run, with the target ratios. For puts to a multileader keyspace the replication lag and the bytes
    sent are measured for each topology, and how fast a leader catches up after a partition.
    """
    measurement = Measurement(**parameters)
    with exit_on_failure("load"):
        if mode == MODES[0]:
            if dead_node:
                raise click.BadParameter(
                    "--dead-node is not available in leader mode, where the group elects another leader"
                )
            _leader(measurement, nodes, folder, output)
        else:
            write = write_quorum or (2 if mode == "leaderless" else 1)
            if measurement.op == "rmw":
                raise click.BadParameter("rmw is a transaction, which needs leader mode")
            if mode == "multileader" and read_quorum > 1:
                raise click.BadParameter("a multileader keyspace is read from one leader: leave out --read-quorum")
            if max(read_quorum, write) > nodes - dead_node:
                raise click.BadParameter(
                    f"a quorum of {max(read_quorum, write)} needs as many running nodes, not {nodes - dead_node}"
                )
            quorums = {
                "read": read_quorum,
                "write": write,
                "conflicts": conflicts,
                "dead_node": dead_node,
                "mode": mode,
            }
            _leaderless(measurement, nodes, quorums, rounds, folder, output)


def _leader(measurement: Measurement, nodes: int, folder: Path | None, output: str) -> None:
    row = measure(KvstoreCluster(nodes=nodes, folder=folder), measurement)
    facts = machine_facts(store_folder(folder))
    if output == "json":
        click.echo(json.dumps({**asdict(row), "nodes": nodes, "machine": facts}, ensure_ascii=False))
        return
    print_table(*load_table([row]))
    for remark in remarks([row]):
        click.echo(remark)
    click.echo(facts_line(facts))


def _leaderless(
    measurement: Measurement, nodes: int, quorums: dict[str, Any], rounds: int, folder: Path | None, output: str
) -> None:
    wanted = Quorums(nodes=nodes, **quorums)
    rows = measure_with_leader_mode(wanted, measurement, rounds, folder, print_progress)
    facts, lines = machine_facts(store_folder(folder)), ratio_lines(wanted, rows, measurement.rate)
    spreads: list[TopologyResult] = []
    if wanted.mode == "multileader" and measurement.op == "put" and nodes > 1:
        spreads = measure_topologies(wanted.settings, measurement, nodes, folder)
        lines.append(str(measure_catch_up(measurement.key_count, measurement.partitions, nodes, folder)))
    if output == "json":
        report = {"rows": [asdict(row) for row in rows], "ratios": lines, "settings": wanted.settings, "machine": facts}
        report["topologies"] = [asdict(spread) for spread in spreads]
        click.echo(json.dumps(report, ensure_ascii=False))
        return
    print_table(*load_table(rows, against=LEADER))
    if spreads:
        print_table(*topology_table(spreads))
    for line in (*lines, *remarks(rows), facts_line(facts)):
        click.echo(line)
