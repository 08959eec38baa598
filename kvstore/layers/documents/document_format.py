"""Stored form of documents, and the fields of their types (pure). A document is stored as JSON.

`replacement` keeps the stored fields that the writer's type lacks, so that an older program does not erase them.
"""

from collections.abc import Callable, Iterator
from typing import Any

import msgspec
from msgspec import NODEFAULT, Struct
from msgspec.inspect import (
    AnyType,
    CollectionType,
    DataclassType,
    DictType,
    FrozenDictType,
    Metadata,
    StructType,
    TupleType,
    Type,
    TypedDictType,
    UnionType,
    VarTupleType,
)
from msgspec.structs import replace

from kvstore.client.values.codecs import Codec, json, json_form
from kvstore.client.values.pydantic_models import check_defined, dump_model, type_info, with_model_fields
from kvstore.client.values.round_trip import change_of
from kvstore.core.errors import CodecError, InvalidRequest

OBJECT_TYPES = StructType, DataclassType, TypedDictType, DictType, FrozenDictType


class Field(Struct):
    """A field of a type of documents."""

    path: str
    """Its stored name, behind those of the objects around it."""
    default: Any = []
    """The JSON value of documents that lack it. `[]` matches nothing."""
    type: Type | None = None
    owner: Any = None
    """The class that declares the field, under `name`."""
    name: str = ""


def field_at(info: Type, path: str) -> Field | None:
    """Return the field at a path such as `user.email`; None if the type has no such field."""
    check_defined(getattr(info, "cls", None))
    info = with_model_fields(info)
    match info:
        case AnyType() | DictType(value_type=AnyType()) | FrozenDictType(value_type=AnyType()):
            return Field(path)
        case Metadata(type=inner) | CollectionType(item_type=inner):
            return field_at(inner, path)
        case UnionType(types=types):
            return next(filter(None, (field_at(each, path) for each in types)), None)

    first, dot, rest = path.partition(".")
    fields = {each.name: (each.encode_name, each.type) for each in getattr(info, "fields", ())}
    if isinstance(info, DictType | FrozenDictType):
        fields[first] = (first, info.value_type)
    if first not in fields or not isinstance(info, OBJECT_TYPES) or getattr(info, "array_like", False):
        return None

    name, inner = fields[first]
    if not dot:
        return Field(str(name), type=inner, owner=getattr(info, "cls", None), name=first)
    below = field_at(inner, rest)
    return replace(below, path=f"{name}.{below.path}") if below else None


def types_in(info: Type | None) -> Iterator[Type]:
    """Yield the types that a field may have, and those of its elements."""
    match info:
        case Metadata(type=inner):
            yield from types_in(inner)
        case UnionType(types=types):
            for each in types:
                yield from types_in(each)
        case CollectionType(item_type=inner):
            yield info
            yield from types_in(inner)
        case TupleType(item_types=types):
            yield from types_in(VarTupleType(UnionType(types)))
        case _:
            yield info or AnyType()


def fields_of(kind: Any) -> dict[str, tuple[str, Any]]:
    """Return the stored name and the default of each field of a type. Without a constant default it is `[]`."""
    info = with_model_fields(type_info(kind))
    if not isinstance(info, OBJECT_TYPES) or getattr(info, "array_like", False):
        raise InvalidRequest(
            f"documents are JSON objects of one type: use a struct, dataclass, model or dict, not {kind}"
        )
    return {
        each.name: (each.encode_name, [] if each.default is NODEFAULT else as_json(each.default))
        for each in getattr(info, "fields", ())
    }


def as_json(value: Any) -> Any:
    return json.decode(json_form(value))


def replacement(stored: bytes, old: Any, new: bytes, codec: Codec[Any]) -> bytes:
    """Return the document `new` with the stored fields that its type does not read. `old` is `stored`, decoded.

    A field that would change what the type reads is left out: it is a former name. Raises CodecError.
    """
    known = json.decode(msgspec.json.encode(old, enc_hook=dump_model))
    fields = json.decode(new)
    merged = keep_unknown(json.decode(stored), known, fields)
    if merged == fields:
        return new
    wanted = codec.decode(new)

    def reads_back() -> bool:
        try:
            return not change_of(wanted, codec.decode(json_form(merged)), Any)
        except CodecError:
            return False

    _restore(list(_take_unknown(merged, fields)), reads_back)
    if not reads_back():
        raise CodecError("the stored fields of a list would change the document; nothing was written: delete it first")
    return json_form(merged)


_TakenField = tuple[dict[str, Any], str, Any]
"""An object, and the name and the value of a field that was removed from it."""


def _take_unknown(merged: Any, new: Any) -> Iterator[_TakenField]:
    """Remove the fields that `new` lacks from `merged`, in place, and yield them."""
    if isinstance(merged, dict):
        for name in list(merged):
            if name in new:
                yield from _take_unknown(merged[name], new[name])
            else:
                yield merged, name, merged.pop(name)


def _restore(fields: list[_TakenField], is_harmless: Callable[[], bool]) -> None:
    """Put back the harmless fields. Bisection finds the others."""
    for parent, name, value in fields:
        parent[name] = value
    if is_harmless():
        return
    for parent, name, _ in fields:
        del parent[name]
    if half := len(fields) // 2:
        _restore(fields[:half], is_harmless)
        _restore(fields[half:], is_harmless)


def keep_unknown(stored: Any, known: Any, new: Any) -> Any:
    """Return `new` with the fields of `stored` that are not in `known`, which is what the writer's type reads of it."""
    if all(isinstance(each, dict) for each in (stored, known, new)):
        unknown = {name: value for name, value in stored.items() if name not in known and name not in new}
        return {name: keep_unknown(stored.get(name), known.get(name), new[name]) for name in new} | unknown
    if all(isinstance(each, list) for each in (stored, known, new)):
        complete = [*map(keep_unknown, stored, known, known), *stored[len(known) :], *known[len(stored) :]]
        if complete != known and json_form(new[: len(known)]) != json_form(known):  # elements have no identity
            raise CodecError("a changed list has fields that this type lacks; nothing was written: use the newer type")
        return new if complete == known else stored + new[len(known) :]
    return new
