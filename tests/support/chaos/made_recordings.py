"""Small recordings whose figures can be counted by hand."""

from typing import Any

from chaos.checkers.linearizable import check
from chaos.checkers.verdict import Answer, Verdict
from chaos.history import Operation, Outcome
from chaos.models.register import RegisterModel
from chaos.recording import CheckResult, FaultInterval, Recording

NASTY = "</script><script>alert(1)</script>\"'&\x00\u202e\ud800"


def operation(
    begun: float, ended: float | None, kind: str = "put", key: str = "k", outcome: Outcome = Outcome.OK, **more: Any
) -> Operation:
    """An operation of client c1, acknowledged unless it is said otherwise."""
    return Operation(more.get("process", "c1"), kind, key, more.get("asked"), more.get("seen"), begun, ended, outcome)


def recording(*history: Operation, **changes: Any) -> Recording:
    """Ten seconds of one crash, and whatever is to be different."""
    facts: dict[str, Any] = {
        "world": "live",
        "mode": "leader",
        "workload": "register",
        "seed": 7,
        "again": "kvstore chaos live --seed 7",
        "began_at": 1.5e9,
        "seconds": 10.0,
        "nodes": ("n1", "n2", "n3"),
        "history": history,
        "faults": (FaultInterval(what="Crash", nodes=("n1",), began=2.0, ended=4.0, detail="kill -9"),),
        "check_results": (CheckResult(check="nothing acknowledged is lost", verdict=Verdict(Answer.VALID)),),
    }
    return Recording(**(facts | changes))


def stale_read() -> Recording:
    """Two writes, one after the other, and a read that still sees the first."""
    history = (
        operation(0.1, 0.2, asked="old"),
        operation(0.3, 0.4, asked="new", process="c2"),
        operation(0.45, 0.9, asked="later", process="c4"),
        operation(0.5, 0.6, "get", seen="old", process="c3"),
    )
    verdict = check(history, RegisterModel())
    assert verdict.counterexample is not None
    return recording(*history, check_results=(CheckResult(check="linearizable", verdict=verdict),))


def nasty() -> Recording:
    """Everything that comes from outside tries to break out of the page."""
    history = (
        operation(0.1, 0.2, NASTY, NASTY, asked=NASTY, process=NASTY),
        operation(0.3, 0.4, "get", NASTY, seen=NASTY * 9, process=NASTY),
    )
    verdict = check((history[1],), RegisterModel())
    return recording(
        *history,
        workload=NASTY,
        mode=NASTY,
        again=NASTY,
        nodes=(NASTY, "n2"),
        notes=(NASTY,),
        faults=(FaultInterval(what=NASTY, nodes=(NASTY,), began=0.1, ended=None, detail=NASTY),),
        check_results=(
            CheckResult(check=NASTY, verdict=verdict, key=NASTY),
            CheckResult(check=NASTY, verdict=Verdict(Answer.INVALID, (f"key {NASTY!r}: {NASTY}",))),
        ),
    )
