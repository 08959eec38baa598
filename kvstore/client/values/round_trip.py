"""Compares a value with what a codec reads back of it, so that a write that would change it can be refused.

Two differences are no change. pydantic does not store private attributes. And a part whose class the type does not
declare is converted: a tuple becomes the declared list, and a date becomes text under `Any`. But three things must not
become text: bytes would have other content, a key would no longer be found, and a decimal would be concatenated by `+`.

Begin at `change_of`. `kind` is the declared type of a value, and `place` its path for messages, such as `value.tags`.
"""

from collections import deque
from collections.abc import Iterator, Mapping, Set
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, NamedTuple, TypeAliasType, TypeVar, Union, get_args, get_origin

from msgspec import Struct

from kvstore.client.values.pydantic_models import declared_fields, fields_by_key, fields_in, is_model, load_model

_SEQUENCES = list, tuple, deque, Set
_BYTES = bytes, bytearray, memoryview
_DECLARE_FIELDS = (
    "Let each field be read as it is written. A subclass must be declared in a union, which plain dataclasses cannot "
    "form: use msgspec structs with tag=True, or pydantic models throughout"
)
_CONVERT_BYTES = "Convert the bytes to text, declare them in the type of the codec, or use codecs.msgpack"
_CONVERT_DECIMAL = "Convert it with str() or float(), or declare it, as in codecs.typed_json(dict[str, Decimal])"
_STORE_EXCLUDED = "Remove exclude=True and hide the field where you dump the model, or leave it at its default"
_CONVERT_KEYS = "Convert the keys with str(), or declare their type, as in codecs.typed_json(dict[int, str])"


class Distortion(NamedTuple):
    """How a value would come back changed. It does not show the value, which may be secret."""

    description: str
    advice: str = _DECLARE_FIELDS


def change_of(written: Any, read: Any, kind: Any, place: str = "value") -> Distortion | None:
    """Return the first change; None if there is none."""
    if _is_equal(written, read):
        return None

    if isinstance(read, str) and (change := _change_by_text(written, place)):
        return change
    if key_type := _key_that_becomes_text(written, read):
        return Distortion(f"a key of {place} would come back as str, not as {key_type.__name__}", _CONVERT_KEYS)

    if _class_of(written) is not _class_of(read):
        if not _is_conversion(written, read, kind):
            return Distortion(f"{place} would come back as {type(read).__name__}, not as {type(written).__name__}")
        if is_model(type(written)):
            # Its class could restore these from their text, but the reader does not get that class.
            if change := _text_in(written.model_dump(round_trip=True, warnings=False), place):
                return change
            read = _as_model(type(written), read)

    if name := _lost_excluded_field(written, read):
        return Distortion(f"{place}.{name} is excluded and would be lost", _STORE_EXCLUDED)

    try:
        parts = _parts(written, read, kind)
    except ValueError:
        return Distortion(f"{place} would come back with another number of elements")
    if parts is None:
        return Distortion(f"{place} would come back with another value") if _differs(written, read) else None

    changes = (change_of(before, after, inner, place + step) for step, before, after, inner in parts)
    return next(filter(None, changes), None)


def _change_by_text(written: Any, place: str) -> Distortion | None:
    """Return the change of a value that is read as text; None if that does no harm."""
    if isinstance(written, Enum):
        written = written.value
    if isinstance(written, _BYTES):
        return Distortion(f"{place} would come back as text, not as bytes", _CONVERT_BYTES)
    if isinstance(written, Decimal):
        return Distortion(f"{place} would come back as text, not as Decimal", _CONVERT_DECIMAL)
    return None


def _text_in(dumped: Any, place: str) -> Distortion | None:
    """Return the first change by text among the fields of a model, which pydantic has dumped as Python objects."""
    if isinstance(dumped, Mapping):
        changes = (_text_in(value, f"{place}.{name}") for name, value in dumped.items())
    elif isinstance(dumped, _SEQUENCES):
        changes = (_text_in(value, f"{place}[{at}]") for at, value in enumerate(dumped))
    else:
        return _change_by_text(dumped, place)
    return next(filter(None, changes), None)


def _lost_excluded_field(written: Any, read: Any) -> str | None:
    """Return the first excluded field whose value neither its default nor a validator brings back."""
    for name, field in declared_fields(type(written)).items() if is_model(type(written)) else ():
        if field.exclude:
            value = getattr(written, name, None)
            restored = getattr(read, name, field.default) if is_model(type(read)) else field.default
            if _class_of(value) is not _class_of(restored) and not _is_equal(value, restored):
                return name
            if change_of(value, restored, field.annotation):
                return name
    return None


def _key_that_becomes_text(written: Any, read: Any) -> type | None:
    """Return the class of the first key that is no text, if the mapping comes back with text keys only."""
    if isinstance(written, Mapping) and isinstance(read, Mapping) and all(type(key) is str for key in read):
        return next((type(key) for key in written if not isinstance(key, str)), None)
    return None


def undeclared_fields(written: Any, read: Any, place: str = "value") -> Iterator[str]:
    """Yield the items of dicts that are lost because a dict comes back as an object without such a field."""
    if _is_equal(written, read):
        return

    if isinstance(written, Mapping) and fields_in(read) is not None:
        fields = fields_by_key(read)
        if fields is None:
            return
        for key, value in written.items():
            if key in fields:
                yield from undeclared_fields(value, fields[key], f"{place}[{key!r}]")
            else:
                yield f"{place}[{key!r}]"
        return

    try:
        parts = _parts(written, read, Any)
    except ValueError:
        return  # `change_of` reports it
    for step, before, after, _ in parts or ():
        yield from undeclared_fields(before, after, place + step)


def _as_model(kind: Any, stored: Any) -> Any:
    """Read a model that is stored without a type. If its class cannot read that form, return its fields by name."""
    try:
        return load_model(kind, stored)
    except ValueError:
        if kind.__pydantic_root_model__ or not isinstance(stored, dict):
            return {"root": stored}
        names = {field.serialization_alias: name for name, field in declared_fields(kind).items()}
        return {names.get(alias, alias): value for alias, value in stored.items()}


def _is_equal(written: Any, read: Any) -> bool | None:
    """Return None if the values cannot be compared as a whole, like arrays of NumPy."""
    try:
        return bool(written == read)
    except TypeError, ValueError, ArithmeticError, AttributeError:
        return None


def _class_of(value: Any) -> type:
    """pydantic makes a subclass for each parameter of a generic model."""
    return getattr(type(value), "__pydantic_generic_metadata__", {}).get("origin") or type(value)


def _is_conversion(written: Any, read: Any, kind: Any) -> bool:
    """Return whether a value comes back with another class only because the type does not declare its own."""
    if hasattr(written, "get_secret_value") or (isinstance(written, float) and read is None):
        return False  # pydantic writes placeholders for secrets and for nan
    if fields_in(written) is not None and fields_in(read) is not None:
        return False
    return type(written) not in map(_origin_of, _alternatives(kind))


def _origin_of(kind: Any) -> Any:
    return get_origin(kind) or kind


def _alternatives(kind: Any) -> list[Any]:
    """Return the members of a union, or else the type itself, without metadata and aliases."""
    if isinstance(_origin_of(kind), TypeAliasType):
        arguments = dict(zip(kind.__type_params__, get_args(kind), strict=False))  # a bare alias has none
        return _alternatives(_substituted(kind.__value__, arguments))
    if get_origin(kind) is Annotated:
        return _alternatives(get_args(kind)[0])
    if get_origin(kind) is Union:
        return [each for member in get_args(kind) for each in _alternatives(member)]
    return [kind]


def _substituted(kind: Any, arguments: dict[Any, Any]) -> Any:
    """Return a type with these arguments in place of its parameters."""
    if isinstance(kind, TypeVar):
        return arguments.get(kind, Any)
    parameters = getattr(kind, "__parameters__", ()) if get_origin(kind) else ()
    return kind[tuple(arguments.get(each, Any) for each in parameters)] if parameters else kind


def _element_types(collection: Any, kind: Any) -> list[Any]:
    """Return the parameters with which a type declares this collection."""
    declared = (get_args(each) for each in _alternatives(kind) if get_origin(each) is type(collection))
    return [each for each in next(declared, ()) if each is not ...] or [Any]


def _parts(written: Any, read: Any, kind: Any) -> list[tuple[str, Any, Any, Any]] | None:
    """Return the path, both values and type of each part; None without parts. Raises ValueError if counts differ."""
    if (fields := fields_in(written)) is not None:
        if isinstance(written, Struct):
            read = _by_field_name(written, read)
        found = fields | read if isinstance(read, dict) else fields_in(read) or fields
        types = {name: field.annotation for name, field in declared_fields(type(written)).items()}
        return [(f".{name}", value, found.get(name), types.get(name, Any)) for name, value in fields.items()]

    inner = _element_types(read, kind)
    if isinstance(written, Mapping) and isinstance(read, Mapping):
        keys = list(zip(written, written if written.keys() == read.keys() else read, strict=True))
        values = [(f"[{key!r}]", written[key], read[other], inner[-1]) for key, other in keys]
        return [(".keys()", key, other, inner[0]) for key, other in keys] + values

    if isinstance(written, _SEQUENCES) and isinstance(read, _SEQUENCES):
        if isinstance(read, Set):
            if not isinstance(written, Set):
                return None
            common = written & read
            written = sorted(written - common, key=repr)
            read = sorted(read - common, key=repr)
        return [(f"[{at}]", *pair, inner[at % len(inner)]) for at, pair in enumerate(zip(written, read, strict=True))]
    return None


def _by_field_name(struct: Struct, read: Any) -> Any:
    """Return the fields of a struct that was read without its type, and so as a list or with renamed keys."""
    names = struct.__struct_fields__
    if isinstance(read, list):
        has_tag = struct.__struct_config__.tag is not None
        return dict(zip(names, read[has_tag:], strict=False))  # defaults at the end may be omitted
    if isinstance(read, dict):
        return {
            name: read[key] for name, key in zip(names, struct.__struct_encode_fields__, strict=True) if key in read
        }
    return read


def _differs(written: Any, read: Any) -> bool:
    """Return whether unequal values without parts are known to differ."""
    compare: object = type(written).__eq__
    if type(written) is not type(read) or compare is object.__eq__:
        return False
    if isinstance(written, datetime) and written.tzinfo and read.tzinfo:
        return bool(written.astimezone(UTC) != read.astimezone(UTC))  # a time that occurs twice equals no other zone's
    return bool(_is_equal(written, written) or _is_equal(read, read))  # nan equals nothing
