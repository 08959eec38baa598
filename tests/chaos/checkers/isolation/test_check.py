"""One history for each anomaly: its name, the levels that forbid it, and its explanation."""

from collections.abc import Hashable
from dataclasses import replace

import pytest

from chaos.checkers.isolation.check import IsolationVerdict, check_lists, check_registers
from chaos.checkers.isolation.levels import LEVELS
from chaos.checkers.verdict import Answer
from chaos.history import LOOKED_UP, Operation, Outcome

Part = tuple[str, str, Hashable]


def txn(*parts: Part, at: int = 0, until: int | None = 9, process: object = None, failed: bool = False) -> Operation:
    """A transaction; all overlap unless times are given, and each has a process of its own unless it is named."""
    outcome = Outcome.FAILED if failed else Outcome.OK if until is not None else Outcome.UNKNOWN
    client = repr(parts) if process is None else process
    return Operation(client, "txn", None, parts, parts if outcome is Outcome.OK else None, at, until, outcome)  # type: ignore[arg-type]


def r(key: str, value: Hashable = None) -> Part:
    return "r", key, value


def w(key: str, value: Hashable) -> Part:
    return "w", key, value


def a(key: str, element: Hashable) -> Part:
    return "append", key, element


def verdict(operations: list[Operation], level: str) -> IsolationVerdict:
    lists = any(part[0] == "append" for one in operations for part in one.input)  # type: ignore[union-attr, misc]
    return (check_lists if lists else check_registers)(operations, LEVELS[level], complete=True)


def names(operations: list[Operation], level: str = "strict-serializable") -> list[str]:
    return [anomaly.name for anomaly in verdict(operations, level).anomalies]


WRITE_CYCLE = [txn(a("x", 1), a("y", 1)), txn(a("x", 2), a("y", 2)), txn(r("x", (1, 2)), r("y", (2, 1)))]
ABORTED_READ = [txn(w("x", 1), failed=True), txn(r("x", 1))]
INTERMEDIATE_READ = [txn(w("x", 1), w("x", 2)), txn(r("x", 1))]
CIRCULAR_INFORMATION = [txn(w("x", 1), r("y", 1)), txn(w("y", 1), r("x", 1))]
READ_SKEW = [txn(w("x", 1), w("y", 1)), txn(r("x", 1), r("y"))]
LOST_UPDATE = [txn(r("x"), w("x", 1)), txn(r("x"), w("x", 2))]
LONG_FORK = [txn(w("x", 1)), txn(w("y", 1)), txn(r("x", 1), r("y")), txn(r("x"), r("y", 1))]
WRITE_SKEW = [txn(r("x"), w("y", 1)), txn(r("y"), w("x", 1))]
FORGOTTEN_BY_SESSION = [txn(w("x", 1), process=1), txn(r("x"), process=1)]
STALE_READ = [txn(w("x", 1), at=0, until=1), txn(r("x"), at=2, until=3)]


@pytest.mark.parametrize(
    ("history", "name", "weakest", "allowed"),
    (
        (WRITE_CYCLE, "G0", "read-uncommitted", None),
        (ABORTED_READ, "G1a", "read-committed", "read-uncommitted"),
        (INTERMEDIATE_READ, "G1b", "read-committed", "read-uncommitted"),
        (CIRCULAR_INFORMATION, "G1c", "read-committed", "read-uncommitted"),
        (READ_SKEW, "G-single", "snapshot-isolation", "read-committed"),
        (LOST_UPDATE, "lost-update", "snapshot-isolation", "read-committed"),
        (LONG_FORK, "G-nonadjacent", "snapshot-isolation", "read-committed"),
        (WRITE_SKEW, "G2-item", "serializable", "strong-snapshot-isolation"),
        (WRITE_SKEW, "G2-item", "repeatable-read", "snapshot-isolation"),
        (FORGOTTEN_BY_SESSION, "G-single-process", "strong-session-snapshot-isolation", "serializable"),
        (STALE_READ, "G-single-realtime", "strong-snapshot-isolation", "strong-session-serializable"),
    ),
)
def test_each_anomaly_is_forbidden_from_its_level_on(
    history: list[Operation], name: str, weakest: str, allowed: str | None
) -> None:
    assert verdict(history, weakest).answer is Answer.INVALID
    assert name in names(history, weakest)
    assert verdict(history, "strict-serializable").answer is Answer.INVALID
    if allowed is not None:
        assert verdict(history, allowed).answer is Answer.VALID


def test_the_explanation_names_transactions_and_their_reads() -> None:
    (anomaly,) = verdict(WRITE_SKEW, "serializable").anomalies
    assert anomaly.description[0].startswith("2 transactions")
    assert any("T1 is [0, 9]" in line and "r 'x' None" in line for line in anomaly.description)
    assert any(
        "T2 before T1 (rw): " in line and "was read before 1 was written" in line for line in anomaly.description
    )


def test_a_smaller_cycle_is_reported_after_a_worse_one() -> None:
    worse = [txn(a("p", 1), r("q", (1,))), txn(a("q", 1), r("s", (1,))), txn(a("s", 1), r("p", (1,)))]
    smaller = [txn(r("x", ()), a("y", 1)), txn(r("y", ()), a("x", 1))]
    assert names(worse + smaller) == ["G1c", "G2-item"]


@pytest.mark.parametrize(
    ("history", "name"),
    (
        ([txn(w("x", 1), r("x", 2)), txn(w("x", 2))], "internal"),
        ([txn(r("x", 1), w("x", 1))], "future-read"),
        ([txn(r("x", 7))], "phantom-value"),
        ([txn(a("x", 1), r("x", (1, 2))), txn(a("x", 2))], "internal"),
        ([txn(r("x", (1,)), a("x", 1))], "future-read"),
        ([txn(r("x", (7,))), txn(a("y", 1))], "phantom-value"),
        ([txn(a("x", 1)), txn(r("x", (1, 1)))], "duplicate-elements"),
        ([txn(a("x", 1)), txn(a("x", 2)), txn(r("x", (1, 2))), txn(r("x", (2,)))], "incompatible-order"),
        ([txn(a("x", 1), failed=True), txn(a("x", 2)), txn(r("x", (1, 2)))], "dirty-update"),
        ([txn(a("x", 1), a("x", 2)), txn(r("x", (2,)))], "lost-append"),
        ([txn(a("x", 1), a("x", 2)), txn(a("x", 3)), txn(r("x", (1, 3)))], "lost-append"),
        ([txn(a("x", 1), a("x", 2)), txn(r("x", (1,)))], "G1b"),
    ),
)
def test_anomalies_without_a_cycle(history: list[Operation], name: str) -> None:
    assert name in names(history)
    assert verdict(history, "serializable").answer is Answer.INVALID


def test_reading_an_own_write_too_early_makes_no_cycle() -> None:
    history = [txn(r("x", 1), w("x", 1)), txn(r("x", 1), w("x", 2))]
    assert names(history) == ["future-read"]
    assert names([txn(r("x", (1,)), a("x", 1)), txn(a("y", 2))], "snapshot-isolation") == ["future-read"]


def test_versions_that_replace_each_other_in_a_circle() -> None:
    history = [txn(r("x", 2), w("x", 1)), txn(r("x", 1), w("x", 2)), txn(r("x", 1), w("x", 3))]
    assert names(history, "serializable") == ["G1c"]


def test_an_unknown_transaction_committed_if_its_write_was_read() -> None:
    unknown = txn(w("x", 1), w("y", 1), until=None)
    assert verdict([unknown, txn(r("x"), r("y"))], "serializable").answer is Answer.VALID
    assert verdict([unknown, txn(r("x", 1), r("y", 1))], "serializable").answer is Answer.VALID
    assert names([unknown, txn(r("x", 1), r("y"))], "serializable") == ["G-single"]


def test_an_unknown_transaction_may_happen_after_what_its_client_asked_next() -> None:
    history = [txn(w("x", 1), until=None, process=1), txn(r("x"), at=10, until=11, process=1)]
    later = txn(r("x", 1), at=12, until=13)
    assert verdict([*history, later], "strict-serializable").answer is Answer.VALID


def test_a_transaction_resolved_later_may_follow_the_next_one_of_its_client() -> None:
    given_up = txn(a("x", 1), at=0, until=90, process="p")
    history = [given_up, txn(r("x", ()), at=5, until=6, process="p"), txn(r("x", (1,)), at=50, until=51)]
    assert names(history) != []
    assert names([replace(given_up, receipt=LOOKED_UP), *history[1:]]) == []


def test_blind_writes_are_put_in_the_only_order_that_explains_the_reads() -> None:
    """No transaction read between the writes of x. But the reader of 1 must follow the writer of 2."""
    after = [txn(w("x", 2), w("y", 1)), txn(w("x", 1)), txn(r("y", 1), r("x", 1))]
    assert verdict(after, "serializable").answer is Answer.VALID
    contradiction = [*after, txn(r("x", 2), w("z", 1)), txn(r("x", 1), r("z"))]
    assert verdict(contradiction, "serializable").answer is Answer.INVALID


def test_two_equal_writes_leave_it_open() -> None:
    found = verdict([txn(w("x", 1), process=1), txn(w("x", 1), process=2), txn(r("x", 1))], "serializable")
    assert found.answer is Answer.UNKNOWN
    assert "'x' became 1 more than once" in str(found)


def test_other_operations_than_transactions_are_refused() -> None:
    with pytest.raises(ValueError, match="kind txn"):
        check_lists([Operation(1, "get", "k", None, "v", 0, 1, Outcome.OK)])
    with pytest.raises(ValueError, match="not a part"):
        check_lists([txn(w("x", 1))])
