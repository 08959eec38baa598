"""The indexes of a collection agree with its documents, in each snapshot of its keys.

The checker shares no code with `kvstore.layers.documents`. It computes the entries as `docs/internals/formats.md`
describes them, but only for fields with short text, None, or a list of text.

    audit   output a Snapshot
"""

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from itertools import product
from typing import Any, Final, NamedTuple, cast

from chaos.checkers.verdict import Checked, Verdict, verdict_of
from chaos.history import Operation, Outcome

COMPLETE: Final = "no document lacks an index entry"
NO_ORPHANS: Final = "no lasting entry lacks its document"
UNIQUE: Final = "no unique value exists twice"
QUERIES: Final = "queries agree with a scan"
_NOUNS: Final = {COMPLETE: "index key", NO_ORPHANS: "index key", UNIQUE: "value", QUERIES: "result"}
_MISSING, _NULL, _TEXT = b"\1", b"\2", b"\x0a"

Rows = Mapping[bytes, tuple[bytes, int]]
"""The value and the expiry (0: never) of each key below the prefix of a collection."""
Documents = Mapping[bytes, dict[str, Any]]
Comparison = tuple[str, str]
"""The name of a check, and its finding; empty if it holds."""


class Answer(NamedTuple):
    """A query, and the keys that it has returned."""

    field: str
    value: str
    order_by: str
    """Empty: the order of the keys."""
    keys: tuple[bytes, ...]


class Snapshot(NamedTuple):
    """What one transaction has read."""

    rows: tuple[tuple[bytes, tuple[bytes, int]], ...]
    answers: tuple[Answer, ...] = ()


class Index(NamedTuple):
    columns: tuple[str, ...]
    prefix: bytes
    is_unique: bool
    is_ready: bool
    is_built: bool
    """Whether a backfill has ever finished. A rebuild takes no entry away."""


def indexes_in(rows: Rows) -> list[Index]:
    """Return the indexes of the catalog."""
    indexes = []
    for each in json.loads(rows[b"indexes"][0]).values() if b"indexes" in rows else ():
        is_ready = each.get("ready", False)
        is_built = is_ready or each.get("was_ready", False)
        prefix = b"index/" + each["id"].encode()
        indexes.append(Index(tuple(each["field"].split(", ")), prefix, each["unique"], is_ready, is_built))
    return indexes


def check(history: Iterable[Operation], required: Iterable[tuple[str, ...]]) -> dict[str, Verdict]:
    """Return the verdict of each check. `required` has the columns of the indexes that no client drops."""
    required = list(required)
    counts = dict.fromkeys(_NOUNS, 0)
    first_seen: dict[str, dict[str, float]] = {name: {} for name in _NOUNS}

    for audit in (each for each in history if each.kind == "audit" and each.outcome is Outcome.OK):
        for name, finding in _compare(Snapshot(*cast(Snapshot, audit.output)), required):
            counts[name] += 1
            if finding:
                first_seen[name].setdefault(finding, audit.invoked_at)

    return {
        name: verdict_of(
            tuple(f"at {at:.3f} s: {finding}" for finding, at in first_seen[name].items()),
            checked=Checked(counts[name], noun),
        )
        for name, noun in _NOUNS.items()
    }


def _compare(snapshot: Snapshot, required: list[tuple[str, ...]]) -> Iterator[Comparison]:
    rows = dict(snapshot.rows)
    documents = {key[4:]: json.loads(value) for key, (value, _) in rows.items() if key.startswith(b"doc/")}
    indexes = indexes_in(rows)

    for columns in required:
        if not any(index.columns == columns and index.is_built for index in indexes):
            yield COMPLETE, f"the catalog has no finished index of {columns}"

    entries = [(index, *entry) for index in indexes for entry in _entries_of(index, documents)]
    yield from _compare_documents(rows, [entry for entry in entries if entry[0].is_built])
    yield from _compare_entries(rows, {(name, key) for _, name, key in entries})

    for answer in (Answer(*each) for each in snapshot.answers):
        expected = _matches(answer, documents)
        yield QUERIES, "" if answer.keys == expected else f"{answer}, but a scan finds {expected}"


def _compare_documents(rows: Rows, entries: list[tuple[Index, bytes, bytes]]) -> Iterator[Comparison]:
    """Check that each entry which a document needs is stored, for as long as the document is."""
    holders = defaultdict(list)
    for index, name, key in entries:
        if index.is_unique:
            holders[name].append(key)

        holder, expires = rows.get(name, (None, 0))
        if holder != key:
            yield COMPLETE, f"{key!r} lacks its entry {name!r} in the index of {index.columns}"
        elif expires and not 0 < rows[b"doc/" + key][1] <= expires:
            yield COMPLETE, f"the entry {name!r} expires before its document {key!r}"
        else:
            yield COMPLETE, ""

    for name, keys in holders.items():
        yield UNIQUE, f"the documents {keys} have the same value, that of {name!r}" if len(keys) > 1 else ""


def _compare_entries(rows: Rows, needed: set[tuple[bytes, bytes]]) -> Iterator[Comparison]:
    """Check that each entry which never expires has a document that never does, or is listed for its deletion."""
    dropped = tuple(b"index/" + each.encode() for each in json.loads(rows.get(b"dropped", (b"[]", 0))[0]))
    for name, (key, expires) in rows.items():
        if not name.startswith(b"index/") or expires or name.startswith(dropped):
            continue
        if (name, key) not in needed:
            yield NO_ORPHANS, f"no document {key!r} has the values of the entry {name!r}"
        else:
            yield NO_ORPHANS, f"the entry {name!r} outlasts its document {key!r}" if rows[b"doc/" + key][1] else ""


def _entries_of(index: Index, documents: Documents) -> Iterator[tuple[bytes, bytes]]:
    """Yield the name of each entry, and the key of its document."""
    for key, document in documents.items():
        for terms in product(*(_terms_of(document, column) for column in index.columns)):
            directed = map(_directed, terms, index.columns)
            is_shared = index.is_unique and not {_MISSING, _NULL} & set(terms)
            yield index.prefix + b"".join(directed) + (b"" if is_shared else key), key


def _values_of(document: dict[str, Any], column: str) -> list[str | None]:
    value = document[column.removeprefix("-")]
    return list(dict.fromkeys(value)) if isinstance(value, list) else [value]


def _terms_of(document: dict[str, Any], column: str) -> list[bytes]:
    values = _values_of(document, column)
    return [_NULL if value is None else _TEXT + value.encode() + b"\0\0" for value in values] or [_MISSING]


def _directed(term: bytes, column: str) -> bytes:
    return bytes(255 - byte for byte in term) if column.startswith("-") else term


def _matches(query: Answer, documents: Documents) -> tuple[bytes, ...]:
    keys = sorted(key for key, document in documents.items() if query.value in _values_of(document, query.field))
    if query.order_by:  # a stable sort leaves equal values in the order of their keys
        keys.sort(key=lambda key: documents[key][query.order_by.removeprefix("-")], reverse=query.order_by[0] == "-")
    return tuple(keys)
