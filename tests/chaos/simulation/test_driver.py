"""Named workloads run under the same invariants as drawn seeds."""

import pytest

from chaos.checkers.verdict import Answer
from chaos.runner import run
from chaos.runner.run_config import RunPlan
from chaos.runner.sim_run import run_simulated
from chaos.simulation.checks import intent_invariants
from chaos.simulation.checks.oracle import Violation
from chaos.simulation.driver import CHECK_INVARIANTS, Driver
from chaos.workloads.registry import WORKLOADS
from kvstore.sim.cluster import SimSettings

QUICK = {"leader counter", "leader edit", "leader seats", "leaderless append", "multileader causal"}
"""They have what no drawn seed has: updates and edits in a log, locks on expiring values, intents and digests."""
CASES = [
    pytest.param(mode, kind.name, marks=() if f"{mode} {kind.name}" in QUICK else pytest.mark.heavy)
    for kind in WORKLOADS
    for mode in kind.modes
]


@pytest.fixture(autouse=True)
def short(monkeypatch):
    monkeypatch.setattr(run, "QUIET_PHASE_S", 0.3)


def verdicts_of(mode, workload, broken="", seed=1):
    recording, _ = run_simulated(RunPlan("sim", mode, workload, "kill", seconds=1.0, seed=seed, nodes=3, broken=broken))
    return {each.check: each.verdict for each in recording.check_results}


@pytest.mark.parametrize("mode, workload", CASES)
def test_a_workload_passes_under_the_invariants(mode, workload):
    verdicts = verdicts_of(mode, workload)
    assert {check: str(each) for check, each in verdicts.items() if each.answer is not Answer.VALID} == {}
    assert verdicts[CHECK_INVARIANTS].checked.count > 100
    assert [check for check, each in verdicts.items() if each.checked is None] == []


def test_a_weak_publication_is_found_and_the_run_goes_on():
    # About one seed in four kills no node at the right time, and any change of the messages makes those others.
    runs = (verdicts_of("leaderless", "append", "publications-reach-a-majority", seed) for seed in range(1, 9))
    verdicts = next(each for each in runs if intent_invariants.CHECK in each)
    assert verdicts[intent_invariants.CHECK].answer is Answer.INVALID
    assert verdicts[run.CHECK_SERVING].answer is Answer.VALID


def test_a_violation_in_a_task_keeps_its_name():
    def script():
        raise ExceptionGroup("tasks", [Violation("log matching", "n1 differs")])

    assert Driver(SimSettings(nodes=1), "leader").execute(script).check == "log matching"
