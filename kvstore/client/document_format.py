"""Stored form of documents and their indexes (pure). `docs/guides/documents.md` lists the keys."""

from hashlib import blake2b
from typing import Any

from msgspec import NODEFAULT, Struct
from msgspec.inspect import DataclassType, DictType, StructType, TypedDictType, type_info

from kvstore.client.codecs import json
from kvstore.core.errors import CodecError, InvalidRequest

DOCUMENTS, ENTRIES, CATALOG = b"doc/", b"index/", b"indexes"
ENTRY_BYTES = len(ENTRIES) + 16 + 32  # with the id of the index and a term
OBJECT_TYPES = StructType, DataclassType, TypedDictType, DictType


class Index(Struct, forbid_unknown_fields=True):
    """An index, as the catalog stores it. `default` is the value of documents that lack the field."""

    field: str
    default: Any
    unique: bool
    id: str
    ready: bool = False

    def entry(self, term: bytes, key: bytes = b"") -> bytes:
        return ENTRIES + self.id.encode() + term + (b"" if self.is_unique(term) else key)

    def is_unique(self, term: bytes) -> bool:
        return self.unique and [term] != terms_of(None)

    def has_all(self, term: bytes, default: Any) -> bool:
        """Return whether all documents in which a reader with this default sees the term have an entry."""
        return self.ready and (term in terms_of(self.default) or term not in terms_of(default))


def terms_of(value: Any) -> list[bytes]:
    """Return the hash of a JSON value, or of each element of a list. Objects and inner lists have none."""
    scalars = (each for each in (value if isinstance(value, list) else [value]) if not isinstance(each, list | dict))
    texts = (json.encode(int(each) if type(each) is float and each.is_integer() else each) for each in scalars)
    return [blake2b(text, digest_size=16).hexdigest().encode() for text in texts]


def stored_terms(data: bytes | None, field: str, default: Any) -> list[bytes]:
    """Return the terms of a field of a stored document; none if that is absent or no JSON object."""
    try:
        document = data and json.decode(data)
    except CodecError:
        return []
    return terms_of(document.get(field, default)) if isinstance(document, dict) else []


def fields_of(kind: Any) -> dict[str, tuple[str, Any]]:
    """Return the stored name and the default of each field of a type. Without a constant default it is `[]`."""
    info = type_info(kind)
    if not isinstance(info, OBJECT_TYPES) or getattr(info, "array_like", False):
        raise InvalidRequest(f"documents are JSON objects of one type: use a struct, a dataclass or dict, not {kind}")
    return {
        each.name: (each.encode_name, [] if each.default is NODEFAULT else as_json(each.default))
        for each in getattr(info, "fields", ())
    }


def as_json(value: Any) -> Any:
    return json.decode(json.encode(value))


def keep_unknown(stored: Any, known: Any, new: Any) -> Any:
    """Return `new` with the fields of `stored` that are not in `known`, which is what the writer's type reads of it."""
    if all(isinstance(each, dict) for each in (stored, known, new)):
        unknown = {name: value for name, value in stored.items() if name not in known and name not in new}
        return {name: keep_unknown(stored.get(name), known.get(name), new[name]) for name in new} | unknown
    if all(isinstance(each, list) for each in (stored, known, new)):
        complete = [*map(keep_unknown, stored, known, known), *stored[len(known) :], *known[len(stored) :]]
        if complete != known and json.encode(new[: len(known)]) != json.encode(known):  # elements have no identity
            raise CodecError("a changed list has fields that this type lacks; nothing was written: use the newer type")
        return new if complete == known else stored + new[len(known) :]
    return new
