"""What is read in the end, on histories made by hand: an empty one proves nothing, and leaders must agree."""

from random import Random

import pytest

from chaos.checkers.verdict import Answer
from chaos.history import Operation, Outcome
from chaos.workloads.registry import WORKLOADS, workload_for
from chaos.workloads.workload import WorkloadConfig, check_leaders_agree


def last(value: str, outcome: Outcome = Outcome.OK) -> Operation:
    return Operation("reader 1", "get", "k", None, value, 1, 2, outcome)


@pytest.mark.parametrize("name, mode", [(kind.name, mode) for kind in WORKLOADS for mode in kind.modes])
def test_an_empty_history_is_inconclusive(name: str, mode: str) -> None:
    judgements = workload_for(name, WorkloadConfig(mode, 3, Random(1))).check_history((), lambda: False)
    assert Answer.UNKNOWN in {each.verdict.answer for each in judgements}


def test_leaders_must_answer_the_same() -> None:
    assert check_leaders_agree([last("a"), last("a"), last("b", Outcome.FAILED)]).answer is Answer.VALID
    assert check_leaders_agree([last("a"), last("b")]).answer is Answer.INVALID
