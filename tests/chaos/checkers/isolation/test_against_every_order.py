"""Our verdicts against those of every order, on histories small enough to try them all."""

from collections.abc import Hashable

import pytest
from hypothesis import event, given, settings
from hypothesis import strategies as st

from chaos.checkers.isolation.check import check_lists, check_registers
from chaos.checkers.isolation.levels import LEVELS
from chaos.checkers.verdict import Answer
from chaos.history import Operation, Outcome
from tests.support.chaos.naive_isolation import explained

NAMES = (
    "snapshot-isolation",
    "serializable",
    "strong-session-snapshot-isolation",
    "strong-session-serializable",
    "strong-snapshot-isolation",
    "strict-serializable",
)
OUTCOMES = (Outcome.OK,) * 6 + (Outcome.UNKNOWN, Outcome.FAILED)


def by_every_order(operations: list[Operation], name: str) -> bool:
    strong = name.startswith("str")
    real_time = strong and "session" not in name
    return explained(operations, snapshots="snapshot" in name, sessions=strong, real_time=real_time)


@st.composite
def histories(draw: st.DrawFn, *, of_lists: bool) -> list[Operation]:
    """Two to four transactions on two keys; every value is written once, and reads see some of them in some order."""
    kinds = st.lists(st.tuples(st.sampled_from("rw"), st.sampled_from("xy")), min_size=1, max_size=3)
    drafts = draw(st.lists(kinds, min_size=2, max_size=4))
    written: dict[str, list[int]] = {"x": [], "y": []}
    for number, draft in enumerate(drafts):
        for place, (kind, key) in enumerate(draft):
            if kind == "w":
                written[key].append(10 * number + place + 1)
    orders = {key: draw(st.permutations(values)) for key, values in written.items()}
    operations = []
    for number, draft in enumerate(drafts):
        parts: list[tuple[str, str, Hashable]] = []
        now: dict[str, Hashable] = {}
        for place, (kind, key) in enumerate(draft):
            value = 10 * number + place + 1
            if kind == "r":
                if key not in now:
                    length = draw(st.integers(0, len(orders[key])))
                    seen = tuple(orders[key][:length])
                    now[key] = seen if of_lists else (seen[-1] if seen else None)
                parts.append(("r", key, now[key]))
            elif of_lists:
                if key in now:
                    now[key] = (*now[key], value)  # type: ignore[misc]
                parts.append(("append", key, value))
            else:
                now[key] = value
                parts.append(("w", key, value))
        outcome = draw(st.sampled_from(OUTCOMES))
        start = draw(st.integers(0, 6))
        process = number if outcome is not Outcome.OK else draw(st.integers(10, 11))
        asked = tuple(parts)
        returned = None if outcome is Outcome.UNKNOWN else start + draw(st.integers(0, 3))
        output = asked if outcome is Outcome.OK else None
        operations.append(Operation(process, "txn", None, asked, output, start, returned, outcome))
    return sorted(operations, key=lambda one: one.invoked_at)


@pytest.mark.parametrize("name", NAMES)
@settings(max_examples=60, deadline=None)
@given(operations=histories(of_lists=True))
@pytest.mark.heavy
def test_lists(name: str, operations: list[Operation]) -> None:
    expected = by_every_order(operations, name)
    event(f"valid: {expected}")
    verdict = check_lists(operations, LEVELS[name])
    if verdict.answer is not Answer.UNKNOWN or "snapshot" not in name:  # unobserved appends are blind writes
        assert verdict.answer is (Answer.VALID if expected else Answer.INVALID), verdict


@pytest.mark.parametrize("name", NAMES)
@settings(max_examples=60, deadline=None)
@given(operations=histories(of_lists=False))
@pytest.mark.heavy
def test_registers(name: str, operations: list[Operation]) -> None:
    """Unknown is allowed where the writes are blind, a wrong word is not."""
    verdict = check_registers(operations, LEVELS[name])
    event(verdict.answer.value)
    if verdict.answer is not Answer.UNKNOWN:
        assert verdict.answer is (Answer.VALID if by_every_order(operations, name) else Answer.INVALID), verdict
