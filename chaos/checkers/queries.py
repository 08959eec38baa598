"""Queries of documents without a leader agree with the scans around them.

Such a keyspace has no snapshots, and its entries are not stored. So an audit scans, queries, and scans again, and only
the documents that are the same in both scans must be in the results. It shares no code with the layer.

    audit   output an Audit
"""

import json
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple, cast

from chaos.checkers.verdict import Checked, Verdict, verdict_of
from chaos.history import Operation, Outcome

MATCHING: Final = "queries return only documents that match"
COMPLETE: Final = "queries find what scans find, in order"


class Result(NamedTuple):
    """A query, and the key and the JSON of each document that it has returned."""

    field: str
    value: str
    descending: str
    """The field of the order. Empty: the order of the keys."""
    documents: tuple[tuple[bytes, bytes], ...]


class Audit(NamedTuple):
    steady: tuple[tuple[bytes, tuple[bytes, ...]], ...]
    """The siblings of each document that cannot have changed during the queries."""
    results: tuple[Result, ...]


def check(history: Iterable[Operation]) -> dict[str, Verdict]:
    """Return the verdict of each check."""
    findings: dict[str, list[str]] = {MATCHING: [], COMPLETE: []}
    counts = dict.fromkeys(findings, 0)

    for operation in (each for each in history if each.kind == "audit" and each.outcome is Outcome.OK):
        for name, finding in _compare(Audit(*cast(Audit, operation.output))):
            counts[name] += 1
            if finding:
                findings[name].append(f"at {operation.invoked_at:.3f} s: {finding}")
    return {name: verdict_of(tuple(findings[name]), checked=Checked(counts[name], "result")) for name in findings}


def _compare(audit: Audit) -> Iterator[tuple[str, str]]:
    """Yield the name of a check and its finding, which is empty if it holds."""
    steady = dict(audit.steady)
    for result in (Result(*each) for each in audit.results):
        query = f"{result.field}={result.value}"
        wrong = [key for key, data in result.documents if not _matches(result, json.loads(data))]
        yield MATCHING, f"{query} has returned {wrong}" if wrong else ""

        if steady:
            found = [key for key, _ in result.documents if key in steady]
            expected = _expected(result, steady)
            yield COMPLETE, f"{query} has returned {found}, and scans show {expected}" if found != expected else ""


def _matches(result: Result, document: dict[str, Any]) -> bool:
    value = document[result.field]
    return result.value in (value if isinstance(value, list) else [value])


def _expected(result: Result, steady: dict[bytes, tuple[bytes, ...]]) -> list[bytes]:
    """A document has the place of the first of its siblings that match."""
    places = {}
    for key, siblings in steady.items():
        if matching := [each for each in map(json.loads, siblings) if _matches(result, each)]:
            places[key] = max(each.get(result.descending, "") for each in matching)
    return sorted(sorted(places), key=places.__getitem__, reverse=True)  # it leaves equal values in the order of keys
