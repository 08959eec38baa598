"""Encodes a JSON value as a *term*: bytes that are equal for equal values, and sort as the values do (pure).

A term begins with a `Tag`, which orders values of different kinds. No term is the prefix of another. So the terms of
several fields can follow each other, and inverting all bits reverses their order.

JSON stores some types as text that neither compares nor sorts as they do. A `Reading` says which of them a field has.

    >>> term_of("1.5", "decimal") == term_of("1.50", "decimal") == term_of(1.5, "plain")
    True
    >>> term_of("2027-01-01T13:00:00+02:00", "datetime") < term_of("2027-01-01T12:00:00Z", "datetime")
    True
"""

import re
from base64 import b64decode
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Context, Decimal, InvalidOperation
from enum import IntEnum
from typing import Any, Final, Literal

Reading = Literal["plain", "decimal", "datetime", "time", "duration", "bytes"]


class Tag(IntEnum):
    """The first byte of a term. The numbers are stored."""

    MISSING = 1
    NULL = 2
    BOOLEAN = 3
    NUMBER = 4
    NAN = 5
    DURATION = 6
    NAIVE_TIME = 7
    """A `datetime` or `time` without a time zone."""
    AWARE_TIME = 8
    BYTES = 9
    TEXT = 10


MISSING: Final = bytes([Tag.MISSING])
NULL: Final = bytes([Tag.NULL])
_INVERSION: Final = bytes(range(255, -1, -1))
_MICROSECOND: Final = timedelta(microseconds=1)
_STRICT: Final = Context(traps=[InvalidOperation])  # the program's own context may read any text as NaN
_DURATION: Final = re.compile(r"(-?)P(?:(\d+)Y)?(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:(\d+)(?:\.(\d+))?S)?)?")


def term_of(value: Any, reading: Reading) -> bytes:
    """Return the term of a JSON value that is no list or object. Text that does not fit the reading stays text."""
    if value is None:
        return NULL
    if isinstance(value, bool):
        return bytes([Tag.BOOLEAN, value])
    if isinstance(value, float) and not value.is_integer():
        # The shortest digits that identify such a float sort as it does, also among integers.
        return _decimal_term(repr(value))
    if isinstance(value, int | float):
        return bytes([Tag.NUMBER]) + _number(Decimal(int(value)))

    if reading != "plain":
        with suppress(ValueError, ArithmeticError):
            return _READERS[reading](value)
    return bytes([Tag.TEXT]) + _terminated(value.encode())


def inverted(term: bytes) -> bytes:
    return term.translate(_INVERSION)


def _terminated(data: bytes) -> bytes:
    return data.replace(b"\0", b"\0\xff") + b"\0\0"


def _number(number: Decimal) -> bytes:
    """Encode the sign, then the exponent, then the digits without trailing zeros."""
    if number.is_zero():
        return b"\2"

    if number.is_infinite():
        magnitude = b"\xff"
    else:
        digits = bytes(digit + ord("0") for digit in number.as_tuple().digits)
        magnitude = _exponent(number.adjusted()) + digits.rstrip(b"0") + b"\0"
    return b"\1" + inverted(magnitude) if number.is_signed() else b"\3" + magnitude


def _exponent(exponent: int) -> bytes:
    if abs(exponent) <= 120:
        return bytes([128 + exponent])
    return (b"\0" if exponent < 0 else b"\xfe") + (2**63 + exponent).to_bytes(8)


def _decimal_term(text: str) -> bytes:
    number = Decimal(text, _STRICT)
    return bytes([Tag.NAN]) if number.is_nan() else bytes([Tag.NUMBER]) + _number(number)


def _moment_term(moment: datetime) -> bytes:
    # Converting to UTC would overflow in the first and the last year.
    offset = moment.utcoffset()
    elapsed = moment - datetime.min.replace(tzinfo=moment.tzinfo) - (offset or timedelta())
    tag = Tag.NAIVE_TIME if offset is None else Tag.AWARE_TIME
    return bytes([tag]) + (2**63 + elapsed // _MICROSECOND).to_bytes(8)


def _duration_term(text: str) -> bytes:
    """Read ISO 8601 as msgspec and pydantic write it. The year of pydantic has 365 days."""
    match = _DURATION.fullmatch(text)
    if match is None:
        raise ValueError(text)

    sign, *parts, fraction = match.groups("0")
    years, days, hours, minutes, seconds = map(int, parts)
    whole = timedelta(days=365 * years + days, hours=hours, minutes=minutes, seconds=seconds)
    microseconds = whole // _MICROSECOND + int(fraction.ljust(6, "0")[:6])
    return bytes([Tag.DURATION]) + _number(Decimal(-microseconds if sign else microseconds))


_READERS: Final[dict[Reading, Callable[[str], bytes]]] = {
    "decimal": _decimal_term,
    "datetime": lambda text: _moment_term(datetime.fromisoformat(text)),
    "time": lambda text: _moment_term(datetime.combine(date.min, time.fromisoformat(text))),
    "duration": _duration_term,
    "bytes": lambda text: bytes([Tag.BYTES]) + _terminated(b64decode(text, validate=True)),
}
