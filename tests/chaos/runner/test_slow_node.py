"""The nemesis `slow-node` in the simulator, and its verdict."""

import pytest

from chaos.checkers.verdict import Answer
from chaos.runner.run_config import RunPlan
from chaos.runner.sim_run import run_simulated
from chaos.runner.slow_node import COSTS_NO_MORE


def recording_of(mode, broken=""):
    recording, _ = run_simulated(
        RunPlan("sim", mode, "register", "slow-node", seconds=1, seed=2, nodes=3, broken=broken)
    )
    return recording


@pytest.mark.parametrize(
    "mode", ["leader", *(pytest.param(mode, marks=pytest.mark.heavy) for mode in ("leaderless", "multileader"))]
)
def test_a_slow_node_costs_no_more_than_a_dead_one(mode):
    recording = recording_of(mode)
    assert recording.answer is Answer.VALID, recording.check_results
    assert dict(recording.injected) == {"all-disks-slow": 1, "slow-disk": 1, "slow-links": 1, "slow-cpu": 1}


@pytest.mark.heavy
def test_each_fault_is_a_finding_without_the_rating():
    results = recording_of("leader", broken="slow-nodes-are-avoided").check_results
    (verdict,) = [result.verdict for result in results if result.check == COSTS_NO_MORE]
    assert len(verdict.findings) == 3
