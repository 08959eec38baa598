"""The anomalies of the isolation scenarios and of the hermitage matrix, as histories: which levels forbid them?

`tests/chaos/simulation/test_anomalies.py` lets the store play the same scenarios. Here the anomaly has happened, and
the checker has to see it.
"""

import json
from collections.abc import Iterator, Mapping
from typing import Any

import pytest

from chaos.checkers.isolation.check import check_registers
from chaos.checkers.isolation.levels import LEVELS
from chaos.checkers.verdict import Answer
from chaos.history import Operation, Outcome
from chaos.models.scenarios import Number, Scenario, load
from tests.support.outside_data import OUTSIDE_DATA

FILE, MATRIX = OUTSIDE_DATA / "isolation_scenarios.json", OUTSIDE_DATA / "hermitage_matrix.json"
SCENARIOS = {scenario.id: scenario for scenario in load(FILE)} if FILE.exists() else {}
NOT_IN_KEYS = ("scan", "add_matching", "delete_matching", "delete")
"""What our histories of registers do not hold: predicates, and absence after a value."""

NOT_IN_LEVELS = {("G1a-final", "read-uncommitted")}
"""That an aborted write is undone at all is more than the formal level says, which has no word for aborted reads."""


def is_reported_by_keys(scenario: Scenario) -> bool:
    how = scenario.anomaly_when
    return not (how.final_not_equal or how.read_not_equal or how.same_session) and not any(
        step.op in NOT_IN_KEYS for step in scenario.schedule
    )


def shows_at(scenario: Scenario, level: str) -> bool:
    """At the weakest levels the last transaction may read old values, so it does not show the final state."""
    return not scenario.anomaly_when.final_any_of or LEVELS[level].forbids_lost_updates


def ways(scenario: Scenario) -> Iterator[tuple[Mapping[str, Number], Mapping[str, Number]]]:
    """What is read in the transactions and what there is in the end, each time the anomaly shows."""
    how = scenario.anomaly_when
    reads = [{each.read: each.value} for each in how.any_read_equals] or how.any_of_read_tuples or [{}]
    for read in reads:
        for final in how.final_any_of or [{}]:
            yield {**how.all_reads_equal, **read}, final


def history(scenario: Scenario, reads: Mapping[str, Number], final: Mapping[str, Number]) -> list[Operation]:
    """One transaction writes what there is at first, and one reads what there is in the end."""
    parts: dict[str, list[tuple[str, str, Number]]] = {}
    spans: dict[str, list[int]] = {}
    aborted = {step.txn for step in scenario.schedule if step.op == "abort"}
    for now, step in enumerate(scenario.schedule, start=2):
        result = parts.setdefault(step.txn, [])
        spans.setdefault(step.txn, []).append(now)
        if step.op == "read" and step.name in reads:
            result.append(("r", step.key, reads[step.name]))
        elif step.op == "write":
            result.append(("w", step.key, step.value))
        elif step.op == "write_from":
            result.append(("w", step.key, (reads.get(step.read) or 0) + step.add))
    last = len(scenario.schedule) + 2
    made = [operation("before", [("w", key, value) for key, value in scenario.initial.items()], 0, 1)]
    for name, result in parts.items():
        outcome = Outcome.FAILED if name in aborted else Outcome.OK
        made.append(operation(name, result, spans[name][0], spans[name][-1], outcome))
    return [*made, operation("after", [("r", key, value) for key, value in final.items()], last, last + 1)]


def operation(
    name: str, parts: list[tuple[str, str, Number]], begun: int, ended: int, outcome: Outcome = Outcome.OK
) -> Operation:
    return Operation(name, "txn", None, tuple(parts), None, begun, ended, outcome)


def answers(scenario: Scenario, level: str) -> set[Answer]:
    return {check_registers(history(scenario, *way), LEVELS[level]).answer for way in ways(scenario)}


def cases() -> list[Any]:
    found = [
        pytest.param(scenario, level, word, id=f"{scenario.id}/{level}")
        for scenario in SCENARIOS.values()
        if is_reported_by_keys(scenario)
        for level, word in scenario.expected.items()
        if level in LEVELS and word != "unspecified" and shows_at(scenario, level)
        if (scenario.id, level) not in NOT_IN_LEVELS
    ]
    skip = pytest.mark.skip(reason="no isolation_scenarios.json on this machine")
    return found or [pytest.param(None, "", "", marks=skip, id="none")]


@pytest.mark.parametrize(("scenario", "level", "word"), cases())
def test_an_anomaly_is_seen_at_the_levels_that_prevent_it(scenario: Scenario, level: str, word: str) -> None:
    if word == "prevented":
        assert answers(scenario, level) == {Answer.INVALID}
    else:
        assert Answer.INVALID not in answers(scenario, level)


def cells() -> list[Any]:
    """What databases let happen, with the level that they were found to keep."""
    found = []
    for row in json.loads(MATRIX.read_text())["rows"] if MATRIX.exists() and SCENARIOS else ():
        level = row["actual_level"].replace(" ", "-")
        for anomaly, word in row["prevents"].items():
            scenario = SCENARIOS.get(anomaly)
            if level in LEVELS and word == "no" and scenario is not None and is_reported_by_keys(scenario):
                case = f"{row['database']}, {row['claimed_level']}/{anomaly}"
                found.append(pytest.param(scenario, level, id=case))
    skip = pytest.mark.skip(reason="no hermitage_matrix.json on this machine")
    return found or [pytest.param(None, "", marks=skip, id="none")]


@pytest.mark.parametrize(("scenario", "level"), cells())
def test_anomalies_of_databases_are_allowed_at_their_level(scenario: Scenario, level: str) -> None:
    assert Answer.INVALID not in answers(scenario, level)
