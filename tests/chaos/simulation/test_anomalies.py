"""Isolation scenarios under faults: a level prevents the anomalies that it forbids, and shows the others."""

import re

import msgspec
import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.models.scenarios import AnomalyCondition, Scenario, ScenarioStep
from chaos.simulation.anomalies import run_scenarios
from chaos.simulation.determinism_guard import forbid_nondeterminism
from tests.support.chaos.isolation_scenarios import SCENARIOS

ON_CALL = Scenario(
    id="on call",
    name="two doctors leave, each because the other one stays",
    initial={"ann": 1, "bob": 1},
    schedule=[
        ScenarioStep("A", "begin"),
        ScenarioStep("B", "begin"),
        ScenarioStep("A", "read", "bob", name="bob stays"),
        ScenarioStep("B", "read", "ann", name="ann stays"),
        ScenarioStep("A", "write", "ann", 0),
        ScenarioStep("B", "write", "bob", 0),
        ScenarioStep("A", "commit"),
        ScenarioStep("B", "commit"),
    ],
    anomaly_when=AnomalyCondition(
        committed=["A", "B"],
        all_reads_equal={"bob stays": 1, "ann stays": 1},  # a delayed read may follow the other commit
        final_any_of=[{"ann": 0, "bob": 0}],
    ),
    expected={"strict-serializable": "prevented", "snapshot-isolation": "allowed"},
)


@pytest.mark.parametrize("locks", [False, True], ids=["optimistic", "pessimistic"])
def test_write_skew_occurs_only_at_level_snapshot(locks: bool) -> None:
    happened = {}
    for level in ("serializable", "snapshot"):
        with forbid_nondeterminism():
            results = run_scenarios(2, [ON_CALL] * 20, level=level, locks=locks)
        assert len(results) == 20
        happened[level] = sum(result.happened for result in results)
    assert happened["serializable"] == 0
    assert happened["snapshot"] > 10


def test_the_command_runs_a_file(tmp_path) -> None:
    file = tmp_path / "scenarios.json"
    file.write_bytes(msgspec.json.encode({"scenarios": SCENARIOS}))

    result = CliRunner().invoke(main, ["scenarios", "--file", str(file), "--runs", "1", "--first", "2"])
    assert result.exit_code == 0, result.output
    assert result.output.splitlines()[-1].startswith("valid")
    assert all(scenario.id in result.output for scenario in SCENARIOS)


def test_the_command_has_its_own_scenarios(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    result = CliRunner().invoke(main, ["scenarios", "--runs", "2", "--first", "2", "--strategy", "optimistic"])
    assert result.exit_code == 0, result.output
    assert re.search(r"write skew +prevented +0 / .* allowed +[12] /", result.output), result.output


def test_a_file_without_scenarios_is_refused(tmp_path):
    (tmp_path / "notes.json").write_text("[1, 2]")
    result = CliRunner().invoke(main, ["scenarios", "--file", str(tmp_path / "notes.json")])
    assert result.exit_code == 2 and "is not a file of scenarios" in result.output
