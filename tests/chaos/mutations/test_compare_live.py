"""Clients detect broken rules in the simulator; `python -m chaos agree` compares that with real processes."""

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.checkers.verdict import Answer
from chaos.mutations import compare_live
from chaos.mutations.compare_live import RUNS, agree, run_verdict
from chaos.mutations.rules import rule_for_nodes
from chaos.runner import run
from chaos.runner.run_config import RunPlan

pytestmark = pytest.mark.heavy

QUICK = ("reads-are-validated", "writes-merge", "log-is-replayed", "applied-once")


@pytest.fixture(autouse=True)
def short(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run, "QUIET_PHASE_S", 0.5)


@pytest.mark.parametrize("sight", [sight for sight in RUNS if sight.rule in QUICK], ids=lambda sight: sight.rule)
def test_simulated_clients_see_that_a_rule_is_broken(sight: compare_live.AgreementRun) -> None:
    assert run_verdict(sight.plan("sim")) is Answer.INVALID


def test_the_table_has_only_runnable_rules_of_real_nodes() -> None:
    assert len({sight.rule for sight in RUNS}) == len(RUNS) >= 10
    assert {sight.mode for sight in RUNS} == {"leader", "leaderless", "multileader"}
    for sight in RUNS:
        assert rule_for_nodes(sight.rule).description
        sight.plan("live").check()


def test_different_live_and_simulated_results_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    """Real nodes are not started here: they seem to keep the rule of the second row."""

    def found(plan: RunPlan) -> Answer:
        is_noticed = plan.broken and (plan.command, plan.broken) != ("live", "reads-ask")
        return Answer.INVALID if is_noticed else Answer.VALID

    monkeypatch.setattr(compare_live, "run_verdict", found)
    result = CliRunner().invoke(agree, ["lease-ends", "reads-ask"])
    lines = result.output.splitlines()
    assert result.exit_code == 1 and lines[-1].startswith("invalid: ") and "1 of 2" in lines[-1]
    assert [line.split()[-4:] for line in lines[1:3]] == [
        ["invalid", "invalid", "valid", "valid"],
        ["invalid", "valid", "valid", "valid"],
    ]
    assert "kvstore chaos live" in lines[3] and "--broken reads-ask" in lines[3]
    assert CliRunner().invoke(agree, ["lease-ends"]).output.splitlines()[-1].startswith("valid: ")


def test_a_rule_that_is_not_in_the_table_is_refused() -> None:
    result = CliRunner().invoke(main, ["agree", "ballot-on-disk"])
    assert result.exit_code == 2 and "lease-ends" in result.output
