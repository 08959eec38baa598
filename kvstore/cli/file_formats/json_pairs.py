"""Reads JSON of any layout in bounded memory, and converts its documents to pairs.

Documents are the lines of JSON lines, the elements of arrays, objects one after the other (also indented), or the
fields of one object. Each is decoded alone, so a malformed one does not affect the others.

{"key": "user:1", "value": "Ada"}      bytes that are not UTF-8 are {"b64": "…"}; any other JSON value stands for its
                                       own text. "expires": "2027-01-31T08:00:00.000Z" is present if the key expires. A
                                       key with several values has "siblings": [{"value": "milk"}, …], oldest first,
                                       instead of "value". "keyspace" is present in exports of all keyspaces
{"user:1": "Ada", "user:2": "Eve"}     one object: each field is a key

Documents that other stores export are first converted to the fields key, value and ttl or expires:

etcd        {"key": "Zm9v", "create_revision": 2, "mod_revision": 2, "version": 1, "value": "YmFy"}, in base64
Consul      {"key": "foo", "flags": 0, "value": "YmFy"}, the value in base64; the HTTP API begins names with capitals
Cloudflare  {"key": "foo", "value": "YmFy", "base64": true}, from a bulk file of Workers KV
Redis       {"db": 0, "key": "foo", "ttl": -1, "type": "string", "value": "bar", "size": 3}, from redis-dump
MongoDB     {"_id": {"$oid": "65…"}, "name": "Ada"}: the key is the _id, the value the whole document
CouchDB     {"id": "a", "key": "a", "value": {"rev": "1-…"}, "doc": {"_id": "a", …}}: the doc, as for MongoDB
DynamoDB    {"Item": {"key": {"S": "foo"}, "value": {"N": "1"}}}, or the object in Item alone

Begin at `read_json`: `documents` splits the text, and `_DocumentReader` converts each document. Any line may have a new
field, so `check_fields` reads the whole file first.
"""

import base64
import binascii
import re
from collections import Counter
from collections.abc import Collection, Generator, Iterator
from dataclasses import dataclass, replace
from typing import Any, BinaryIO, NamedTuple

import msgspec

from kvstore.cli.context import CommandRefused
from kvstore.cli.file_formats.columns import Header, wanted_columns
from kvstore.cli.file_formats.expiry import EVIDENT_NAMES, EXPIRY_NAMES, expiry_from
from kvstore.cli.file_formats.json_scanner import DOCUMENT_BYTES_MAX, REMARKS, Scanner
from kvstore.cli.file_formats.json_wrappers import (
    Outline,
    known_list,
    missing_pages,
    outline_of,
    paging_fields,
    refuse_unknown_wrapper,
)
from kvstore.cli.file_formats.pairs import (
    RECORD_ERRORS,
    REFUSED,
    BadLine,
    Entries,
    Note,
    Pair,
    ReadOptions,
    Undecided,
    not_utf8,
    quoted_names,
)
from kvstore.cli.file_formats.streams import HEAD_BYTES, prepended
from kvstore.cli.formats import bytes_from, format_count, iso_time
from kvstore.data_model.typed_values import with_entries

# ── splitting text into documents ─────────────────────────────────────────────────────────────────────────────────────

FIRST_LINE_BYTES_MAX = 2 << 20
"""How far the reader looks ahead, to tell one object with a field per key from the first of many lines."""

_NOT_A_NUMBER = re.compile(rb"[\s:,\[]-?(?:NaN|Infinity)\b")
_REMARK_LINES = rb"(?:\s|(?:%b)[^\n]*\n)*+" % b"|".join(map(re.escape, REMARKS))
_NEXT_LINE = re.compile(_REMARK_LINES + rb"\{")
_ARRAY = re.compile(_REMARK_LINES + rb"\[")


@dataclass(frozen=True, slots=True)
class JsonDocument:
    """A JSON value and the line where it begins. A field of an object has its name as `name`."""

    line: int
    value: Any
    name: str | None = None


class _Decoder:
    """Decodes documents. A number with a fraction keeps its text: 19.90 does not become 19.9."""

    def __init__(self) -> None:
        self._decode = msgspec.json.Decoder(float_hook=lambda text: msgspec.Raw(text.encode())).decode

    def document(self, line: int, text: bytes, name: str | None = None) -> JsonDocument | BadLine:
        try:
            return JsonDocument(line, self._decode(text), name)
        except RecursionError as error:
            return BadLine.from_error(line, error)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            try:
                text.decode()
            except UnicodeDecodeError:
                return not_utf8(line, text)
            if _NOT_A_NUMBER.search(text):
                return BadLine(line, "not JSON: NaN and Infinity are no numbers there; write null, or text")
            if not text.lstrip().startswith((b"{", b"[", b'"')):
                return BadLine(line, "not JSON: if the file is a table, add --format csv", str(error))
            return BadLine(line, "not JSON", str(error))


def documents(
    head: bytes, stream: BinaryIO, names: frozenset[str], records: str | None = None
) -> Iterator[JsonDocument | BadLine | Note]:
    """Yield the documents of a stream that begins with `head`. Raises CommandRefused if its layout is ambiguous.

    `names` are fields that only documents have, in lower case. A single object without any of them has one field per
    key. `records` is that of `ReadOptions`.
    """
    decoder = _Decoder()
    first = head.lstrip()[:1]
    start = _NEXT_LINE.match(head)
    if records and start is None:
        raise CommandRefused("--records needs a file that begins with an object", "leave it out", exit_code=REFUSED)

    from_object = head[start.end() - 1 :] if start else b""
    outline = outline_of(from_object)
    is_document = not names.isdisjoint(map(str.lower, outline.names))

    # The layouts: one object with a field for each key; objects that wrap a list of documents; an array, or
    # documents over several lines; and one document in each line.
    if records == ".":
        yield from _fields(Scanner(stream), decoder)
    elif path := records or known_list(from_object, outline):
        yield from _Answers(Scanner(stream), decoder, path)
    elif first == b"{" and outline.names and not is_document and _is_alone(from_object, outline, head):
        line = stream.readline(FIRST_LINE_BYTES_MAX)
        following = stream.read(HEAD_BYTES)
        stream = prepended(line + following, stream)
        if line.rstrip().endswith(b"}") and _NEXT_LINE.match(following):  # the first document exceeds the head
            yield from _lines(stream, decoder)
        else:
            refuse_unknown_wrapper(outline)
            yield from _fields(Scanner(stream), decoder)
    elif _ARRAY.match(head) or (first == b"{" and not _has_document_per_line(head, decoder)):
        yield from _values(Scanner(stream), decoder)
    else:
        yield from _lines(stream, decoder)


def _has_document_per_line(head: bytes, decoder: _Decoder) -> bool:
    return any(line[:1] == b"{" and isinstance(decoder.document(0, line), JsonDocument) for line in head.split(b"\n"))


def _is_alone(from_object: bytes, outline: Outline, head: bytes) -> bool:
    """Return whether the first object of a file fills its head."""
    rest = from_object[outline.length :]
    return not rest or (len(head) < HEAD_BYTES and rest.isspace())


def _lines(stream: BinaryIO, decoder: _Decoder) -> Iterator[JsonDocument | BadLine]:
    number = 0
    while line := stream.readline(DOCUMENT_BYTES_MAX):
        number += 1
        if len(line) == DOCUMENT_BYTES_MAX and line[-1:] != b"\n":
            yield BadLine(number, f"longer than {DOCUMENT_BYTES_MAX >> 20} MiB")
            while line and line[-1:] != b"\n":
                line = stream.readline(DOCUMENT_BYTES_MAX)
        elif not line.isspace() and not line.lstrip().startswith(REMARKS):
            yield decoder.document(number, line)


def _values(scanner: Scanner, decoder: _Decoder) -> Iterator[JsonDocument | BadLine]:
    """Yield the values at the top level, and the elements of an array there."""
    while first := scanner.skip_remarks():
        if first == b"[":
            yield from _elements(scanner, decoder)
        else:
            yield _next_document(scanner, decoder)


def _elements(scanner: Scanner, decoder: _Decoder) -> Generator[JsonDocument | BadLine, None, int | None]:
    """Yield the elements of an array. Return their number, or None if it is not closed."""
    scanner.next_byte()
    scanner.skip(1)
    count = 0
    while first := scanner.next_byte():
        if first == b"]":
            scanner.skip(1)
            return count
        yield _next_document(scanner, decoder)
        count += 1
    yield BadLine(scanner.line, "the array is not closed: the file is cut short")
    return None


class _Answers:
    """Reads saved responses of another store: consecutive objects, each with a list of documents at `path`."""

    def __init__(self, scanner: Scanner, decoder: _Decoder, path: str) -> None:
        self._scanner = scanner
        self._decoder = decoder
        self._path = path
        self._count = 0
        self._has_list = False
        self._others: dict[str, bytes] = {}
        """The beginning of each other field of the present object."""

    def __iter__(self) -> Iterator[JsonDocument | BadLine | Note]:
        scanner = self._scanner
        while first := scanner.skip_remarks():
            line = scanner.line
            if first != b"{":
                yield BadLine(line, "not JSON", "expected the next answer")
                scanner.skip_line()
                continue

            self._has_list = False
            self._others = {}
            try:
                if not (yield from self._object(self._path)):
                    return
            except EOFError:
                yield BadLine(line, "the object is not closed: the file is cut short")
                return

            is_empty_answer = self._path == "kvs" and "header" in self._others  # etcd leaves out an empty list
            if not self._has_list and not is_empty_answer:
                yield BadLine(line, f"this object has no list of items in a field {self._path}")

        if reason := missing_pages(self._others, self._count):
            yield Note(f"the export is incomplete: {reason}. Import the other pages, too", is_loss=True)

    def _object(self, path: str) -> Generator[JsonDocument | BadLine, None, bool]:
        """Return False if the file ends inside the list. Raises EOFError if it ends elsewhere."""
        scanner = self._scanner
        scanner.skip(1)
        while scanner.next_byte() != b"}":
            name = self._value()[1:-1].decode("utf-8", "replace")
            scanner.skip(scanner.next_byte() == b":")
            if name == path and scanner.next_byte() == b"[":
                if (count := (yield from _elements(scanner, self._decoder))) is None:
                    return False
                self._has_list = True
                self._count += count
            elif path.startswith(f"{name}.") and scanner.next_byte() == b"{":
                if not (yield from self._object(path.removeprefix(f"{name}."))):
                    return False
            else:
                self._note_field(name, self._value())
        scanner.skip(1)
        return True

    def _note_field(self, name: str, text: bytes) -> None:
        self._others[name] = text[:20]
        self._others |= paging_fields(name, text)

    def _value(self) -> bytes:
        if not self._scanner.next_byte():
            raise EOFError
        return self._scanner.value()


def _fields(scanner: Scanner, decoder: _Decoder) -> Iterator[JsonDocument | BadLine]:
    """Yield each field of one object."""
    scanner.skip_remarks()
    scanner.skip(1)

    while first := scanner.next_byte():
        if first == b"}":
            scanner.skip(1)
            if scanner.skip_remarks():
                yield BadLine(scanner.line, "more text follows the object whose fields were taken as keys")
            return

        name = _next_document(scanner, decoder)
        if isinstance(name, BadLine) or not isinstance(name.value, str) or scanner.next_byte() != b":":
            yield BadLine(scanner.line, "not JSON", "expected a name and a colon")
            return
        scanner.skip(1)
        yield _next_document(scanner, decoder, name.value)
    yield BadLine(scanner.line, "the object is not closed: the file is cut short")


def _next_document(scanner: Scanner, decoder: _Decoder, name: str | None = None) -> JsonDocument | BadLine:
    scanner.next_byte()
    line = scanner.line
    try:
        return decoder.document(line, scanner.value(), name)
    except EOFError:
        scanner.skip_all()
        return BadLine(line, "a bracket or quotation mark is not closed, so the rest of the file cannot be read")


# ── exports of other stores ───────────────────────────────────────────────────────────────────────────────────────────

_NAMES_OF_OTHER_STORES = frozenset({"_id", "item", "create_revision", "flags"})
"""Fields that only documents of other stores have, in lower case."""

_MONGODB_TEXTS = ("$oid", "$numberDecimal", "$uuid", "$symbol")
_MONGODB_NUMBERS = ("$numberLong", "$numberInt", "$numberDouble")
_NOT_IN_JSON = ("NaN", "Infinity", "-Infinity")
_NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_DYNAMODB_TYPES = frozenset(("S", "N", "B", "BOOL", "NULL", "M", "L", "SS", "NS", "BS"))


def _unwrapped(document: Any) -> Any:
    """Return the document in a row of CouchDB or a batch of DynamoDB, and others as they are. Raises ValueError."""
    match document:
        case {"id": _, "key": _, "value": _, "doc": {"_id": _} as inner} | {"PutRequest": {"Item": _} as inner}:
            return inner
        case {"id": name, "key": key, "value": {"rev": _, **others}} if name == key and others.keys() <= {"deleted"}:
            raise ValueError("the row of CouchDB has no document: export with _all_docs?include_docs=true")
    return document


_REDIS_DUMP = frozenset({"db", "key", "ttl", "type", "value"})


_CONSUL = frozenset({"key", "flags", "value", "namespace", "partition", "session"})
_CONSUL_API = frozenset({"Key", "Flags", "Value", "LockIndex"})
_CLOUDFLARE = frozenset({"key", "value", "base64", "expiration", "expiration_ttl"})


class Converted(NamedTuple):
    """A document of another store, with the fields `key` and `value` decoded."""

    fields: dict[str, Any]
    source: str
    origin: str = ""
    """That of `Pair`."""
    users_fields: Collection[str] = ()
    """The fields whose names the user has chosen. The store has defined the others."""


def decode_pair(fields: dict[str, Any]) -> Converted | None:
    """Decode a pair of another key-value store; None for other documents. Raises ValueError."""
    if "mod_revision" in fields and "key" in fields:
        if fields.get("lease"):
            raise ValueError("the key has a lease of etcd, and the export does not say when it ends: replace the field "
                             'lease by "ttl": 3600, or remove it to keep the key')  # fmt: skip
        pair = {"key": {"b64": fields["key"]}, "value": {"b64": _base64(fields.get("value", ""))}}
        return Converted(fields | pair, "export of etcd")

    # With any other field the file is not Consul's, and its values may be base64 only by chance.
    has_flags = type(fields.get("flags")) is int and {"key", "value"} <= fields.keys() <= _CONSUL
    if has_flags or fields.keys() >= _CONSUL_API:
        return _from_consul(fields)

    if (isinstance(fields.get("base64"), bool) or "expiration_ttl" in fields) and {"key", "value"} <= fields.keys():
        value = {"b64": _base64(fields["value"])} if fields.get("base64") is True else fields["value"]
        return Converted(fields | {"value": value}, "pair of Cloudflare KV", users_fields=fields.keys() - _CLOUDFLARE)

    if fields.keys() >= _REDIS_DUMP:
        value = _from_redis(fields["type"], fields["value"])
        return Converted(fields | {"value": value}, f"{fields['type']} of Redis", f"database {fields['db']}")
    return None


def _from_consul(fields: dict[str, Any]) -> Converted:
    lower = {name.lower(): field for name, field in fields.items()}
    value = _base64(lower["value"] or "")
    origin = ", ".join(f"{name} {lower[name]}" for name in ("partition", "namespace") if lower.get(name))
    return Converted(lower | {"value": {"b64": value}}, "export of Consul", origin)


def convert_document(fields: dict[str, Any]) -> Converted | None:
    """Make a pair of a document of MongoDB, CouchDB or DynamoDB; None for others. Raises ValueError."""
    if "_id" in fields:
        document = plain_json(fields)
        key = document["_id"]
        store = "CouchDB" if "_rev" in fields else "MongoDB"
        pair = {"key": key if isinstance(key, str) else _text(key), "value": document}
        return Converted(pair, f"document of {store}")

    if is_dynamodb_item(fields):
        item = plain_json(fields)
        return Converted(item, "item of DynamoDB", users_fields=item)
    return None


def _from_redis(kind: Any, value: Any) -> Any:
    """Return a hash or a set of redis-dump in its stored form, and any other value as it is."""
    stored = None
    if kind == "hash" and isinstance(value, dict):
        stored = with_entries(None, "hash", {name.encode(): bytes_from(cell) for name, cell in value.items()})
    elif kind == "set" and isinstance(value, list):
        stored = with_entries(None, "set", dict.fromkeys(map(bytes_from, value), b""))
    return value if stored is None else {"b64": base64.b64encode(stored).decode()}


def plain_json(fields: dict[str, Any]) -> dict[str, Any]:
    """Return a document with the typed values of MongoDB and DynamoDB as plain JSON."""
    if is_dynamodb_item(fields):
        return {name: _from_dynamodb(value) for name, value in fields.get("Item", fields).items()}
    return {name: _from_mongodb(value) for name, value in fields.items()}


def _base64(text: Any) -> str:
    """Return the text if it is base64. Raises ValueError."""
    try:
        base64.b64decode(text, validate=True)
    except TypeError, ValueError, binascii.Error:
        raise ValueError(
            "the value is not base64, although the other fields are those of a store that encodes it"
        ) from None
    return str(text)


def _text(value: Any) -> str:
    return msgspec.json.encode(value).decode()


def _number(given: Any) -> msgspec.Raw:
    """Return a typed number with its own digits. Raises ValueError."""
    text = given if isinstance(given, str) else _text(given)
    if not _NUMBER.fullmatch(text):
        raise ValueError(f"a typed number is not a number of JSON\ngot {text[:60]!r}")
    return msgspec.Raw(text.encode())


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
            return inner if inner in _NOT_IN_JSON else _number(inner)
        if kind == "$date":
            return _time(inner)
    return {name: _from_mongodb(inner) for name, inner in value.items()}


def _time(date: Any) -> Any:
    """Return a date as text. Those before 1970 and after 9999 are numbers of milliseconds in all exports."""
    if not isinstance(date, dict):
        return date
    try:
        return iso_time(int(date["$numberLong"])).replace(".000Z", "Z")
    except KeyError, ValueError, OverflowError:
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
            return _number(inner)
        case "NS":
            return [_number(one) for one in inner]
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
_EXPORTED_TIME = re.compile(r"[0-9-]{10}T[0-9:]{8}\.[0-9]{3}Z|[0-9]{13}")
"""An expiry as `export` writes it, or in milliseconds, as in the files of `salvage` and of lost writes."""
_NAMES_MAX = 1_000
"""How many different fields `check_fields` remembers."""
_NAMES_SHOWN = 20
_EACH_FIELD = "to take each field as a key"


def _documents_of(head: bytes, stream: BinaryIO, options: ReadOptions) -> Iterator[JsonDocument | BadLine | Note]:
    chosen = {name.lower() for name in (options.key_column, options.value_column) if name}
    return documents(head, stream, NAMES | _NAMES_OF_OTHER_STORES | chosen, options.records)


def check_fields(head: bytes, stream: BinaryIO, options: ReadOptions, *, has_lines: bool) -> None:
    """Raise CommandRefused unless the fields of all documents are evident, or the options account for them.

    `has_lines`: the file is declared as JSON lines, so one object alone may be one document.
    """
    reader = _DocumentReader(options)
    of_pairs = dict[str, str]()  # each name by its lower case
    of_others = dict[str, str]()
    keys = list[str]()
    for document in _documents_of(head, stream, options):
        if not isinstance(document, JsonDocument):
            continue
        if document.name is not None:
            keys.append(document.name)
            if len(keys) == _NAMES_MAX:
                break
            continue

        try:
            names, is_pair = reader.names_in(document.value)
        except RECORD_ERRORS:  # `read_json` refuses its line
            continue
        known = of_pairs if is_pair else of_others
        for name in names:
            if len(known) < _NAMES_MAX:
                known.setdefault(name.lower(), name)

    # Beside pairs, a document without a key or a value is only a bad line.
    if fields := of_pairs or of_others:
        Header(list(fields.values()), has_positions=False).choose(options)
    elif keys and (options.key_column or options.value_column or options.whole_rows or options.expiry_column):
        what = f"the file is one object without the fields {quoted_names(wanted_columns(options))}"
        unchosen = dict.fromkeys(("key_column", "value_column", "whole_rows", "expiry_column"))
        raise Undecided(what, {_EACH_FIELD: unchosen}, f"the fields are {quoted_names(keys[:_NAMES_SHOWN])}")
    elif keys and has_lines and options.records is None:
        try:
            Header(keys[:_NAMES_SHOWN], has_positions=False).choose(options)
        except Undecided as error:
            error.choices[_EACH_FIELD] = {"records": "."}
            raise


def read_json(head: bytes, stream: BinaryIO, options: ReadOptions) -> Entries:
    """Yield the pairs of a JSON file that has passed `check_fields`."""
    reader = _DocumentReader(options)
    has_fields = False
    for document in _documents_of(head, stream, options):
        if isinstance(document, BadLine | Note):
            yield document
            continue

        if document.name is not None and not has_fields:
            has_fields = True
            yield Note("the file is one object: each of its fields is a key")

        try:
            yield reader.pair(document)
        except RECORD_ERRORS as error:
            yield BadLine.from_error(document.line, error)

    yield from reader.notes()


class _DocumentReader:
    """Converts documents and counts what it leaves out."""

    def __init__(self, options: ReadOptions) -> None:
        self._options = options
        self._has_chosen = bool(options.key_column or options.value_column or options.whole_rows)
        key = (options.key_column or "key").lower()
        value = None if options.whole_rows else (options.value_column or "value").lower()
        self._has_own_names = (key, value) == ("key", "value")
        self._names = {"keyspace": "keyspace"} if key == "key" else {}
        """For the name of a field in lower case, the name that an export of kvstore has for it."""
        if self._has_own_names:
            self._names["siblings"] = "siblings"
        self._names[key] = "key"
        if value is not None:
            self._names[value] = "value"

        self._wanted = {key} if value is None else {key, value}
        self._chosen_expiry = (options.expiry_column or "").lower()
        evident = EVIDENT_NAMES if self._has_own_names else frozenset()
        self._expiry_names = frozenset([self._chosen_expiry]) if self._chosen_expiry else evident
        self._is_plain = not (self._has_chosen or options.no_expiry or options.expiry_column)
        self._omitted: Counter[str] = Counter()
        self._sources: Counter[str] = Counter()

    def notes(self) -> Iterator[Note]:
        for source, count in self._sources.items():
            yield Note(f"{format_count(count, 'document')} read as {source}")
        if self._omitted:
            options = self._options
            counts = (f"{name} ({format_count(count, 'line')})" for name, count in self._omitted.most_common())
            # `check_fields` takes names that differ only in case for one field.
            is_asked = options.value_column or all(name.lower() in EXPIRY_NAMES for name in self._omitted)
            yield Note(f"fields left out: {', '.join(counts)}", is_loss=not is_asked)

    def names_in(self, document: Any) -> tuple[Collection[str], bool]:
        """Return the fields that the options must account for, and whether key and value are among them."""
        fields = _unwrapped(document)
        if self._is_export(fields):
            names = ["value" if name == "siblings" else name for name in fields]
            return names, "key" in names and "value" in names

        converted = self._converted(fields)
        self._check_one_expiry(converted)
        names = [
            "value" if self._names.get(name.lower()) == "siblings" else name
            for name in converted.fields
            if name in converted.users_fields or name.lower() in (*self._wanted, self._chosen_expiry)
        ]
        return names, self._wanted <= set(map(str.lower, names))

    def _is_expiry(self, name: str, converted: Converted) -> bool:
        is_of_store = name.lower() in EXPIRY_NAMES and name not in converted.users_fields
        return not self._options.no_expiry and (is_of_store or name.lower() in self._expiry_names)

    def _check_one_expiry(self, converted: Converted) -> None:
        """Raise Undecided if several fields give an expiry, unless another store has defined all of them."""
        names = [name for name in converted.fields if self._is_expiry(name, converted)]
        if len(names) < 2 or self._chosen_expiry:
            return

        given = [name for name in names if expiry_from(name.lower(), converted.fields[name]) is not None]
        if len(given) > 1 and any(name in converted.users_fields for name in given):
            choices = {
                f"to let keys expire by {name}": {"expiry_column": name, "value_column": "value"} for name in given
            }
            raise Undecided(
                "a document has more than one expiry", choices, f"its fields are {quoted_names(converted.fields)}"
            )

    def _is_export(self, fields: dict[str, Any]) -> bool:
        return self._is_plain and fields.keys() <= _OWN and not is_dynamodb_item(fields)

    def _converted(self, fields: dict[str, Any]) -> Converted:
        """Return a document as plain JSON. It has no source unless another store has exported it."""
        if converted := decode_pair(fields) or (None if self._has_chosen else convert_document(fields)):
            return converted
        plain = plain_json(fields) if self._has_chosen else fields
        return Converted(plain, "", users_fields=plain)

    def pair(self, document: JsonDocument) -> Pair:
        """Return the pair of a document. Raises ValueError with the reason, and details in a second line."""
        line = document.line
        if document.name is not None:
            return Pair(line, self._options.key(document.name), value_from(document.value))
        fields = given = _unwrapped(document.value)
        if not isinstance(fields, dict):
            raise ValueError('expected an object such as {"key": "a", "value": "b"}')
        if self._is_export(fields):
            pair = self._pair(line, fields, given)
            if pair.expires is not None and "expires" in fields:
                pair.may_expiry_be_data = not _EXPORTED_TIME.fullmatch(str(fields["expires"]))
            return pair

        converted = self._converted(fields)
        if converted.source:
            self._sources[converted.source] += 1
        known = self._known(converted)
        pair = self._pair(line, known, given)
        if (name := known.get("expiry_field", "")) in converted.users_fields and not self._chosen_expiry:
            pair.may_expiry_be_data = name.lower() == "expires"
        pair.origin = converted.origin
        return pair

    def _known(self, converted: Converted) -> dict[str, Any]:
        """Return the known fields under the names that an export of kvstore uses, and count the others."""
        options = self._options
        known = dict[str, Any]()
        omitted = []
        for name, value in converted.fields.items():
            lower = name.lower()
            ours = self._names.get(lower)
            if ours is not None and ours not in known:
                known[ours] = value
            elif self._is_expiry(name, converted):
                has_chosen = "expires" in known and known["expiry_field"].lower() == self._chosen_expiry
                if not has_chosen and (expires := expiry_from(lower, value)) is not None:
                    known |= {"expires": expires, "expiry_field": name}
            elif name in converted.users_fields:
                omitted.append(name)

        if options.whole_rows:
            known["value"] = converted.fields
        elif "key" in known:
            self._omitted.update(omitted)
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
        source = f"the field {fields.get('expiry_field', 'expires')}"
        if siblings is None:
            expires = expiry_from("expires", fields.get("expires"))
            return Pair(line, name, value_from(fields["value"]), expires, keyspace=keyspace, expiry_source=source)

        if not siblings or not isinstance(siblings, list) or "value" in fields:
            raise ValueError(
                'siblings must be a list such as [{"value": "a"}, {"value": "b"}], without the field value'
            )
        if not all(isinstance(one, dict) and "value" in one for one in siblings):
            raise ValueError('a sibling must be an object such as {"value": "a"}')
        first, *others = (
            Pair(line, name, value_from(one["value"]), expiry_from("expires", one.get("expires"))) for one in siblings
        )
        return replace(first, siblings=tuple(others), keyspace=keyspace, expiry_source=source)


def value_from(field: Any) -> bytes:
    """Return the bytes of a value. Raises ValueError for null, which `scan` prints for keys with siblings."""
    if field is None:
        raise ValueError('the value is null: write "" for an empty value, or "null" for this text')
    return bytes_from(field)
