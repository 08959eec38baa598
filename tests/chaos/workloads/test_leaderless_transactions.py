"""The workloads of leaderless transactions pass, and their checkers notice a commit that is not validated."""

from contextlib import nullcontext

import pytest

from chaos.checkers.verdict import Answer
from chaos.mutations.rules import RULES
from chaos.runner.run_config import RunPlan
from chaos.runner.sim_run import run_simulated


@pytest.mark.parametrize("answer", [Answer.VALID, Answer.INVALID])
@pytest.mark.parametrize(("workload", "seed"), [("append", 1), ("checkout", 1)])
def test_a_history_is_valid_only_with_the_check_of_intents(workload, seed, answer):
    with RULES["commits-notice-deleted-intents"].broken() if answer is Answer.INVALID else nullcontext():
        recording, _ = run_simulated(RunPlan("sim", "leaderless", workload, "kill", seconds=4.0, seed=seed, nodes=3))
    assert recording.answer is answer


@pytest.mark.parametrize("answer", [Answer.VALID, Answer.INVALID])
def test_seats_are_sold_safely_only_if_commits_check_the_expiry(answer):
    with RULES["commits-precede-expiries"].broken() if answer is Answer.INVALID else nullcontext():
        recording, _ = run_simulated(RunPlan("sim", "leaderless", "seats", "kill", seconds=4.0, seed=1, nodes=3))
    assert recording.answer is answer
