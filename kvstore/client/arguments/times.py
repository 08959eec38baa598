"""Times in the arguments of calls: how long a value lives, when it expires, and which instant a snapshot shows."""

from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

from kvstore.client.arguments.keys import version_of
from kvstore.client.basics.deadlines import Duration, clocks, seconds_of, time_from
from kvstore.client.basics.scalars import plain_scalar
from kvstore.client.values.records import Record, Written
from kvstore.clocks.hybrid_clock import AHEAD_MS_MAX, TIMESTAMP_MAX, Timestamp, last_timestamp_at, wall_of
from kvstore.clocks.versions import Version
from kvstore.core.errors import InvalidRequest
from kvstore.core.ids import Millis
from kvstore.core.limits import TTL_MS_MAX
from kvstore.core.text_format import seconds_from

Ttl = Duration
"""Time to live of a value: seconds, text like `30s` or `7d`, or a timedelta."""
AsOf = Version | Record[Any] | Written | datetime | timedelta | float | str
"""A time in the past: a version (or its record or text), a datetime, or an age."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_TIMESTAMPS_FROM: Final = 1 << 48
"""An integer `as_of` from this value on is a hybrid timestamp, and not a number of seconds."""
_SECONDS_MAX: Final = 1 << 37
"""About 4,000 years. A larger number is probably in milliseconds by mistake."""
_AS_OF_HINT: Final = "use a version, a time with a time zone, seconds since 1970, or an age like 5m"


class SnapshotTime(NamedTuple):
    """The timestamp of a snapshot read, and the version that it was taken from, if any."""

    timestamp: int
    version: Version | None = None


def ttl_ms_of(ttl: Ttl | None) -> int:
    """Convert a time to live to milliseconds; 0: the value does not expire. Raises InvalidRequest.

    >>> ttl_ms_of("60s"), ttl_ms_of(timedelta(days=1)), ttl_ms_of(None)
    (60000, 86400000, 0)
    """
    if ttl is None:
        return 0
    seconds = seconds_of(ttl, "ttl")
    ttl_ms = max(1, round(min(seconds * 1000, TTL_MS_MAX + 1)))
    if ttl_ms > TTL_MS_MAX:
        raise InvalidRequest(f"ttl is at most ten years, got {ttl}; without one the value never expires")
    return ttl_ms


def retention_ms_of(retention: Duration) -> int:
    """Convert the retention of a change feed to milliseconds; 0: none. Raises InvalidRequest.

    >>> retention_ms_of("7d"), retention_ms_of(0), retention_ms_of("0d")
    (604800000, 0, 0)
    """
    with suppress(ValueError):  # `seconds_of` explains a text that is no duration
        if not retention or (isinstance(retention, str) and seconds_from(retention) == 0):
            return 0

    retention_ms = seconds_of(retention, "feed_retention") * 1000
    if retention_ms > TTL_MS_MAX:
        raise InvalidRequest(f"feed_retention is at most ten years, got {retention}")
    return max(1, round(retention_ms))


def expires_ms_of(at: datetime | float | str | None) -> int:
    """Convert a time of expiry to milliseconds since 1970; 0: there is none. Raises InvalidRequest."""
    if at is None:
        return 0

    moment = at = plain_scalar(at)
    if isinstance(at, str):
        with suppress(ValueError):  # the text is refused below
            moment = time_from(at)
    if isinstance(moment, datetime) and moment.utcoffset() is not None:
        moment = moment.timestamp()

    # As a time, a duration would delete the key. 0 and 1 are the customary ways to ask for just that.
    is_duration = isinstance(at, int | float) and 1 < at <= TTL_MS_MAX / 1000
    if is_duration or isinstance(moment, bool) or not isinstance(moment, int | float) or not 0 <= moment < _SECONDS_MAX:
        raise InvalidRequest(
            f"a time of expiry is a time with a time zone, or seconds since 1970, got {at!r}; give a duration as ttl"
        )
    return max(1, round(moment * 1000))


def snapshot_time_of(as_of: AsOf) -> SnapshotTime:
    """Convert a time in the past to a timestamp. Raises InvalidRequest.

    Numbers are seconds since 1970, or hybrid timestamps (`Receipt.stamp`), which are much larger. A time includes its
    whole millisecond, so that `as_of=record.written` includes that write.

    >>> snapshot_time_of(1.5) == snapshot_time_of("1970-01-01T00:00:01.500Z")
    True
    """
    match as_of:
        case bool():
            pass
        case int() if _TIMESTAMPS_FROM <= as_of <= TIMESTAMP_MAX:
            return SnapshotTime(as_of)
        case int() | float() if 0 <= as_of < _SECONDS_MAX:
            return _snapshot_at(round(as_of * 1_000_000) // 1000)
        case datetime():
            return _snapshot_at(_millis_of(as_of))
        case timedelta():
            return _snapshot_at_age(as_of.total_seconds())
        case str() if as_of[:1].isdecimal():  # version tokens do not start with a digit
            age = _age_of(as_of)
            return _snapshot_at(_millis_of(_parse_time(as_of))) if age is None else _snapshot_at_age(age)
        case str() | Version() | Record() | Written():
            return _snapshot_of_version(as_of)
    raise InvalidRequest(f"as_of {as_of!r} is not a point in time: {_AS_OF_HINT}")


def is_far_ahead(timestamp: int) -> bool:
    """Return whether a timestamp is so far ahead of the local clock that one of the two is wrong."""
    return wall_of(Timestamp(timestamp)) > clocks.get().wall() * 1000 + AHEAD_MS_MAX


def _snapshot_at(wall: int) -> SnapshotTime:
    if wall > clocks.get().wall() * 1000 + AHEAD_MS_MAX:
        shown = datetime.fromtimestamp(min(wall / 1000, _SECONDS_MAX), UTC)  # a time zone may lead past the year 9999
        raise InvalidRequest(f"as_of {shown} is in the future by the local clock")
    return SnapshotTime(last_timestamp_at(Millis(max(0, wall))))


def _age_of(text: str) -> float | None:
    """Return the seconds of an age such as `30s` or `30s ago`; None for other text, and for a number without a unit."""
    age = text.strip().removesuffix("ago").rstrip()
    try:
        return seconds_from(age) if age[-1:].isalpha() else None
    except ValueError:
        return None


def _snapshot_at_age(duration: float) -> SnapshotTime:
    return _snapshot_at(round(max(0.0, clocks.get().wall() - seconds_of(duration, "as_of")) * 1000))


def _millis_of(moment: datetime) -> int:
    if moment.tzinfo is None:
        raise InvalidRequest(f"as_of {moment} has no time zone: use datetime.now(UTC), or moment.astimezone()")
    return (moment - _EPOCH) // timedelta(milliseconds=1)


def _parse_time(text: str) -> datetime:
    try:
        return time_from(text)
    except ValueError:
        raise InvalidRequest(f"as_of {text!r} is not a point in time: {_AS_OF_HINT}") from None


def _snapshot_of_version(token: Version | Record[Any] | Written | str) -> SnapshotTime:
    try:
        version = version_of(token, "as_of")
    except InvalidRequest:
        raise InvalidRequest(f"as_of {token!r} is not a point in time: {_AS_OF_HINT}") from None
    if not version.stamp:
        raise InvalidRequest(f"as_of {token!r}: nothing was written at this version, so it has no time")
    return SnapshotTime(version.stamp, version)
