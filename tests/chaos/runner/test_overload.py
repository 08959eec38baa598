"""The nemesis `overload` in the simulator, and its verdict."""

import pytest

from chaos.checkers.progress import Progress, check_progress
from chaos.checkers.verdict import Answer
from chaos.mutations.rules import RULES
from chaos.runner.overload import MAKES_PROGRESS
from chaos.runner.run_config import RunPlan
from chaos.runner.sim_run import run_simulated


def recording_of(mode):
    recording, _ = run_simulated(RunPlan("sim", mode, "register", "overload", seconds=1, seed=1, nodes=3))
    return recording


@pytest.mark.parametrize(
    "harm", [{"elections": 1}, {"lost_leases": 1}, {"failed_quiet_calls": 1}, {"goodput": 0.0}, {"recovery_s": 3.5}]
)
def test_each_harm_is_a_finding(harm):
    (finding,) = check_progress(Progress(goodput=0.9, recovery_s=1), Progress(load="the herd", **harm)).findings
    assert finding.startswith("the herd: ")


def test_it_cannot_be_combined_with_faults():
    with pytest.raises(ValueError, match="alone"):
        RunPlan("sim", "leader", "register", "overload,kill", seconds=1, seed=1, nodes=3).check()


@pytest.mark.heavy
@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
def test_the_cluster_makes_progress(mode):
    recording = recording_of(mode)
    assert recording.answer is Answer.VALID, recording.check_results
    floods = {"spike", "herd", "large-values", "scans", "transactions", "backlog"}
    assert set(dict(recording.injected)) == floods | ({"two-disks"} if mode == "multileader" else set())


@pytest.mark.heavy
@pytest.mark.parametrize("rule", ["calls-wait-in-a-window", "steps-have-a-budget"])
def test_the_goodput_falls_without_either_protection(rule):
    with RULES[rule].broken():
        results = recording_of("leader").check_results
    (verdict,) = [result.verdict for result in results if result.check == MAKES_PROGRESS]
    assert "goodput fell" in str(verdict)
