"""What shows an anomaly, and what does not."""

from dataclasses import replace
from typing import Any

import pytest

from chaos.models.scenarios import AnomalyCondition, NamedRead, ScanSum, ScanValue, ScenarioResults

PLAYED = ScenarioResults(
    initial={"x": 1, "y": 2},
    committed={"A", "B"},
    reads={"x1": 1, "x2": 2, "gone": None},
    scans={"all": {"x": 1, "y": 2}, "later": {"x": 1}},
    final={"x": 3, "y": 5},
)


@pytest.mark.parametrize(
    ("shows", "does_not"),
    [
        ({"committed": ["A", "B"]}, {"committed": ["A", "C"]}),
        ({"all_reads_equal": {"x1": 1, "gone": None}}, {"all_reads_equal": {"x1": 1, "x2": 1}}),
        ({"any_read_equals": [NamedRead("x1", 5), NamedRead("x2", 2)]}, {"any_read_equals": [NamedRead("x1", 5)]}),
        ({"any_of_read_tuples": [{"x1": 9}, {"x1": 1, "x2": 2}]}, {"any_of_read_tuples": [{"x1": 1, "x2": 9}]}),
        ({"read_not_equal": {"x1": 2}}, {"read_not_equal": {"x1": 1, "never answered": 7}}),
        ({"scan_keys_differ": ["all", "later"]}, {"scan_keys_differ": ["all", "all"]}),
        ({"scan_contains_value": ScanValue("all", 2)}, {"scan_contains_value": ScanValue("later", 2)}),
        ({"scan_lengths": {"all": 2}}, {"scan_lengths": {"all": 2, "later": 2}}),
        ({"scan_sum_not_equal": ScanSum("all", 4)}, {"scan_sum_not_equal": ScanSum("all", 3)}),
        ({"final_any_of": [{"x": 0}, {"x": 3}]}, {"final_any_of": [{"x": 3, "y": 0}]}),
        ({"final_not_equal": {"y": "grown by one each"}}, {"final_not_equal": {"x": "grown by one each"}}),
    ],
    ids=lambda each: next(iter(each)),
)
def test_an_anomaly_shows_in_what_was_seen(shows: dict[str, Any], does_not: dict[str, Any]) -> None:
    assert AnomalyCondition(**shows).happened(PLAYED)
    assert not AnomalyCondition(**does_not).happened(PLAYED)


def test_everything_that_is_named_has_to_hold() -> None:
    anomaly = AnomalyCondition(committed=["A", "B"], all_reads_equal={"x1": 1})
    assert anomaly.happened(PLAYED)
    assert not anomaly.happened(replace(PLAYED, committed={"A"}))
