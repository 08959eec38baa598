"""Stored form of documents and their indexes (pure). `docs/guides/documents.md` lists the keys.

    doc/KEY                   a document, as JSON
    indexes                   the catalog of the indexes (`Index`)
    index/ ID TERM [KEY]      an entry; TERM is the hash of a field's value, and a unique entry has no KEY

`replacement` keeps the stored fields that the writer's type lacks, so that an older program does not erase them.
"""

from collections.abc import Callable, Iterator
from hashlib import blake2b
from typing import Any

import msgspec
from msgspec import NODEFAULT, Struct
from msgspec.inspect import (
    AnyType,
    CollectionType,
    DataclassType,
    DictType,
    Metadata,
    StructType,
    Type,
    TypedDictType,
    UnionType,
)
from msgspec.structs import replace

from kvstore.client.codecs import Codec, json, json_form
from kvstore.client.pydantic_models import dump_model, type_info, with_model_fields
from kvstore.client.round_trip import change_of
from kvstore.core.errors import CodecError, InvalidRequest

DOCUMENTS = b"doc/"
ENTRIES = b"index/"
CATALOG = b"indexes"
ENTRY_BYTES = len(ENTRIES) + 16 + 32  # with the id of the index and a term
OBJECT_TYPES = StructType, DataclassType, TypedDictType, DictType
PATHS_PREFIX = "p"
"""Begins the id of an index whose entries cover nested fields. An older id means that a path is one name."""


class Index(Struct, forbid_unknown_fields=True):
    """An index, as the catalog stores it. `default` is the value of documents that lack the field."""

    field: str
    default: Any
    unique: bool
    id: str
    ready: bool = False

    @property
    def may_lack_nested_values(self) -> bool:
        return "." in self.field and not self.id.startswith(PATHS_PREFIX)

    def entry(self, term: bytes, key: bytes = b"") -> bytes:
        return ENTRIES + self.id.encode() + term + (b"" if self.is_unique(term) else key)

    def is_unique(self, term: bytes) -> bool:
        """Return whether only one document may have this term. Any number may have null."""
        return self.unique and [term] != terms_of(None)

    def has_all(self, term: bytes, default: Any) -> bool:
        """Return whether all documents in which a reader with this default sees the term have an entry."""
        return self.ready and (term in terms_of(self.default) or term not in terms_of(default))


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


def terms_of(value: Any) -> list[bytes]:
    """Return the hash of a JSON value, or of each element of a list. Objects and inner lists have none."""
    scalars = (each for each in _elements(value) if not isinstance(each, list | dict))
    texts = (json_form(indexed_form(each)) for each in scalars)
    return [blake2b(text, digest_size=16).hexdigest().encode() for text in texts]


def indexed_form(value: Any) -> Any:
    """Return a JSON value as an index sees it: 1.0 is 1."""
    return int(value) if type(value) is float and value.is_integer() else value


def stored_terms(data: bytes | None, field: str, default: Any) -> list[bytes]:
    return terms_of(stored_values(data, field, default))


def stored_values(data: bytes | None, field: str, default: Any) -> list[Any]:
    """Return the values of a field of a stored document; none if that is absent or no JSON object."""
    try:
        document = data and json.decode(data)
    except CodecError:
        return []
    return _values_at(document, field, default)


def _values_at(document: Any, path: str, default: Any) -> list[Any]:
    """Follow a path through objects and lists of objects. A field whose own name has the dots takes precedence.

    >>> _values_at({"cars": [{"plate": "A"}, {"plate": ["B", "C"]}, {}]}, "cars.plate", [])
    ['A', 'B', 'C']
    """
    if not isinstance(document, dict):
        return []
    first, _, rest = path.partition(".")
    if path in document or first not in document:
        return _elements(document.get(path, default))
    return [value for inner in _elements(document[first]) for value in _values_at(inner, rest, [])]


def _elements(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def field_at(info: Type, path: str) -> Field | None:
    """Return the field at a path such as `user.email`; None if the type has no such field."""
    info = with_model_fields(info)
    match info:
        case AnyType() | DictType(value_type=AnyType()):
            return Field(path)
        case Metadata(type=inner) | CollectionType(item_type=inner):
            return field_at(inner, path)
        case UnionType(types=types):
            return next(filter(None, (field_at(each, path) for each in types)), None)

    first, dot, rest = path.partition(".")
    fields = {each.name: (each.encode_name, each.type) for each in getattr(info, "fields", ())}
    if isinstance(info, DictType):
        fields[first] = (first, info.value_type)
    if first not in fields or not isinstance(info, OBJECT_TYPES) or getattr(info, "array_like", False):
        return None

    name, inner = fields[first]
    if not dot:
        return Field(str(name), type=inner, owner=getattr(info, "cls", None), name=first)
    below = field_at(inner, rest)
    return replace(below, path=f"{name}.{below.path}") if below else None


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
