"""The forms in which a caller names the instant of a snapshot."""

import time
from contextvars import copy_context
from datetime import UTC, datetime, timedelta, timezone

import pytest

from kvstore.client.arguments.times import AsOf, snapshot_time_of
from kvstore.client.basics.deadlines import Clocks, clocks
from kvstore.client.values.records import Record
from kvstore.clocks.hybrid_clock import Timestamp, timestamp_at
from kvstore.clocks.versions import Version
from kvstore.core.errors import InvalidRequest
from kvstore.core.ids import Millis, PartitionId, TimelineId

TIMELINE = TimelineId(7)
NOON = datetime(2023, 12, 17, 12, tzinfo=UTC)
NOON_MS = int(NOON.timestamp()) * 1000
VERSION = Version(TIMELINE, PartitionId(1), timestamp_at(Millis(NOON_MS)))
NEVER_WRITTEN = Version(TIMELINE, PartitionId(1), Timestamp(0))


@pytest.mark.parametrize(
    ("as_of", "wall"),
    [
        (NOON, NOON_MS),
        (NOON.astimezone(timezone(timedelta(hours=5))), NOON_MS),
        (NOON + timedelta(microseconds=1999), NOON_MS + 1),
        (NOON_MS // 1000, NOON_MS),
        (NOON_MS / 1000 + 0.123, NOON_MS + 123),
        ("2023-12-17T12:00:00.123Z", NOON_MS + 123),
        ("2023-12-17 14:00+02:00", NOON_MS),
        (0, 0),
        ("1969-07-20T20:17Z", 0),
        ("99999d", 0),
    ],
)
def test_a_time_is_the_end_of_its_millisecond(as_of: AsOf, wall: int) -> None:
    assert snapshot_time_of(as_of) == (timestamp_at(Millis(wall + 1)) - 1, None)


def test_a_version_or_a_timestamp_is_exactly_that_instant() -> None:
    record = Record(b"key", True, b"value", VERSION)
    for as_of in (VERSION, str(VERSION), record):
        assert snapshot_time_of(as_of) == (VERSION.stamp, VERSION)
    assert snapshot_time_of(VERSION.stamp) == (VERSION.stamp, None)


@pytest.mark.parametrize("as_of", ["90s", "1.5m", "1m30s ago", "90 seconds ago", timedelta(seconds=90)])
def test_a_relative_instant_counts_from_now(as_of: AsOf) -> None:
    context = copy_context()
    context.run(clocks.set, Clocks(time.monotonic, lambda: NOON_MS / 1000 + 90))
    assert context.run(snapshot_time_of, as_of) == snapshot_time_of(NOON)


@pytest.mark.parametrize(
    ("wrong", "words"),
    [
        (datetime(2026, 12, 17), "no time zone"),
        ("2026-12-17 12:00", "no time zone"),
        ("yesterday", "or an age like 5m"),
        ("", "or an age like 5m"),
        ("30", "or an age like 5m"),
        (NOON_MS, "seconds since 1970"),
        (-1, "seconds since 1970"),
        (float("nan"), "seconds since 1970"),
        (True, "seconds since 1970"),
        (datetime(9999, 1, 1, tzinfo=UTC), "in the future"),
        (b"5m", "seconds since 1970"),
        (timedelta(seconds=-1), "positive"),
        (NEVER_WRITTEN, "nothing was written"),
        (Record(b"key", False, None, None), "not a point in time"),
    ],
)
def test_invalid_instants(wrong: object, words: str) -> None:
    with pytest.raises(InvalidRequest, match=words):
        snapshot_time_of(wrong)  # type: ignore[arg-type]
