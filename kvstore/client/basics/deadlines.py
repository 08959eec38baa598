"""Time in the client: its clocks, durations, and a common deadline for a block of calls (`with kvstore.timeout(2.0)`).

The clocks are those of the machine, unless a test has replaced them by virtual time.
"""

import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import UTC, datetime, timedelta
from math import inf
from typing import NamedTuple

from kvstore.client.basics.scalars import plain_scalar
from kvstore.core.errors import InvalidRequest
from kvstore.core.text_format import seconds_from
from kvstore.system.clock import seconds_since_boot

Duration = float | str | timedelta
"""Seconds, text like `500ms`, or a timedelta."""
SECONDS_MAX = 4e9
"""Longer durations count as this one, 126 years: gRPC takes no longer timeout."""
_SINCE_1970 = re.compile(r"[0-9]{10,11}(?:\.[0-9]+)?")
"""A shorter number is probably meant as a duration, and a longer one as milliseconds."""


class DefaultTimeout(float):
    """The default of a `timeout`, for a method that must distinguish it from the same number given by its caller."""


class Clocks(NamedTuple):
    """A monotonic and a wall clock, both in seconds."""

    monotonic: Callable[[], float]
    wall: Callable[[], float]
    """Seconds since 1970."""


MACHINE = Clocks(seconds_since_boot, time.time)
clocks: ContextVar[Clocks] = ContextVar("kvstore_clocks", default=MACHINE)


block_deadline: ContextVar[float] = ContextVar("kvstore_deadline", default=inf)
"""Deadline of all calls in this context, as a time of the monotonic clock."""


def seconds_of(duration: Duration, what: str = "timeout") -> float:
    """Convert a number of seconds, a timedelta, or text like `2s` or `1h30m` to seconds. Raises InvalidRequest.

    >>> seconds_of("250ms"), seconds_of(2)
    (0.25, 2.0)
    """
    duration = plain_scalar(duration)
    if isinstance(duration, timedelta):
        duration = duration.total_seconds()
    elif isinstance(duration, str):
        try:
            duration = seconds_from(duration)
        except ValueError:
            hint = "write 2s, 500ms, 1h30m or a number of seconds"
            raise InvalidRequest(f"{what} {duration!r} is not a duration: {hint}") from None
    if isinstance(duration, bool) or not isinstance(duration, int | float) or not 0 < duration < inf:
        raise InvalidRequest(f"{what} must be a positive number of seconds, got {duration!r}")
    return float(min(duration, SECONDS_MAX))


def wait_seconds_of(duration: Duration) -> float:
    """Like `seconds_of`, for a wait that may also be 0 or infinite."""
    if isinstance(duration, timedelta):
        duration = duration.total_seconds()
    return float(duration) if duration in (0, inf) else seconds_of(duration)


def time_from(text: str) -> datetime:
    """Return a time in ISO 8601, perhaps without a time zone, or in seconds since 1970. Raises ValueError.

    >>> time_from("1800000000") == time_from("2027-01-15 08:00Z")
    True
    """
    text = text.strip()
    if _SINCE_1970.fullmatch(text):
        return datetime.fromtimestamp(float(text), UTC)
    if text.isdecimal() and len(text) != len("20270131"):  # `fromisoformat` would find a date in some of these
        raise ValueError(f"{text!r} is not a time in seconds since 1970")
    return datetime.fromisoformat(text.upper())


@contextmanager
def timeout(seconds: Duration) -> Iterator[None]:
    """Limit the total time of all calls in the block to `seconds` (a number, or text like `500ms`).

        with kvstore.timeout(2):
            db.put("copy", db.get("original"))

    Nested blocks can only shorten the time: an inner `timeout(60)` does not extend the outer one. Calls made after the
    deadline raise DeadlineExceeded without being sent. The deadline applies to calls of this thread or asyncio task,
    and to tasks started inside the block. It does not interrupt other code.
    """
    token = block_deadline.set(min(block_deadline.get(), clocks.get().monotonic() + seconds_of(seconds)))
    try:
        yield
    finally:
        block_deadline.reset(token)
