"""Numbers of recordings that can be counted by hand."""

from dataclasses import replace

import pytest

from chaos.checkers.verdict import Answer, Verdict
from chaos.history import LOOKED_UP, Operation, Outcome
from chaos.recording import CheckResult
from chaos.reporting.statistics import Latency, statistics_of, step_for
from tests.support.chaos.made_recordings import operation, recording

HISTORY = (
    operation(0.05, 0.15),
    operation(0.15, 0.35),
    operation(0.16, 0.26, "get"),
    operation(5.0, 5.5, outcome=Outcome.FAILED),
    operation(9.95, None, outcome=Outcome.UNKNOWN),
)


def test_operations_are_counted_where_they_began() -> None:
    figures = statistics_of(recording(*HISTORY))
    assert figures.step == 0.1
    assert len(figures.intervals) == 100
    result = {place: (each.ok, each.failed, each.unknown) for place, each in enumerate(figures.intervals) if each.all}
    assert result == {0: (1, 0, 0), 1: (2, 0, 0), 50: (0, 1, 0), 99: (0, 0, 1)}
    assert figures.intervals[1].latency == Latency(pytest.approx(0.1), pytest.approx(0.2), pytest.approx(0.2))
    assert figures.intervals[50].latency is None


def test_kinds_and_totals() -> None:
    figures = statistics_of(recording(*HISTORY))
    assert [(kind, tally.all) for kind, tally in figures.kinds] == [("put", 4), ("get", 1)]
    assert (figures.total.ok, figures.total.failed, figures.total.unknown) == (3, 1, 1)
    assert figures.acknowledged_writes == 2
    assert figures.lost_writes == 0


def test_an_outcome_looked_up_later_is_no_response() -> None:
    found = Operation("c", "put", "k", "v", None, 1.0, 9.0, Outcome.OK, LOOKED_UP)
    figures = statistics_of(recording(found))
    assert (figures.total.unknown, figures.total.latency, figures.acknowledged_writes) == (1, None, 0)


def test_lost_writes_are_counted_by_the_durability_checks() -> None:
    verdict = Verdict(Answer.INVALID, ("key 'a' …", "key 'b' …"))
    uncounted = CheckResult(check="nothing acknowledged is lost", verdict=verdict)
    lost = CheckResult(check="nothing acknowledged is lost", verdict=replace(verdict, lost_writes=75))
    other = CheckResult(check="linearizable", verdict=Verdict(Answer.INVALID, ("no place for …",)))
    assert statistics_of(recording(check_results=(lost, other))).lost_writes == 75
    assert statistics_of(recording(check_results=(lost, uncounted))).lost_writes is None
    assert statistics_of(recording(check_results=(other,))).lost_writes is None


@pytest.mark.parametrize(("span", "parts", "step"), [(10, 120, 0.1), (12.1, 120, 0.2), (3600, 120, 50), (1, 1, 1)])
def test_steps_are_round(span: float, parts: int, step: float) -> None:
    assert step_for(span, parts) == pytest.approx(step)
