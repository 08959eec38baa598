"""The formats of durations, shares, values and verdicts in reports."""

import pytest

from chaos.history import Operation, Outcome
from chaos.reporting.formatting import duration, format_request, format_result, format_value, share, violation_title


@pytest.mark.parametrize(
    ("seconds", "result"),
    [
        (None, "–"),
        (0, "0 ms"),
        (0.0004, "0.4 ms"),
        (0.0996, "100 ms"),
        (0.9996, "1.00 s"),
        (9.996, "10.0 s"),
        (99.96, "1 min 40 s"),
        (3_599.7, "1 h 00 min"),
    ],
)
def test_durations(seconds: float | None, result: str) -> None:
    assert duration(seconds) == result


def test_nearly_all_is_not_all() -> None:
    assert [share(part) for part in (None, 0.0, 1.0, 0.99999, 0.00001, 0.5)] == [
        "–",
        "0 %",
        "100 %",
        "99.99 %",
        "0.01 %",
        "50.00 %",
    ]


def test_values_of_others_are_quoted_and_short() -> None:
    assert format_value("a\n\u202e") == r"'a\n\u202e'"
    assert len(format_value(b"x" * 10_000)) <= 40


def test_operations_in_words() -> None:
    parts = (("r", "x", None), ("append", "y", 7))
    seen = (("r", "x", (1, 2, 3, 4)), ("append", "y", 7))
    transaction = Operation("c", "txn", None, parts, seen, 0, 1, Outcome.OK)
    assert format_request(transaction) == "read 'x', append 7 to 'y'"
    assert format_result(transaction) == "read 'x' = [… 2, 3, 4]"
    swap = Operation("c", "cas", "k", (None, "b"), False, 0, 1, Outcome.OK)
    assert (format_request(swap), format_result(swap)) == ("cas from nothing to 'b'", "refused")


def test_check_names_with_and_without_adjectives() -> None:
    assert violation_title("strictly serializable") == "not strictly serializable"
    assert violation_title("nothing is lost") == 'violation of "nothing is lost"'
