"""The workloads with expiry pass, and find the losses that each merge rule prevents."""

import pytest

from chaos.checkers.verdict import Answer
from chaos.mutations.rules import RULES
from chaos.runner.run_config import RunPlan
from chaos.runner.sim_run import run_simulated

pytestmark = pytest.mark.heavy


def failed_checks(mode, workload, seed):
    recording, _ = run_simulated(RunPlan("sim", mode, workload, "isolate", seconds=8.0, seed=seed, nodes=3))
    return [each.check for each in recording.check_results if each.verdict.answer is not Answer.VALID]


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
@pytest.mark.parametrize("workload", ["expiring-crdts", "renewals"])
def test_no_update_is_lost_or_undone(mode, workload):
    assert failed_checks(mode, workload, 1) == []


@pytest.mark.parametrize(
    ("rule", "workload", "check"),
    [
        ("later-updates-survive", "expiring-crdts", "nothing acknowledged is lost"),
        ("deleted-sums-are-subtracted", "expiring-crdts", "nothing removed returns"),
        ("renewal-writes-no-value", "renewals", "nothing removed returns"),
    ],
)
def test_a_missing_rule_is_found(rule, workload, check):
    with RULES[rule].broken():
        assert any(check in failed_checks("multileader", workload, seed) for seed in range(1, 4))
