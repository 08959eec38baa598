"""Isolation levels by their definitions: try every order of a few transactions. The naive counterpart of
`chaos.checkers.isolation`."""

from collections.abc import Callable, Hashable, Iterator, Sequence
from itertools import combinations

from chaos.history import Operation, Outcome

State = dict[Hashable, Hashable]
Part = tuple[str, Hashable, Hashable]


def explained(operations: Sequence[Operation], *, snapshots: bool, sessions: bool, real_time: bool) -> bool:
    """Whether some order gives every answer, with any of the transactions of unknown outcome happening or not."""
    certain = [one for one in operations if one.outcome is Outcome.OK]
    unsure = [one for one in operations if one.outcome is Outcome.UNKNOWN]
    for count in range(len(unsure) + 1):
        for happened in combinations(unsure, count):
            chosen = [one for one in operations if one in certain or one in happened]
            if _runs(chosen, _must_precede(chosen, sessions, real_time), snapshots):
                return True
    return False


def _must_precede(operations: Sequence[Operation], sessions: bool, real_time: bool) -> Callable[[int, int], bool]:
    def precedes(one: int, other: int) -> bool:
        before, after = operations[one], operations[other]
        if before.returned_at is None:
            return False
        in_session = sessions and one < other and before.process == after.process
        return in_session or (real_time and before.returned_at < after.invoked_at)

    return precedes


def _runs(operations: Sequence[Operation], precedes: Callable[[int, int], bool], snapshots: bool) -> bool:
    """Depth first over begins and commits; without snapshots a transaction begins and commits at once."""
    everyone = range(len(operations))

    def go_on(state: State, begun: dict[int, State], committed: frozenset[int]) -> bool:
        if len(committed) == len(operations):
            return True
        for one in everyone:
            if one in committed:
                continue
            if one in begun:
                if not any(state.get(key) != begun[one].get(key) for key in _written(operations[one])):
                    rest = {other: seen for other, seen in begun.items() if other != one}
                    if go_on(_applied(state, operations[one]), rest, committed | {one}):
                        return True
            elif not any(precedes(other, one) for other in everyone if other not in committed and other != one):
                if not _fits(state, operations[one]):
                    continue
                if snapshots and go_on(state, begun | {one: state}, committed):
                    return True
                if not snapshots and go_on(_applied(state, operations[one]), begun, committed | {one}):
                    return True
        return False

    return go_on({}, {}, frozenset())


def _parts(operation: Operation) -> tuple[Part, ...]:
    return operation.input if operation.output is None else operation.output  # type: ignore[return-value]


def _written(operation: Operation) -> Iterator[Hashable]:
    return (key for kind, key, _ in _parts(operation) if kind != "r")


def _applied(state: State, operation: Operation) -> State:
    after = dict(state)
    for kind, key, value in _parts(operation):
        if kind == "append":
            after[key] = (*(after.get(key) or ()), value)  # type: ignore[misc]
        elif kind == "w":
            after[key] = value
    return after


def _fits(state: State, operation: Operation) -> bool:
    """Whether every read of a transaction that starts here sees what it said."""
    if operation.outcome is not Outcome.OK:
        return True
    own = dict(state)
    for kind, key, value in _parts(operation):
        if kind == "r" and (own.get(key) or None) != (value or None):
            return False
        if kind == "append":
            own[key] = (*(own.get(key) or ()), value)  # type: ignore[misc]
        elif kind == "w":
            own[key] = value
    return True
