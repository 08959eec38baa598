"""Converts JSON documents to pairs.

{"key": "user:1", "value": "Ada"}      bytes that are not UTF-8 are {"b64": "…"}; any other JSON value stands for its
                                       own text. "expires": "2027-01-31T08:00:00.000Z" is present if the key expires. A
                                       key with several values has "siblings": [{"value": "milk"}, …], oldest first,
                                       instead of "value". "keyspace" is present in exports of all keyspaces
{"user:1": "Ada", "user:2": "Eve"}     one object: each field is a key

Documents that other stores export are first converted to the fields key, value and ttl or expires:

etcd        {"key": "Zm9v", "create_revision": 2, "mod_revision": 2, "version": 1, "value": "YmFy"}, in base64
Consul      {"key": "foo", "flags": 0, "value": "YmFy"}, the value in base64; the HTTP API begins names with capitals
Redis       {"db": 0, "key": "foo", "ttl": -1, "type": "string", "value": "bar", "size": 3}, from redis-dump
MongoDB     {"_id": {"$oid": "65…"}, "name": "Ada"}: the key is the _id, the value the whole document
DynamoDB    {"Item": {"key": {"S": "foo"}, "value": {"N": "1"}}}, or the object in Item alone
"""

import base64
import binascii
from collections import Counter
from dataclasses import replace
from typing import Any, BinaryIO

import msgspec

from kvstore.cli.file_formats.json_text import Document, documents
from kvstore.cli.file_formats.pairs import (
    EXPIRY_NAMES,
    BadLine,
    Entries,
    Note,
    Pair,
    ReadOptions,
    expiry_from,
    quoted_names,
)
from kvstore.cli.formats import bytes_from, format_count, iso_time

# ── exports of other stores ───────────────────────────────────────────────────────────────────────────────────────────

_NAMES_OF_OTHER_STORES = frozenset({"_id", "item", "create_revision", "flags"})
"""Fields that only documents of other stores have, in lower case."""

_MONGODB_TEXTS = ("$oid", "$numberDecimal", "$uuid", "$symbol")
_MONGODB_NUMBERS = ("$numberLong", "$numberInt", "$numberDouble")
_NOT_IN_JSON = ("NaN", "Infinity", "-Infinity")
_DYNAMODB_TYPES = frozenset(("S", "N", "B", "BOOL", "NULL", "M", "L", "SS", "NS", "BS"))


def convert_export(fields: dict[str, Any]) -> tuple[dict[str, Any], str] | None:
    """Return the fields and the name of the store; None if the document is from no known one. Raises ValueError."""
    if "mod_revision" in fields and "key" in fields:
        if fields.get("lease"):
            raise ValueError("the key has a lease of etcd, and the export does not say when it ends: replace the field "
                             'lease by "ttl": 3600, or remove it to keep the key')  # fmt: skip
        return {"key": {"b64": fields["key"]}, "value": {"b64": _base64(fields.get("value", ""))}}, "export of etcd"
    if {"key", "flags", "value"} == fields.keys() or {"Key", "Flags", "Value", "LockIndex"} <= fields.keys():
        key, value = fields.get("key", fields.get("Key")), fields.get("value", fields.get("Value"))
        return {"key": key, "value": {"b64": _base64(value or "")}}, "export of Consul"
    if {"db", "key", "ttl", "type", "value"} <= fields.keys():
        return {name: fields[name] for name in ("key", "ttl", "value")}, f"{fields['type']} of Redis"
    if "_id" in fields:
        document = plain_json(fields)
        key = document["_id"]
        return {"key": key if isinstance(key, str) else _text(key), "value": document}, "document of MongoDB"
    return (plain_json(fields), "item of DynamoDB") if is_dynamodb_item(fields) else None


def plain_json(fields: dict[str, Any]) -> dict[str, Any]:
    """Return a document with the typed values of MongoDB and DynamoDB as plain JSON."""
    if is_dynamodb_item(fields):
        return {name: _from_dynamodb(value) for name, value in fields.get("Item", fields).items()}
    return {name: _from_mongodb(value) for name, value in fields.items()}


def _base64(text: Any) -> str:
    """Return the text if it is base64. Raises ValueError."""
    try:
        base64.b64decode(text, validate=True)
    except (TypeError, ValueError, binascii.Error):
        raise ValueError("the value is not base64, although the other fields are those of etcd or Consul") from None
    return str(text)


def _text(value: Any) -> str:
    return msgspec.json.encode(value).decode()


def _from_mongodb(value: Any) -> Any:
    """Return a value of MongoDB's Extended JSON as plain JSON."""
    if isinstance(value, list):
        return [_from_mongodb(one) for one in value]
    if not isinstance(value, dict):
        return value
    if len(value) == 1:
        ((kind, inner),) = value.items()
        if kind in _MONGODB_TEXTS:
            return inner
        if kind in _MONGODB_NUMBERS:
            return inner if inner in _NOT_IN_JSON else msgspec.Raw(str(inner).encode())
        if kind == "$date":
            return _time(inner)
    return {name: _from_mongodb(inner) for name, inner in value.items()}


def _time(date: Any) -> Any:
    """Return a date as text. Those before 1970 and after 9999 are numbers of milliseconds in all exports."""
    if not isinstance(date, dict):
        return date
    try:
        return iso_time(int(date["$numberLong"])).replace(".000Z", "Z")
    except (KeyError, ValueError, OverflowError):
        return _from_mongodb(date)


def is_dynamodb_item(fields: dict[str, Any]) -> bool:
    """Return whether all fields have DynamoDB's types."""
    item = fields["Item"] if fields.keys() == {"Item"} else fields
    return (
        isinstance(item, dict)
        and bool(item)
        and all(
            isinstance(value, dict) and len(value) == 1 and _DYNAMODB_TYPES.issuperset(value) for value in item.values()
        )
    )


def _from_dynamodb(value: dict[str, Any]) -> Any:
    """Return a typed value of DynamoDB as plain JSON."""
    ((kind, inner),) = value.items()
    match kind:
        case "N":
            return msgspec.Raw(inner.encode())
        case "NS":
            return [msgspec.Raw(one.encode()) for one in inner]
        case "B":
            return {"b64": inner}
        case "NULL":
            return None
        case "M":
            return {name: _from_dynamodb(one) for name, one in inner.items()}
        case "L":
            return [_from_dynamodb(one) for one in inner]
        case _:
            return inner


# ── documents to pairs ────────────────────────────────────────────────────────────────────────────────────────────────

NAMES = frozenset({"key", "value", "siblings", "keyspace"})
_OWN = NAMES | {"expires"}


def read_json(head: bytes, stream: BinaryIO, options: ReadOptions) -> Entries:
    """Yield the pairs of a JSON file."""
    reader = _DocumentReader(options)
    chosen = {name.lower() for name in (options.key_column, options.value_column) if name}
    has_fields = False
    for document in documents(head, stream, NAMES | _NAMES_OF_OTHER_STORES | chosen):
        if isinstance(document, BadLine):
            yield document
            continue
        if document.name is not None and not has_fields:
            has_fields = True
            yield Note("the file is one object: each of its fields is a key")
        try:
            yield reader.pair(document)
        except ValueError as error:
            yield BadLine.from_error(document.line, error)
    yield from map(Note, reader.notes())


class _DocumentReader:
    """Converts documents and counts what it leaves out."""

    def __init__(self, options: ReadOptions) -> None:
        self._options = options
        self._has_chosen = bool(options.key_column or options.value_column or options.whole_rows)
        self._names = {"siblings": "siblings", "keyspace": "keyspace", (options.key_column or "key").lower(): "key"}
        if not options.whole_rows:
            self._names[(options.value_column or "value").lower()] = "value"
        self._omitted: Counter[str] = Counter()
        self._sources: Counter[str] = Counter()

    def notes(self) -> list[str]:
        sources = [f"{format_count(count, 'document')} read as {source}" for source, count in self._sources.items()]
        if not self._omitted:
            return sources
        names = ", ".join(f"{name} ({format_count(count, 'line')})" for name, count in self._omitted.most_common())
        return [*sources, f"fields left out: {names}"]

    def pair(self, document: Document) -> Pair:
        """Return the pair of a document. Raises ValueError with the reason, and details in a second line."""
        line, fields = document.line, document.value
        if document.name is not None:
            return Pair(line, self._options.key(document.name), value_from(fields))
        if not isinstance(fields, dict):
            raise ValueError('expected an object such as {"key": "a", "value": "b"}')
        if self._has_chosen:
            fields = self._known(plain_json(fields))
        elif not fields.keys() <= _OWN or is_dynamodb_item(fields):
            converted = convert_export(fields)
            if converted is not None:
                fields, source = converted
                self._sources[source] += 1
            fields = self._known(fields)
        return self._pair(line, fields, document.value)

    def _known(self, fields: dict[str, Any]) -> dict[str, Any]:
        """Return the known fields with the names of our own, and count the others."""
        options, known = self._options, dict[str, Any]()
        for name, value in fields.items():
            lower = name.lower()
            ours = self._names.get(lower)
            if ours is not None and ours not in known:
                known[ours] = value
            elif lower in EXPIRY_NAMES:
                known["expires"] = expiry_from(lower, value)
            elif not options.whole_rows:
                self._omitted[name] += 1
        if options.whole_rows:
            known["value"] = fields
        if options.key_column and not isinstance(known.get("key"), str | dict | None):
            known["key"] = bytes_from(known["key"]).decode()
        return known

    def _pair(self, line: int, fields: dict[str, Any], given: dict[str, Any]) -> Pair:
        siblings = fields.get("siblings")
        missing = [name for name in ("key", "value") if name not in fields and (name == "key" or siblings is None)]
        if missing:
            detail = f"the fields are {quoted_names(given)}; --key-column and --value-column name others"
            raise ValueError(f"{' and '.join(missing)} missing\n{detail if given else ''}")
        key = fields["key"]
        if isinstance(key, str):
            name = self._options.key(key)
        elif isinstance(key, dict) and key.keys() == {"b64"}:
            name = bytes_from(key)
        else:
            raise ValueError('the key must be text or {"b64": "…"}')
        keyspace = str(fields.get("keyspace", ""))
        if siblings is None:
            expires = expiry_from("expires", fields.get("expires"))
            return Pair(line, name, value_from(fields["value"]), expires, keyspace=keyspace)
        if not siblings or not isinstance(siblings, list) or "value" in fields:
            raise ValueError(
                'siblings must be a list such as [{"value": "a"}, {"value": "b"}], without the field value'
            )
        if not all(isinstance(one, dict) and "value" in one for one in siblings):
            raise ValueError('a sibling must be an object such as {"value": "a"}')
        first, *others = (
            Pair(line, name, value_from(one["value"]), expiry_from("expires", one.get("expires"))) for one in siblings
        )
        return replace(first, siblings=tuple(others), keyspace=keyspace)


def value_from(field: Any) -> bytes:
    """Return the bytes of a value. Raises ValueError for null, which `scan` prints for keys with siblings."""
    if field is None:
        raise ValueError('the value is null: write "" for an empty value, or "null" for this text')
    return bytes_from(field)
