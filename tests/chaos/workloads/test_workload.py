"""What is read in the end, on histories made by hand: an empty one proves nothing, and leaders must agree."""

from random import Random

import pytest

from chaos.checkers.verdict import Answer
from chaos.history import HistoryRecorder, Operation, Outcome, to_json_lines
from chaos.readers import read_history
from chaos.workloads.registry import WORKLOADS, kind_for
from chaos.workloads.workload import WorkloadConfig, check_leaders_agree, final_reads


def last(value: str, outcome: Outcome = Outcome.OK) -> Operation:
    return Operation("reader 1", "get", "k", None, value, 1, 2, outcome, is_final=True)


@pytest.mark.parametrize("name, mode", [(kind.name, mode) for kind in WORKLOADS for mode in kind.modes])
def test_an_empty_history_is_inconclusive(name: str, mode: str) -> None:
    judgements = kind_for(name, mode)(WorkloadConfig(mode, 3, Random(1))).check_history((), lambda: False)
    assert Answer.UNKNOWN in {each.verdict.answer for each in judgements}


def test_leaders_must_answer_the_same() -> None:
    assert check_leaders_agree([last("a"), last("a"), last("b", Outcome.FAILED)]).answer is Answer.VALID
    assert check_leaders_agree([last("a"), last("b")]).answer is Answer.INVALID


def test_only_the_flag_makes_a_read_final_and_recordings_keep_it():
    lines = []
    recorder = HistoryRecorder(lines.append)
    recorder.ok(recorder.invoke("c1", "get", "a", None, 1, is_final=True), 2)
    recorder.ok(recorder.invoke("reader 1", "get", "b", None, 1), 2)
    history = recorder.operations()
    assert list(final_reads(history)) == ["a"]
    for recorded in (lines, to_json_lines(history)):
        assert read_history("\n".join(recorded)).operations == history
