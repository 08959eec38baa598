"""What the declared type of a field says about its values: how they compare, and which arguments fit them (pure)."""

from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Flag
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec
from msgspec import inspect

from kvstore.client.values.pydantic_models import is_datetime_type, is_model, with_model_fields
from kvstore.core.errors import InvalidRequest
from kvstore.indexing.index_terms import Reading, term_of
from kvstore.layers.documents.document_format import OBJECT_TYPES, Field, as_json, types_in
from kvstore.layers.documents.refusals import undeclared_error

_BINARY: Final = bytes, bytearray, memoryview


class Scalar(NamedTuple):
    """How the values of one declared type are compared."""

    reading: Reading
    bounds: tuple[type, ...]
    """The classes that the bound of a range may have."""
    may_equal: Callable[[Any], bool]
    """Whether a value of this type can be equal to an argument, which is not None."""
    samples: Sequence[Any] = ()
    """Ascending values, which show whether a serializer keeps the order."""


def _is_binary(value: Any) -> bool:
    return isinstance(value, _BINARY)


def _is_number(value: Any) -> bool:
    return type(as_json(value)) in (int, float)


def _is_whole_number(value: Any) -> bool:
    return _is_number(value) and as_json(value).is_integer()


def _scalar(kind: type, reading: Reading, samples: Sequence[Any] = (), bounds: tuple[type, ...] = ()) -> Scalar:
    """Describe a type that also equals what JSON stores of it, such as the text of a date."""

    def may_equal(value: Any) -> bool:
        form = as_json(value)
        try:
            own = as_json(msgspec.convert(form, kind))
        except msgspec.ValidationError:
            return False
        return not _is_binary(value) and term_of(own, reading) == term_of(form, reading)

    return Scalar(reading, (kind, *bounds), may_equal, samples)


def _choice(values: Iterable[Any]) -> Scalar:
    """Describe an enum or a literal."""
    listed = list(values)
    forms = [form for form in as_json(listed) if not isinstance(form, list | dict)]

    def may_equal(value: Any) -> bool:
        form = as_json(value)
        return type(value) in enums or term_of(form, "plain") in {term_of(each, "plain") for each in forms}

    enums = {type(each) for each in listed} - {type(form) for form in forms}
    classes = {type(each) for each in (*listed, *forms)}
    return Scalar("plain", (*classes, float) if int in classes else tuple(classes), may_equal)


_NUMBERS: Final = -10, -2, 2, 10
_DAYS: Final = date(1999, 12, 31), date(2000, 1, 2), date(2000, 2, 1), date(2000, 10, 1)
_BYTES: Final = Scalar("bytes", _BINARY, _is_binary, [b"a", b"az", b"b", b"z", "€".encode()])
_SCALARS: Final[dict[type[inspect.Type], Scalar]] = {
    inspect.BoolType: _scalar(bool, "plain"),
    inspect.IntType: Scalar("plain", (int, float), _is_whole_number, _NUMBERS),
    inspect.FloatType: Scalar("plain", (int, float), _is_number, [*map(float, _NUMBERS)]),
    inspect.DecimalType: _scalar(Decimal, "decimal", [*map(Decimal, _NUMBERS)], (int, float)),
    inspect.StrType: _scalar(str, "plain", ["a", "az", "b", "z", "€"]),
    inspect.UUIDType: _scalar(UUID, "plain", bounds=(str,)),
    inspect.BytesType: _BYTES,
    inspect.ByteArrayType: _BYTES,
    inspect.MemoryViewType: _BYTES,
    inspect.DateType: _scalar(date, "plain", _DAYS),
    inspect.DateTimeType: _scalar(datetime, "datetime", [datetime.combine(day, time(), UTC) for day in _DAYS]),
    inspect.TimeType: _scalar(time, "time", [time(2), time(10), time(13)]),
    inspect.TimeDeltaType: _scalar(timedelta, "duration", [*map(timedelta, _NUMBERS)]),
}
_OBJECT: Final = Scalar("plain", (), lambda value: False)
_OTHER: Final = Scalar("plain", (object,), lambda value: True)
_UNDECLARED: Final = Scalar("plain", (str, bool, int, float, date), lambda value: not _is_binary(value))
"""Such a field reads any other value back as text, whose order is another one."""
_NO_VALUES: Final = inspect.NoneType, inspect.CollectionType


def scalars_of(field: Field) -> list[Scalar]:
    """Return a description of each type that a field, or an element of it, may have."""
    return [_scalar_of(info) for info in types_in(field.type) if not isinstance(info, _NO_VALUES)]


def _scalar_of(info: inspect.Type) -> Scalar:
    match info:
        case inspect.AnyType():
            return _UNDECLARED
        case inspect.CustomType(cls=cls) if is_datetime_type(cls):
            return _SCALARS[inspect.DateTimeType]
        case inspect.EnumType(cls=cls):
            return _SCALARS[inspect.IntType]._replace(bounds=(int, cls)) if issubclass(cls, Flag) else _choice(cls)
        case inspect.LiteralType(values=values):
            return _choice(values)

    if isinstance(with_model_fields(info), OBJECT_TYPES) and not getattr(info, "array_like", False):
        return _OBJECT
    return _SCALARS.get(type(info), _OTHER)


def is_undeclared(field: Field) -> bool:
    return _UNDECLARED in scalars_of(field)


def may_be_list(field: Field) -> bool:
    """Return False only if the type says that a field is one object, or None."""
    infos = [info for info in types_in(field.type) if not isinstance(info, inspect.NoneType)]
    return not all(_scalar_of(info) is _OBJECT for info in infos)


def check_condition(field: Field, value: Any) -> None:
    """Raise InvalidRequest if no value of a field's type is equal to this single value."""
    scalars = scalars_of(field)
    if value is None:
        is_optional = any(_is_none(info) for info in types_in(field.type))
        fits = is_optional or field.default is None or _UNDECLARED in scalars or _OTHER in scalars
    else:
        fits = any(scalar.may_equal(value) for scalar in scalars)
    if fits:
        return

    if _UNDECLARED in scalars:
        raise undeclared_error(field.path, f"so it cannot be compared with a {type(value).__name__}")
    advice = "name a path into its objects" if _OBJECT in scalars else "pass a value of the field's type"
    raise InvalidRequest(f"{field.path!r} is never equal to this {type(value).__name__}: {advice}")


def _is_none(info: inspect.Type) -> bool:
    return isinstance(info, inspect.NoneType) or (isinstance(info, inspect.LiteralType) and None in info.values)


def check_bound(field: Field, value: Any) -> None:
    """Raise InvalidRequest if the values of a field cannot be compared with this one."""
    if isinstance(value, float | Decimal) and Decimal(value).is_nan():
        raise InvalidRequest("NaN is in no order: pass a number as start or end, or None for an open range")

    classes = [each for scalar in scalars_of(field) for each in scalar.bounds]
    # Python has these two as subclasses of `int` and `date`.
    exact = next((each for each in (bool, datetime) if isinstance(value, each)), None)
    fits = exact in classes or object in classes if exact else isinstance(value, tuple(classes))
    # The serializer of a model may write it as a single value.
    if value is None or fits or is_model(type(value)):
        return

    if is_undeclared(field):
        raise undeclared_error(field.path, f"so it cannot be compared with a {type(value).__name__}")
    raise InvalidRequest(
        f"{field.path!r} cannot be compared with a {type(value).__name__}: pass a value of the field's type as start "
        "or end"
    )
