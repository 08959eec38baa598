"""The timestamp of a retry where the last writer wins."""

import pytest

from kvstore.clocks.causality import Sibling, Versions
from kvstore.clocks.hybrid_clock import timestamp_at
from kvstore.core.ids import Instant
from kvstore.replication.attempts import Attempt

NOW = Instant(monotonic=500, wall=10_000)
FRESH = timestamp_at(12_000)
CLIENT = 7


def timestamp_beside(value, seen, age_ms=2_000):
    known = Versions({value.actor: value.counter}, (value,))
    return Attempt.arriving(NOW, 0, age_ms).lww_timestamp(NOW, FRESH, known, seen, (CLIENT, 5))


@pytest.mark.parametrize("operation", [(CLIENT + 1, 1), (CLIENT, 6)])
def test_a_retry_has_the_time_of_the_first_attempt(operation):
    value = Sibling(1, 1, timestamp_at(9_000), b"newer", *operation)
    assert timestamp_beside(value, {}) == timestamp_at(8_001)
    assert timestamp_beside(value, {}, age_ms=0) == FRESH


@pytest.mark.parametrize(
    ("value", "seen"),
    [
        (Sibling(1, 1, timestamp_at(9_000), b"read before"), {1: 1}),
        (Sibling(1, 1, timestamp_at(9_000), b"written before", CLIENT, 4), {}),
        (Sibling(1, 1, timestamp_at(11_000), b"from the future"), {}),
    ],
)
@pytest.mark.detects("retries-beat-older-values")
def test_a_retry_beats_an_older_value_whose_clock_was_ahead(value, seen):
    assert timestamp_beside(value, seen) > value.timestamp
