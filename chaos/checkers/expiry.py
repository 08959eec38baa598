"""Checks the final values of keys that clients have written, renewed and deleted (`chaos/workloads/expiry.py`).

Each write has a number that is unique for its key, and a final read returns the numbers that are left. The input of
each operation is an `Effect`. The output of a write says whether a retry may have executed it twice, and that of
`expire` whether it has found the key. The checks hold for any quorums, because each removal names what it has seen.
"""

from collections.abc import Iterator, Sequence
from math import inf
from typing import Final, NamedTuple, cast

from chaos.checkers.excuses import Excused, returned_write
from chaos.checkers.verdict import Checked, Verdict, verdict_of
from chaos.history import Operation, Outcome

LONG_TTL_S: Final = 86_400.0
"""A time to live that outlasts every run."""


class Effect(NamedTuple):
    """What an operation is meant to do."""

    adds: int | None = None
    removes: tuple[int, ...] = ()
    ttl_s: float = LONG_TTL_S


class _Key(NamedTuple):
    """The operations of a key that may have happened, and the writes that one final read has found."""

    operations: list[tuple[Operation, Effect]]
    left: tuple[int, ...]


def _keys_in(history: Sequence[Operation]) -> Iterator[_Key]:
    operations: dict[object, list[tuple[Operation, Effect]]] = {}
    for each in history:
        if each.kind in ("add", "put", "delete", "expire") and each.outcome is not Outcome.FAILED:
            operations.setdefault(each.key, []).append((each, Effect(*cast(Effect, each.input))))

    reads = (each for each in history if each.kind == "read" and each.is_final and each.outcome is Outcome.OK)
    for key, left in dict.fromkeys((each.key, each.output) for each in reads):
        yield _Key(operations.get(key, []), cast(tuple[int, ...], left))


def check_nothing_lost(history: Sequence[Operation], clock_error_s: float) -> Verdict:
    """Check that each acknowledged write is left, unless a removal has seen it or an expiry came after it."""
    findings = []
    count = 0
    for key in _keys_in(history):
        removed = {number for _, effect in key.operations for number in effect.removes}
        for write, effect in key.operations:
            if effect.adds is None or effect.adds in removed or write.outcome is not Outcome.OK:
                continue
            if not _may_expire(write, effect, key, clock_error_s):
                count += 1
                findings += [f"{write} is lost: the key has {key.left}"] * (effect.adds not in key.left)
    return verdict_of(tuple(findings), lost_writes=len(findings), checked=Checked(count, "write"))


def _may_expire(write: Operation, effect: Effect, key: _Key, clock_error_s: float) -> bool:
    if write.kind == "put":
        # Only the sole write of a key is certainly the value that a renewal has found.
        is_alone = all(each is write or each.kind == "expire" for each, _ in key.operations)
        is_renewed = any(each.kind == "expire" and each.output for each, _ in key.operations)
        return effect.ttl_s < LONG_TTL_S and not (is_alone and is_renewed)

    # An expiry that had passed before the update began must not end it.
    ends = ((each.returned_at or inf) + other.ttl_s for each, other in key.operations if other.ttl_s < LONG_TTL_S)
    return any(end + clock_error_s >= write.invoked_at for end in ends)


def check_nothing_returns(history: Sequence[Operation]) -> Verdict:
    """Check that no write is left which an acknowledged removal has seen, and that no write is left twice."""
    findings = []
    excused: list[Excused] = []
    count = 0
    for key in _keys_in(history):
        writes = {effect.adds: each for each, effect in key.operations}
        acknowledged = [(each, effect) for each, effect in key.operations if each.outcome is Outcome.OK]
        removals = {number: each for each, effect in acknowledged for number in effect.removes}
        count += len(removals)

        for number in sorted(set(key.left)):
            write = writes.get(number)
            if write is None:
                findings.append(f"no client has written {number} of {key.left}, after {key.operations[:1]}")
            elif key.left.count(number) > 1:
                findings.append(f"{write} is its own sibling")
            elif number in removals and (write.output or write.known_outcome is not Outcome.OK):
                excused.append(returned_write(write))
            elif number in removals:
                findings.append(f"{write} has returned after {removals[number]}")
    return verdict_of(tuple(findings), excused, checked=Checked(count, "removed write"))
