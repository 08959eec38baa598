"""The expiry of a key in a file: the names of its columns, and the forms of its cells."""

import re
from datetime import UTC, datetime, timedelta
from math import isfinite
from typing import Any

from msgspec import Raw

from kvstore.cli.global_options import seconds_from
from kvstore.core.limits import TTL_MS_MAX

Expiry = datetime | timedelta | None
"""A time, or a time to live that begins with the write. None: the default ttl of the keyspace applies, if any."""
NEVER = datetime(9999, 12, 31, 23, 59, 59, 999_000, tzinfo=UTC)
"""The expiry of a key that stays despite a default ttl. Parquet has this time, and text has the word `never`."""

INSTANTS = frozenset(
    ("expires", "expires_at", "expiresat", "expire_at", "expireat", "expire", "expiry", "expiration", "exptime")
)
"""Names of fields with a time. Names are compared in lower case."""
DURATIONS = {"ttl": 1.0, "ttl_seconds": 1.0, "ttl_s": 1.0, "expiration_ttl": 1.0, "ttl_ms": 0.001, "pttl": 0.001}
"""Names of fields with the time left, and the unit of a plain number in seconds."""
EXPIRY_NAMES = INSTANTS | DURATIONS.keys()
EVIDENT_NAMES = frozenset({"expires", *DURATIONS})
"""Beside `key` and `value`, these mean the key's expiry. The others may be data, like the expiry of a product."""

_GROUPED = re.compile(r"[1-9]\d{0,2}[.,\s]\d{3}")
"""86.400 and 86,400: a number with a separator of thousands, or with a fraction."""
_HAS_UNIT = re.compile(r"[0-9.]+[a-z][a-z0-9.]*")
_EPOCH_MIN = 1_000_000_000
"""Numbers from here on are times since 1970 (this is 2001): no ttl may be that long."""
_EPOCH_MS_MIN = 100_000_000_000


def expiry_from(name: str, given: Any) -> Expiry:
    """Return when a key expires, from the field with this name in lower case. Raises ValueError."""
    if given is None or given == "" or isinstance(given, datetime | timedelta):
        return None if given == "" else given
    if given == "never":
        return NEVER
    try:
        return _expiry_from(name, given)
    except ValueError as error:
        text = bytes(given).decode() if isinstance(given, Raw) else str(given)
        raise ValueError(f"{error}\ngot {text[:60]}; if it is no expiry, add --no-expiry") from None


def _expiry_from(name: str, given: Any) -> Expiry:
    # The three forms: a large number is a time since 1970, some fields have a duration, and other text is ISO 8601.
    number = _number_from(given)
    if number is not None and number >= _EPOCH_MIN:
        try:
            return datetime.fromtimestamp(number / 1000 if number >= _EPOCH_MS_MIN else number, UTC)
        except OverflowError, OSError, ValueError:
            raise ValueError(f"{name} must be a time before the year 10000") from None

    # In a column with another name, the unit of a plain number is not known.
    if name in DURATIONS or (name not in INSTANTS and number is None and _HAS_UNIT.fullmatch(str(given))):
        return _time_to_live(name, given, number)

    instant = None
    if isinstance(given, str) and number is None:
        try:
            instant = datetime.fromisoformat(given.strip())
        except ValueError:
            instant = None
    if instant is None or instant.tzinfo is None:
        duration = "" if name in INSTANTS else ", or a duration with a unit, such as 90s"
        raise ValueError(f"{name} must be a time with a time zone, such as 2027-01-31T08:00:00Z{duration}")
    return instant


def _number_from(given: Any) -> float | None:
    if isinstance(given, bool):
        return None
    try:
        number = float(bytes(given) if isinstance(given, memoryview) else given)
    except TypeError, ValueError, OverflowError:
        return None
    return number if isfinite(number) else None


def _time_to_live(name: str, given: Any, number: float | None) -> timedelta | None:
    """Return a time to live; None if the key does not expire. Raises ValueError."""
    if number == -1:  # Redis: the key does not expire
        return None
    if isinstance(given, str) and _GROUPED.fullmatch(given.strip()):
        raise ValueError(f"{name} may have a fraction or a separator of thousands: write 86400 or 86.4s")
    try:
        seconds = number * DURATIONS[name] if number is not None else seconds_from(str(given))
    except ValueError:
        seconds = -1
    if seconds == 0:  # memcached and etcd mean no expiry by it, and Redis the last moment of a key
        raise ValueError(f"{name} is 0, which may mean expired or no expiry: write never, or remove the line")
    if seconds < 0 or seconds * 1000 > TTL_MS_MAX:
        raise ValueError(f"{name} must be a time to live of at most ten years, such as 3600 or 1h")
    return timedelta(seconds=seconds)


def end_of(expiry: Expiry) -> datetime | None:
    """Return when a key that is written now expires; None if it has no expiry of its own."""
    if isinstance(expiry, timedelta):
        return datetime.now(UTC) + expiry
    return None if expiry == NEVER else expiry
