"""Checks the JSON of a caller that has no type, and reads its values by the kinds of their fields (pure).

The *kind* of a field is the `Reading` of its columns. A value fits it if Python can read the value as that type, and
would give it the same term.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime, time, timedelta
from decimal import Decimal
from math import isfinite
from typing import Any, Final, NamedTuple

import msgspec

from kvstore.client.values.codecs import json_form
from kvstore.core.errors import CodecError, InvalidRequest
from kvstore.core.text_format import quoted
from kvstore.indexing.index_format import Column, Document
from kvstore.indexing.index_terms import Reading, term_of
from kvstore.indexing.paths import values_at

DEPTH_MAX: Final = 200
"""How deep a decoder can go depends on its stack. A document that one of them cannot read would get no entries."""
_EXACT: Final = msgspec.json.Decoder(float_hook=Decimal)
_BELOW_MICROSECONDS: Final = re.compile(r"\.\d{6}0*[1-9]")
_YEARS: Final = re.compile(r"(-?)P(\d+)Y(.*)")


class Kind(NamedTuple):
    type: Any
    """The type that Python would declare."""
    form: str


KINDS: Final[dict[Reading, Kind]] = {
    "plain": Kind(str | int | float | bool, "text, true, false, or a number that a float can hold"),
    "decimal": Kind(Decimal, 'a number as text, such as "19.90"'),
    "datetime": Kind(datetime, 'text such as "2030-05-01T12:00:00Z", with at most microseconds'),
    "time": Kind(time, 'text such as "12:00:00", with at most microseconds'),
    "duration": Kind(timedelta, 'text such as "P1DT90S", with at most microseconds'),
    "bytes": Kind(bytes, "text in base64"),
}


class JsonText:
    """The codec of documents that stay JSON text. Decoding and encoding them again would round their numbers."""

    name = "json"

    def encode(self, value: bytes) -> bytes:
        if _is_too_deep(_object_in(value)):
            raise CodecError(f"it has more than {DEPTH_MAX} levels of objects and lists")
        return value

    def decode(self, data: bytes) -> bytes:
        _object_in(data)
        return data


def _object_in(data: bytes) -> Document:
    try:
        document = msgspec.json.decode(data)
    except (ValueError, RecursionError) as error:
        raise CodecError(str(error)) from None
    if not isinstance(document, dict):
        raise CodecError('it is JSON, but no object such as {"name": "Ada"}')
    return document


def _is_too_deep(document: Document) -> bool:
    level: list[Any] = [document]
    for _ in range(DEPTH_MAX):
        children = (child for each in level for child in (each.values() if isinstance(each, dict) else each))
        if not (level := [child for child in children if isinstance(child, list | dict)]):
            return False
    return True


def exact_json(text: bytes | str, what: str) -> Any:
    """Decode an argument of a query, with `Decimal` in place of `float`. Raises InvalidRequest, which names `what`."""
    try:
        return _EXACT.decode(text)
    except (ValueError, ArithmeticError, RecursionError) as error:
        raise InvalidRequest(f"{what} is not valid JSON: {error}") from None


def typed_value(path: str, reading: Reading, value: Any) -> Any:
    """Return what Python would pass for a JSON value of a field. Raises InvalidRequest."""
    if value is None or isinstance(value, list | dict):  # a query has its own refusal of these
        return value
    if reading == "plain" and not isinstance(value, Decimal):
        return value
    if reading == "plain" and isfinite(float(value)):
        return float(value)
    if reading == "decimal" and type(value) in (int, float, Decimal):
        return Decimal(str(value))

    if (typed := _read(reading, value)) is None:
        raise InvalidRequest(f"{path!r} has the kind {reading}: pass {KINDS[reading].form}")
    return typed


def check_kinds(key: bytes, data: bytes, stored: bytes | None, columns: Iterable[Column]) -> None:
    """Raise InvalidRequest if a document has a value that does not fit its column.

    The values of the `stored` document pass. A union or a serializer may have written them, and a caller that changes
    another field must be able to put them back.
    """
    typed = [column for column in columns if column.reading != "plain"]
    if not typed:
        return

    document = exact_json(data, f"the document {quoted(key)}")
    for column in typed:
        unfit = [value for value in values_at(document, column.path, []) if not _fits(column.reading, value)]
        if unfit and not _texts_of(unfit) <= _texts_of(_stored_values(stored, column.path)):
            raise InvalidRequest(
                f"{column.path!r} of {quoted(key)} does not fit the kind {column.reading} of its index; nothing was "
                f"written: write {KINDS[column.reading].form}",
                key=key,
            )


def _stored_values(stored: bytes | None, path: str) -> list[Any]:
    with suppress(InvalidRequest):
        return values_at(exact_json(stored or b"{}", "the stored document"), path, [])
    return []


def _texts_of(values: list[Any]) -> set[str]:
    return set(map(repr, values))


def _fits(reading: Reading, value: Any) -> bool:
    if value is None:
        return True
    if reading == "decimal" and type(value) in (int, Decimal):  # the entry of a fraction has only the digits of a float
        return type(value) is int or term_of(float(value), reading) == term_of(str(value), reading)
    return _read(reading, value) is not None


def _read(reading: Reading, value: Any) -> Any:
    """Return the value for which text stands; None if it does not fit."""
    # Python rounds such a time, and its term cuts it.
    if not isinstance(value, str) or (reading != "decimal" and _BELOW_MICROSECONDS.search(value)):
        return None

    with suppress(ValueError, ArithmeticError):
        typed = _duration_of(value) if reading == "duration" else msgspec.convert(value, KINDS[reading].type)
        if term_of(msgspec.json.decode(json_form(typed)), reading) == term_of(value, reading):
            return typed
    return None


def _duration_of(text: str) -> timedelta:
    """pydantic writes years of 365 days, which msgspec does not read."""
    if (match := _YEARS.fullmatch(text)) is None:
        return msgspec.convert(text, timedelta)

    sign, years, rest = match.groups()
    length = timedelta(days=365 * int(years)) + msgspec.convert(f"P{rest or '0D'}", timedelta)
    return -length if sign else length
