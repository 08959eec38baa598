"""Staleness is counted by age, for an hour."""

from kvstore.core.ids import Millis
from kvstore.replication.leaderless.staleness import Staleness, StalenessCounts

MINUTE = 60_000


def test_ages_are_counted_in_buckets() -> None:
    found = Staleness()
    found.read(Millis(0), 10)
    for age in (-5, 0, 10, 11, 100, 5_000, 3_600_001):
        found.stale(Millis(1), age)
    reported = found.last_hour(Millis(2))
    assert (reported.reads, reported.stale, reported.oldest_ms) == (10, 7, 3_600_001)
    assert reported.ages == {"10": 3, "100": 2, "10000": 1, "more": 1}


def test_counts_older_than_an_hour_expire() -> None:
    found = Staleness()
    for minute in range(90):
        found.read(Millis(minute * MINUTE), 1)
    assert found.last_hour(Millis(89 * MINUTE)).reads == 60
    assert found.last_hour(Millis(120 * MINUTE)).reads == 29
    assert found.last_hour(Millis(1_000 * MINUTE)).reads == 0


def test_two_measurements_are_summed() -> None:
    one, other = StalenessCounts(3, 1, {"10": 1}, 7), StalenessCounts(2, 2, {"10": 1, "more": 1}, 5)
    one.add(other)
    assert one == StalenessCounts(5, 3, {"10": 2, "more": 1}, 7)
