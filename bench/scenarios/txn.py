"""`bench txn`: the cost of transactions compared with puts, in one run on one fresh cluster.

First the cost of each kind, as a ratio to puts: rewrite one key, exchange the values of two keys in one partition and
in two, read two keys. Then contention: one key is rewritten with both strategies, with keys drawn uniformly, or from a
few hot keys by a zipfian distribution. Transactions are repeated after a conflict; committed ones are counted.
"""

import json
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

import click

from bench.compare import print_progress
from bench.harness.report import OUTPUTS, Row, facts_line, machine_facts, median_round, print_table, remarks, row_of
from bench.harness.store import BenchError
from bench.harness.workload import KEY_COUNT_DEFAULT, LoadPlan
from bench.load import NODES_DEFAULT, Measurement, exit_on_failure, run_generator, store_folder
from bench.stores.kvstore_cluster import KvstoreCluster
from kvstore.core.limits import PARTITIONS_DEFAULT
from kvstore.partitioning.keyspaces import STRATEGIES

SKEW = 0.99
"""The exponent of YCSB's zipfian distribution."""
HOT_KEYS = (1_000, 10)


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadKind:
    """One kind of load."""

    name: str
    op: str
    strategy: str = ""
    hot_keys: int = 0
    """Number of keys drawn by a zipfian distribution; 0: all keys, uniformly."""
    settings: tuple[tuple[str, str], ...] = ()
    """Settings of a keyspace of its own, which has the default partitions of its mode; empty: the common one."""
    wanted: float | None = None
    """Target throughput, relative to puts, with 64 outstanding calls."""


PUT = LoadKind(name="put", op="put")
SAME, APART = (
    LoadKind(name="transfer in a partition", op="transfer"),
    LoadKind(name="transfer between two", op="transfer-apart", wanted=0.3),
)
COSTS = (
    PUT,
    LoadKind(name="rewrite a key", op="rmw", wanted=0.6),
    SAME,
    APART,
    LoadKind(name="read two", op="read-two"),
)
MODES = (
    LoadKind(name="causal transfer, multileader", op="transfer", settings=(("mode", "multileader"),)),
    LoadKind(
        name="transfer, leaderless", op="transfer", settings=(("mode", "leaderless"), ("transactions", "serializable"))
    ),
)
"""The transfer in a partition, in the other modes."""
CONTENTION = tuple(
    LoadKind(
        name=f"{strategy}, {f'{hot:,} hot keys' if hot else 'all keys'}", op="rmw", strategy=strategy, hot_keys=hot
    )
    for hot in (0, *HOT_KEYS)
    for strategy in STRATEGIES
)
SCENARIOS = (*COSTS, *MODES, *CONTENTION)


def measure_scenarios(
    scenarios: Sequence[LoadKind],
    measurement: Measurement,
    rounds: int,
    folder: Path | None,
    on_row: Callable[[Row], None],
) -> dict[str, Row]:
    """Return the median round of each scenario, by name, with the ratio to puts. Raises BenchError.

    `measurement` has the common parameters. Every second round runs in reverse order, see `compare`.
    """
    measured: dict[str, list[Row]] = {scenario.name: [] for scenario in scenarios}
    with KvstoreCluster(NODES_DEFAULT, folder) as cluster:
        run_generator(cluster.generator, replace(measurement.plan_for(cluster), seconds=0))
        for scenario in scenarios:
            if scenario.settings:
                own = plan_of(scenario, measurement.plan_for(cluster))
                run_generator(cluster.generator, replace(own, preload=True, seconds=0))
        for number in range(rounds):
            for scenario in scenarios if number % 2 == 0 else reversed(scenarios):
                result = run_generator(cluster.generator, plan_of(scenario, measurement.plan_for(cluster)))
                if result is None:
                    raise BenchError(f"the load generator reported nothing for: {scenario.name}")
                row = row_of(scenario.name, scenario.op, measurement.outstanding, result)
                on_row(row)
                measured[scenario.name].append(row)
    medians = {name: median_round(rows) for name, rows in measured.items()}
    puts = medians[PUT.name].ops_per_s
    return {name: replace(row, ops_per_s_ratio=_ratio(row.ops_per_s, puts)) for name, row in medians.items()}


def plan_of(scenario: LoadKind, plan: LoadPlan) -> LoadPlan:
    """Return the plan of a scenario; the keys are loaded already."""
    if scenario.settings:
        plan = replace(plan, keyspace=dict(scenario.settings)["mode"], settings=dict(scenario.settings), partitions=0)
    return replace(
        plan,
        op=scenario.op,
        preload=False,
        strategy=scenario.strategy,
        key_count=scenario.hot_keys or plan.key_count,
        skew=SKEW if scenario.hot_keys else 0.0,
    )


def _ratio(part: float, whole: float) -> float | None:
    return round(part / whole, 3) if whole else None


def cost_table(rows: dict[str, Row]) -> tuple[list[str], list[list[str]]]:
    """Return head and cells: each kind of transaction compared with puts."""
    head = ["what", "committed/s", "p50 ms", "p99 ms", "node µs/op", "client µs/op", "÷ put", "wanted"]
    return head, [_costs(scenario, rows[scenario.name]) for scenario in COSTS]


def _costs(scenario: LoadKind, row: Row) -> list[str]:
    figures = [f"{row.ops_per_s:,.0f}", f"{row.p50_ms:.2f}", f"{row.p99_ms:.2f}"]
    figures += [f"{row.node_cpu_us_per_op:.1f}", f"{row.client_cpu_us_per_op:.1f}"]
    ratio = "–" if row.ops_per_s_ratio is None else f"{row.ops_per_s_ratio:.2f}"
    return [scenario.name, *figures, ratio, _verdict(scenario, row)]


def _verdict(scenario: LoadKind, row: Row) -> str:
    if scenario.wanted is None or row.ops_per_s_ratio is None:
        return "–"
    return f"{scenario.wanted:g}: {'yes' if row.ops_per_s_ratio >= scenario.wanted else 'no'}"


def mode_table(rows: dict[str, Row]) -> tuple[list[str], list[list[str]]]:
    """Return head and cells: the transfer in each mode, compared with leader mode."""
    head = ["by mode", "committed/s", "p50 ms", "p99 ms", "node µs/op", "client µs/op", "÷ leader"]
    cells = []
    for scenario in (SAME, *MODES):
        row = rows[scenario.name]
        ratio = _ratio(row.ops_per_s, rows[SAME.name].ops_per_s)
        cells.append(_costs(scenario, replace(row, ops_per_s_ratio=ratio))[: len(head)])
    return head, cells


def contention_table(rows: dict[str, Row]) -> tuple[list[str], list[list[str]]]:
    """Return head and cells: one key rewritten with each strategy, with increasing contention."""
    head = ["rewrite a key", "committed/s", "p50 ms", "p99 ms", "conflicts per commit"]
    return head, [_contention(rows[scenario.name]) for scenario in CONTENTION]


def _contention(row: Row) -> list[str]:
    conflicts = f"{row.conflicts / row.ops:.3f}" if row.ops else "–"
    return [row.store, f"{row.ops_per_s:,.0f}", f"{row.p50_ms:.2f}", f"{row.p99_ms:.2f}", conflicts]


def distribution(rows: dict[str, Row]) -> str:
    """Describe the cost of a transaction over two partitions instead of one."""
    together, apart = rows[SAME.name], rows[APART.name]
    ratio = _ratio(apart.ops_per_s, together.ops_per_s)
    shown = "–" if ratio is None else f"{ratio:.2f}"
    return f"a transfer between two partitions: {shown} of the throughput of one in a partition"


@click.command("txn")
@click.option("--outstanding", type=click.IntRange(1, 65_536), default=64, show_default=True, help="Concurrent calls.")
@click.option("--seconds", type=click.FloatRange(0.1), default=5.0, show_default=True, help="Each measured window.")
@click.option(
    "--warmup", "warmup_s", type=click.FloatRange(0.0), default=1.0, show_default=True, help="Seconds before each."
)
@click.option("--keys", "key_count", type=click.IntRange(max(HOT_KEYS)), default=KEY_COUNT_DEFAULT, show_default=True)
@click.option(
    "--rounds", type=click.IntRange(1), default=1, show_default=True, help="Number of runs; the median is shown."
)
@click.option(
    "--folder",
    type=click.Path(exists=True, file_okay=False, writable=True, path_type=Path),
    help="Parent of the nodes' temporary folder; default: the system's temporary folder.",
)
@click.option("-o", "--output", type=click.Choice(OUTPUTS), default="table", show_default=True)
def command(rounds: int, folder: Path | None, output: str, **parameters: Any) -> None:
    """Measure the cost of transactions compared with puts: in one partition, in two, and with contention.

    Three nodes, and a keyspace with the default number of partitions. The target ratios are for 64 outstanding calls.
    Hot keys are drawn by a zipfian distribution with exponent 0.99. Transactions are serializable, optimistic unless
    stated otherwise, and repeated after a conflict until they are committed.
    """
    measurement = Measurement(op=PUT.op, partitions=PARTITIONS_DEFAULT, **parameters)
    with exit_on_failure("txn"):
        rows = measure_scenarios(SCENARIOS, measurement, rounds, folder, print_progress)
    facts = {**machine_facts(store_folder(folder)), "partitions": str(measurement.partitions)}
    if output == "json":
        measured = [{**asdict(scenario), **asdict(rows[scenario.name])} for scenario in SCENARIOS]
        click.echo(json.dumps({"rows": measured, "machine": facts}, ensure_ascii=False))
        return
    print_table(*cost_table(rows))
    click.echo(distribution(rows))
    click.echo()
    print_table(*mode_table(rows))
    click.echo()
    print_table(*contention_table(rows))
    for line in (*remarks(list(rows.values())), facts_line(facts)):
        click.echo(line)
