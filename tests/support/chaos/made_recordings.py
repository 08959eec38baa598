"""Small recordings whose figures can be counted by hand."""

import re
from random import Random
from typing import Any

from chaos.checkers import leaderless_durability
from chaos.checkers.linearizable import check
from chaos.checkers.verdict import Answer, Verdict
from chaos.history import Operation, Outcome
from chaos.models.causal_register import key_histories
from chaos.models.register import RegisterModel
from chaos.recording import CheckResult, FaultInterval, Recording
from kvstore.clocks.vector_clocks import draw_node_actor

NASTY = "</script><script>alert(1)</script>\"'&\x00\u202e\ud800"
RAW_VALUE = re.compile(r"\(\(|\('[^']*',|, (?:False|True|None)\b|frozenset|\] process | -> |\d{15}")
"""What a report must not show: Python's tuples, the text form of operations, and timestamps."""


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


def lost_sibling() -> Recording:
    """c1 writes `a` and replaces it by `b`. Then c2's concurrent `c` wrongly replaces both."""
    n1 = draw_node_actor(Random(1), "n1")
    n2 = draw_node_actor(Random(2), "n2")
    timestamp = 114688000090505216

    def write(process: str, at: float, name: str, seen: tuple[str, ...], clock: dict[int, int]) -> Operation:
        receipt = (("clock", tuple(clock.items())),)
        parameters = (name, seen, "", 2, False, 0)
        return Operation(process, "write", "k", parameters, (timestamp, False), at, at + 0.1, Outcome.OK, receipt)

    left = (("c", timestamp, False),)
    history = (
        write("c1", 1.0, "a", (), {n1: 1}),
        write("c1", 1.5, "b", ("a",), {n1: 2}),
        write("c2", 3.0, "c", (), {n2: 1}),
        Operation("c3", "read", "k", 2, left, 5.0, 5.1, Outcome.OK, (("clock", ((n1, 2), (n2, 1))),)),
    )
    verdict = leaderless_durability.check(key_histories(history), {"k": left})
    return recording(*history, check_results=(CheckResult(check="nothing acknowledged is lost", verdict=verdict),))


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
