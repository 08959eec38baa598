"""The workload `causal` passes, and its checker objects to each kind of anomaly."""

import pytest

from chaos.checkers.isolation.causal import causal_anomalies
from chaos.checkers.verdict import Answer
from chaos.history import Operation, Outcome
from chaos.mutations.rules import RULES
from chaos.runner.run_config import RunPlan
from chaos.runner.sim_run import run_simulated

PLAN = RunPlan("sim", "multileader", "causal", "halves", seconds=6.0, seed=1, nodes=3)


def test_a_run_with_siblings_is_valid():
    recording, _ = run_simulated(PLAN)
    assert recording.answer is Answer.VALID
    assert any(len(values) > 1 for each in recording.history for _, values in each.output or ())


@pytest.mark.parametrize("rule", ["causal-reads-confirm", "causal-commits-check", "causal-keeps-its-past"])
def test_a_run_without_a_rule_is_invalid(rule):
    with RULES[rule].broken():
        recording, _ = run_simulated(PLAN)
    assert recording.answer is Answer.INVALID


@pytest.mark.parametrize(
    ("outcome", "a", "b", "is_final", "problem"),
    [
        (Outcome.OK, (1,), (1,), True, None),
        (Outcome.OK, (), (), False, None),
        (Outcome.OK, (1,), (), False, "key 'b' without the value of T1"),
        (Outcome.OK, (), (), True, "key 'a' without the value of T1"),
        (Outcome.FAILED, (1,), (1,), False, "had not committed"),
    ],
)
def test_a_read_after_one_commit(outcome, a, b, is_final, problem):
    history = [
        Operation("c1", "read", "t", (1, None), (("a", ()), ("b", ())), 0, 1, Outcome.OK),
        Operation("c1", "write", "t", (1, ("a", "b"), ()), None, 2, 3, outcome),
        Operation("c2", "read", "t", (2, None), (("a", a), ("b", b)), 4, 5, Outcome.OK, is_final=is_final),
    ]
    found = list(causal_anomalies(history))
    assert problem in found[0] if problem else not found
