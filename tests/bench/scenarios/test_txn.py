"""The plans and output of `bench txn`, with fake results, and briefly on real processes."""

import json
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from bench.__main__ import main
from bench.harness.report import row_of
from bench.harness.store import BenchError
from bench.harness.workload import LoadPlan, LoadResult
from bench.load import Measurement
from bench.scenarios import txn
from bench.scenarios.txn import (
    APART,
    CONTENTION,
    COSTS,
    PUT,
    SAME,
    SCENARIOS,
    contention_table,
    cost_table,
    distribution,
    measure_scenarios,
)

pytestmark = pytest.mark.heavy

RESULT = LoadResult(
    ops=1_000, calls=1_000, errors=0, seconds=1.0, p50_us=1_000, p99_us=2_000, p999_us=3_000, cpu_seconds=0.01,
    node_cpu_seconds=0.1, other_cpu_share=0.0,
)  # fmt: skip
ASK = Measurement(op="put", outstanding=8, seconds=0.2, warmup_s=0.1, key_count=1_000, partitions=8)


class FakeStore(SimpleNamespace):
    """A cluster that is never started."""

    generator, endpoints, pids, settings = "none", ("127.0.0.1:1",), (), dict[str, str | int]()

    def __enter__(self) -> "FakeStore":
        return self

    def __exit__(self, *_: object) -> None:
        """Nothing runs."""


@pytest.fixture
def requested(monkeypatch: pytest.MonkeyPatch) -> list[LoadPlan]:
    """The plans of the generators. Transfers have half the throughput of puts, between partitions a fifth."""
    plans: list[LoadPlan] = []
    ops = {"transfer": 500, "transfer-apart": 200}

    def fake(_module: str, plan: LoadPlan) -> LoadResult | None:
        plans.append(plan)
        return replace(RESULT, ops=ops.get(plan.op, 1_000), conflicts=250) if plan.seconds else None

    monkeypatch.setattr(txn, "run_generator", fake)
    monkeypatch.setattr(txn, "KvstoreCluster", lambda *_: FakeStore())
    return plans


@pytest.mark.cluster
def test_every_scenario_on_real_processes(tmp_path: Path) -> None:
    rows = measure_scenarios(SCENARIOS, replace(ASK, seconds=2), 1, tmp_path, lambda _: None)
    assert list(rows) == [scenario.name for scenario in SCENARIOS]
    for row in rows.values():
        assert (row.errors, row.first_error) == (0, "")
        assert row.ops > 0
    assert list(tmp_path.iterdir()) == []


def test_keys_are_loaded_once_and_odd_rounds_go_backwards(requested: list[LoadPlan]) -> None:
    reported: list[str] = []
    measure_scenarios(COSTS, ASK, 2, None, lambda row: reported.append(row.store))
    names = [scenario.name for scenario in COSTS]
    assert reported == names + names[::-1]
    assert [plan.preload for plan in requested] == [True] + [False] * 2 * len(COSTS)
    assert {plan.partitions for plan in requested} == {8}


def test_hot_keys_are_some_of_those_that_were_loaded(requested: list[LoadPlan]) -> None:
    measure_scenarios((PUT, *CONTENTION), ASK, 1, None, lambda _: None)
    assert [(plan.strategy, plan.key_count, plan.skew) for plan in requested[2:]] == [
        (strategy, keys, skew)
        for keys, skew in ((1_000, 0.0), (1_000, 0.99), (10, 0.99))
        for strategy in ("optimistic", "pessimistic")
    ]


def test_ratios_are_reported_with_their_targets(requested: list[LoadPlan]) -> None:
    rows = measure_scenarios(SCENARIOS, ASK, 1, None, lambda _: None)
    head, cells = cost_table(rows)
    assert head[-2:] == ["÷ put", "wanted"]
    assert [line[-2:] for line in cells] == [
        ["1.00", "–"], ["1.00", "0.6: yes"], ["0.50", "–"], ["0.20", "0.3: no"], ["1.00", "–"]
    ]  # fmt: skip
    assert distribution(rows) == "a transfer between two partitions: 0.40 of the throughput of one in a partition"
    _, cells = contention_table(rows)
    assert cells[-1] == ["pessimistic, 10 hot keys", "1,000", "1.00", "2.00", "0.250"]


def test_zero_throughput_causes_no_division_by_zero() -> None:
    rows = {scenario.name: row_of(scenario.name, scenario.op, 8, replace(RESULT, ops=0)) for scenario in SCENARIOS}
    assert cost_table(rows)[1][1][-2:] == ["–", "–"]
    assert contention_table(rows)[1][0][-1] == "–"
    assert distribution({SAME.name: rows[SAME.name], APART.name: rows[APART.name]}).startswith("a transfer between two")


@pytest.mark.usefixtures("requested")
def test_the_command() -> None:
    done = CliRunner().invoke(main, ["txn", "--rounds", "2"])
    assert done.exit_code == 0
    lines = done.stdout.splitlines()
    assert lines[0].split()[:2] == ["what", "committed/s"]
    assert lines[-1].endswith("partitions 8")
    reported = json.loads(CliRunner().invoke(main, ["txn", "-o", "json"]).stdout)
    assert [row["name"] for row in reported["rows"]] == [scenario.name for scenario in SCENARIOS]
    assert (reported["rows"][1]["wanted"], reported["rows"][1]["ops_per_s_ratio"]) == (0.6, 1.0)


def test_a_failure_is_status_1(monkeypatch: pytest.MonkeyPatch) -> None:
    def failing(*_: object) -> None:
        raise BenchError("the cluster did not start")

    monkeypatch.setattr(txn, "measure_scenarios", failing)
    done = CliRunner().invoke(main, ["txn"])
    assert (done.exit_code, done.stderr) == (1, "bench txn: the cluster did not start\n")
