"""What is saved comes back, and what is no recording is refused with its line."""

from pathlib import Path

import pytest

from chaos.checkers.isolation.check import IsolationVerdict, check_lists
from chaos.checkers.linearizable import check
from chaos.checkers.verdict import Answer, Verdict
from chaos.history import Operation, Outcome
from chaos.models.multi_register import MultiRegisterModel
from chaos.models.register import RegisterModel
from chaos.readers import MalformedHistory, read_history
from chaos.recording import CheckResult, FaultInterval, Recording
from chaos.recording_files import is_recording, lines_of, load, recording_from, save

RECEIPT = (("node", "n1"), ("replicas", 2))
HISTORY = (
    Operation("c1", "put", b"\xff", "a", None, 0.5, 1.0, Outcome.OK, RECEIPT),
    Operation("c2", "cas", b"\xff", ("a", "b"), None, 1.5, None, Outcome.UNKNOWN),
    Operation("c1", "get", b"\xff", None, "c", 2.0, 2.5, Outcome.OK),
)
TRANSACTIONS = (
    Operation("c1", "txn", None, (("append", "x", 1),), (("append", "x", 1),), 0, 1, Outcome.OK),
    Operation("c2", "txn", None, (("r", "x", None),), (("r", "x", ()),), 2, 3, Outcome.OK),
    Operation("c2", "txn", None, (("r", "x", None),), (("r", "x", (1,)),), 4, 5, Outcome.OK),
)


def recording(**changes: object) -> Recording:
    facts: dict[str, object] = {
        "world": "live",
        "mode": "leader",
        "workload": "register",
        "seed": 7,
        "again": "kvstore chaos live --seed 7",
        "began_at": 1.5e9,
        "seconds": 12.5,
        "nodes": ("n1", "n2"),
        "history": HISTORY,
        "faults": (FaultInterval(what="Crash", nodes=("n1",), began=1.0, ended=None, detail="kill -9"),),
        "check_results": (CheckResult(check="linearizable", verdict=check(HISTORY, RegisterModel()), key=b"\xff"),),
        "notes": ("n2 ended with status 1",),
    }
    return Recording(**(facts | changes))  # type: ignore[arg-type]


def test_what_is_saved_comes_back(tmp_path: Path) -> None:
    written = recording()
    assert written.check_results[0].verdict.counterexample is not None
    save(written, tmp_path / "run.jsonl")
    assert load(tmp_path / "run.jsonl") == written


def test_anomalies_and_states_that_are_sets_come_back() -> None:
    isolation = check_lists(TRANSACTIONS)
    assert isolation.anomalies
    registers = (Operation("c1", "txn", None, (("r", "x", 2),), (("r", "x", 2),), 0, 1, Outcome.OK),)
    explanation = check(registers, MultiRegisterModel())
    assert explanation.counterexample is not None and isinstance(explanation.counterexample.states[0], frozenset)
    verdicts = (isolation, explanation, Verdict(Answer.UNKNOWN, ("the time ran out",)))
    written = recording(check_results=tuple(CheckResult(check="x", verdict=verdict) for verdict in verdicts))
    read = recording_from(lines_of(written))
    assert read == written
    assert isinstance(read.check_results[0].verdict, IsolationVerdict)


def test_a_checker_reads_the_history_in_it() -> None:
    lines = list(lines_of(recording()))
    assert is_recording(lines[0])
    assert read_history("\n".join(lines)).operations == HISTORY


@pytest.mark.parametrize(
    ("lines", "wrong"),
    [
        ([], "line 1: the file is empty"),
        (['{"process": "c1"}'], "line 1: .*begins with its facts"),
        (['{"recording": 2}'], "line 1: .*in format 1"),
        ([next(lines_of(recording())), '{"fault": "Crash"}'], "line 2: .*nodes"),
        ([next(lines_of(recording())), '{"process": "c'], "line 2: "),
    ],
)
def test_what_is_no_recording_is_refused_with_its_line(lines: list[str], wrong: str) -> None:
    with pytest.raises(MalformedHistory, match=wrong):
        recording_from(lines)
