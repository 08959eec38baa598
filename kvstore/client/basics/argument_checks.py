"""Checks that an argument fits its field of a request, so that the caller sees no error of protobuf."""

from collections.abc import Callable
from operator import index
from typing import Any, SupportsIndex

from kvstore.client.basics.scalars import plain_scalar
from kvstore.core.errors import InvalidRequest


def check_limit(limit: int | None, *, may_be_zero: bool = False) -> None:
    """Check the largest number of results. Raises InvalidRequest."""
    if limit is not None and (not isinstance(limit, SupportsIndex) or index(limit) < 0):
        raise InvalidRequest(f"limit must be a whole number that is not negative, got {limit!r}")
    if limit == 0 and not may_be_zero:  # the caller of a scan may mean "all" or "none"
        raise InvalidRequest("limit is 0: leave it out to get all results, or skip the call to get none")


def check_count(name: str, number: int, bits: int = 32) -> int:
    """Return a number for an unsigned field of a request. Raises InvalidRequest."""
    number = plain_scalar(number)
    if isinstance(number, bool) or not isinstance(number, int) or not 0 <= number < 1 << bits:
        raise InvalidRequest(f"{name} must be a whole number from 0 to {(1 << bits) - 1}, got {number!r}")
    return number


def build_message[Message](kind: Callable[..., Message], **fields: Any) -> Message:
    """Create a request. Raises InvalidRequest in place of the errors of protobuf, which may show a password."""
    try:
        return kind(**fields)
    except TypeError, ValueError:
        raise InvalidRequest(
            "an argument has the wrong type; names, passwords and settings must be text that UTF-8 can encode"
        ) from None
