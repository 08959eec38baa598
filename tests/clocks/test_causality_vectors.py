"""The test vectors of another implementation of dotted version vector sets, transcribed from its tests.

A clock there is [[id, counter, [values, newest first]] …] and values without a dot, which a client has not written yet.
Here only clients have values without a dot, so they are kept beside the versions.
"""

import json
from typing import Any, NamedTuple

import pytest

from kvstore.clocks.causality import EMPTY_VERSIONS, Sibling, Versions, after_write, descends, merged, newest_only
from tests.support.outside_data.cases import transcribed_cases, transcription

CASES = [pytest.param(case, id=case["id"]) for case in transcription("causality/dvvset_vectors.json")]
CHECKS = {"join", "clock", "less", "equal_history", "sync_commutes", "size", "ids", "values_sorted"}
CHECKS |= {"last_max", "lww_max", "reconcile"}


class Clock(NamedTuple):
    """Versions whose values are JSON, and the values that a client has not written yet."""

    versions: Versions
    new: list[Any]

    @property
    def values(self) -> list[Any]:
        return [json.loads(value) for value in self.versions.values] + self.new

    def as_vector(self) -> list[Any]:
        """In the form of the vectors."""
        entries = []
        for node, counter in sorted(self.versions.context.items()):
            mine = [each for each in reversed(self.versions.siblings) if each.actor == node]
            entries.append([chr(node), counter, [json.loads(each.value or b"") for each in mine]])
        return [entries, self.new]


def sibling(node: str, counter: int, value: Any) -> Sibling:
    timestamp = value if isinstance(value, int) else 0
    return Sibling(ord(node), counter, timestamp, json.dumps(value).encode())


def literal(clock: list[Any]) -> Clock:
    entries, new = clock
    siblings = [
        sibling(node, counter - age, value) for node, counter, values in entries for age, value in enumerate(values)
    ]
    context = {ord(node): counter for node, counter, _ in entries}
    return Clock(Versions(context, tuple(sorted(siblings, key=lambda each: each.dot))), new)


def played(case: dict[str, Any]) -> dict[str, Clock]:
    clocks: dict[str, Clock] = {}
    for step in case["steps"]:
        match step["op"]:
            case "new":
                read = clocks[step["context_of"]].versions if step["context_of"] else EMPTY_VERSIONS
                made = Clock(Versions(read.context), step["values"])
            case "update":
                made = updated(clocks[step["client"]], clocks[step["server"]] if step["server"] else None, step["node"])
            case "literal":
                made = literal(step["clock"])
            case "sync":
                one, other = (clocks[name] for name in step["of"])
                made = Clock(merged(one.versions, other.versions), [])
            case other_op:
                raise AssertionError(f"no such step: {other_op}")
        clocks[step["var"]] = made
    return clocks


def updated(client: Clock, server: Clock | None, node: str) -> Clock:
    """The client's value is written on that node."""
    known, context = server.versions if server is not None else EMPTY_VERSIONS, client.versions.context
    counter = max(known.context.get(ord(node), 0), context.get(ord(node), 0)) + 1
    (value,) = client.new
    return Clock(after_write(known, sibling(node, counter, value), context), [])


def resolved(clock: Clock, value: Any) -> Clock:
    """A client read everything and writes one value in its place."""
    context = clock.versions.context
    return Clock(after_write(clock.versions, sibling("~", 1, value), context), [])


def holds(check: str, expected: dict[str, Any], clocks: dict[str, Clock]) -> bool:
    named, wanted = expected[check], expected.get("is")
    if check == "sync_commutes":
        one, other = (clocks[name].versions for name in named)
        return merged(one, other) == merged(other, one)
    if check in ("less", "equal_history"):
        one, other = (clocks[name].versions.context for name in named)
        before, after = descends(other, one), descends(one, other)
        return wanted is ((before and after) if check == "equal_history" else (before and not after))
    if check == "reconcile":
        clock = clocks[expected["of"]]
        return resolved(clock, {"sum": sum, "min": min}[named](clock.values)).values == wanted[1]
    clock = clocks[named]
    context = clock.versions.context
    match check:
        case "join":
            return [[chr(node), counter] for node, counter in sorted(context.items())] == wanted
        case "clock":
            return clock.as_vector() == wanted
        case "size":
            return len(clock.values) == wanted
        case "ids":
            return [chr(node) for node in sorted(context)] == wanted
        case "values_sorted":
            return sorted(clock.values) == wanted
        case "last_max":
            return bool(max(clock.values) == wanted)
    # Values in a client's hands take no part in the server's choice; where one would, it is the smaller one.
    assert check == "lww_max" and not any(new > max(clock.values) for new in clock.new)
    return Clock(newest_only(clock.versions), []).as_vector() == wanted


@pytest.mark.parametrize("case", transcribed_cases(CASES, 21))
def test_a_vector(case: dict[str, Any]) -> None:
    clocks = played(case)
    for expected in case["expect"]:
        check = next(iter(expected))
        assert check in CHECKS
        assert holds(check, expected, clocks), f"{expected} of {clocks}"
