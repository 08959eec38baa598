"""Checks transactional causal consistency, for the transactions of one hash tag.

A transaction is a `read`, and perhaps a `write` of some of the keys that it has read. Its number is the value.

    read    input (number, session or None)      output ((key, (numbers of its siblings)) ...)
    write   input (number, keys put, keys deleted)

The *past* of a transaction is the writers of what it has read, the earlier transactions of its session, and their
pasts. That of a final read also has all acknowledged writes. A read must return exactly the newest writes in its past.
A delete leaves no value, so any delete that was sent in time explains the absence of the writes in its own past.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from chaos.history import Operation, Outcome


class _Write(NamedTuple):
    number: int
    operation: Operation
    is_delete: bool


def causal_anomalies(history: Sequence[Operation]) -> Iterator[str]:
    """Describe the reads that are not the newest writes of their past."""
    writes = [each for each in history if each.kind == "write" and each.outcome is not Outcome.FAILED]
    written = {_number(each) for each in writes if each.outcome is Outcome.OK}
    acknowledged = {_number(each) for each in writes if each.known_outcome is Outcome.OK}
    by_key = _writes_by_key(writes)
    pasts: dict[int, int] = {}  # sets of transactions, with a bit for each
    sessions: dict[str, int] = {}
    for read in sorted(_reads(history), key=lambda each: each.returned_at or 0):
        number, session = _fields(read.input)
        found = dict(_fields(read.output))
        past = sessions.get(session, 0)
        for writer in set().union(*found.values(), written if read.is_final else ()):
            past |= pasts.get(writer, 0) | 1 << writer
        for key, values in found.items():
            sent = [each for each in by_key[key] if each.operation.invoked_at < (read.returned_at or 0)]
            for problem in _problems(values, past, sent, pasts):
                yield f"{_name(read)} read key {key!r} {problem}"
        pasts[number] = past
        if session is not None:
            sessions[session] = past | (number in acknowledged) << number


def _problems(values: Sequence[int], past: int, writes: list[_Write], pasts: dict[int, int]) -> Iterator[str]:
    replaced = 0
    deleted = 0
    for write in writes:
        if past >> write.number & 1:
            replaced |= pasts[write.number]
        if write.is_delete:
            deleted |= pasts[write.number]
    puts = [each.number for each in writes if not each.is_delete]
    for value in values:
        if value not in puts:
            yield f"with a value of T{value}, which had not committed one"
        elif replaced >> value & 1:
            yield f"with the value of T{value}, which a transaction in its past had replaced"
    expected = past & ~replaced & ~deleted
    for number in puts:
        if expected >> number & 1 and number not in values:
            yield f"without the value of T{number}, which is in its past"


def lost_updates(history: Sequence[Operation]) -> Iterator[str]:
    """Describe the transactions that one leader committed although each had read a value that the other replaced."""
    found = {_number(each): dict(_fields(each.output)) for each in _reads(history)}
    writes = [each for each in history if each.kind == "write" and each.known_outcome is Outcome.OK]
    replacers: dict[tuple[str, str, int], _Write] = {}
    for key, own in _writes_by_key(writes).items():
        for write in own:
            node = dict(_fields(write.operation.receipt))["node"]
            for value in found[write.number][key]:
                first = replacers.setdefault((node, key, value), write)
                if first is not write:
                    both = f"{_name(first.operation)} and {_name(write.operation)}"
                    yield f"{both} both replaced the value of T{value} in key {key!r} at {node}"


def _writes_by_key(writes: Sequence[Operation]) -> dict[str, list[_Write]]:
    by_key = defaultdict(list)
    for write in writes:
        number, puts, deletes = _fields(write.input)
        for key in (*puts, *deletes):
            by_key[key].append(_Write(number, write, key in deletes))
    return by_key


def _reads(history: Sequence[Operation]) -> list[Operation]:
    return [each for each in history if each.kind == "read" and each.outcome is Outcome.OK]


def _fields(recorded: object) -> tuple[Any, ...]:
    assert isinstance(recorded, tuple), "the workload records tuples"
    return recorded


def _number(operation: Operation) -> int:
    return int(_fields(operation.input)[0])


def _name(operation: Operation) -> str:
    return f"T{_number(operation)} ({operation.process} at {operation.invoked_at:.3f} s)"
