"""The anomalies of the isolation scenarios, as histories: which levels forbid them?

`tests/chaos/simulation/test_anomalies.py` lets the store play the same scenarios. Here the anomaly has happened, and
the checker has to see it.
"""

from collections.abc import Iterator, Mapping

import pytest

from chaos.checkers.isolation.check import check_registers
from chaos.checkers.isolation.levels import LEVELS
from chaos.checkers.verdict import Answer
from chaos.history import Operation, Outcome
from chaos.models.scenarios import Number, Scenario
from tests.support.chaos.isolation_scenarios import BUILT_IN, OF_SINGLE_KEYS
from tests.support.outside_data.cases import published

NOT_IN_HISTORIES = ("phantom", "G2 predicate skew", "partial commit", "lost update")
"""Histories of registers have no scans. The condition of the last one does not say what was read."""
SCENARIOS = {each.id: each for each in (*BUILT_IN, *OF_SINGLE_KEYS) if each.id not in NOT_IN_HISTORIES}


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
        client = "session" if name in scenario.anomaly_when.same_session else name
        made.append(operation(client, result, spans[name][0], spans[name][-1], outcome))
    return [*made, operation("after", [("r", key, value) for key, value in final.items()], last, last + 1)]


def operation(
    name: str, parts: list[tuple[str, str, Number]], begun: int, ended: int, outcome: Outcome = Outcome.OK
) -> Operation:
    return Operation(name, "txn", None, tuple(parts), None, begun, ended, outcome)


def answers(scenario: Scenario, level: str) -> set[Answer]:
    return {check_registers(history(scenario, *way), LEVELS[level]).answer for way in ways(scenario)}


@pytest.mark.parametrize(
    ("name", "level"), [(name, level) for name, each in SCENARIOS.items() for level in LEVELS if shows_at(each, level)]
)
def test_an_anomaly_is_seen_at_the_levels_that_prevent_it(name: str, level: str) -> None:
    scenario = SCENARIOS[name]
    is_prevented = scenario.expected[level] == "prevented"
    assert answers(scenario, level) == {Answer.INVALID if is_prevented else Answer.VALID}


HERMITAGE_COLUMNS = {
    "G1a": "G1a aborted read",
    "G1b": "G1b intermediate read",
    "G1c": "G1c circular flow",
    "OTV": "seen commit vanishes",
    "P4": "overwritten deposit",
    "G-single": "G-single read skew",
    "G2-item": "G2-item write skew",
}


@pytest.mark.parametrize("column", HERMITAGE_COLUMNS)
def test_anomalies_of_databases_are_allowed_at_their_level(column: str) -> None:
    """Hermitage's table has the level that each database was found to keep, and a dash for what it lets happen."""
    lines = published("hermitage", "README.md").read_text(encoding="utf-8").splitlines()
    head, *rows = ([cell.strip() for cell in line.split("|")] for line in lines if line.startswith("|"))
    level_at, anomaly_at = head.index("Actual isolation level"), head.index(column)

    levels = {row[level_at].replace(" ", "-") for row in rows if row[anomaly_at] == "—"} & LEVELS.keys()
    assert levels
    for level in levels:
        assert answers(SCENARIOS[HERMITAGE_COLUMNS[column]], level) == {Answer.VALID}, level
