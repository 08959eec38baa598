"""Counters and sets of a leaderless keyspace: the meaning of the operations in a history.

    count           input (amount, quorum, sloppy): an add to a counter, never tried again when a try may have happened
    include         input (element, quorum, sloppy), output whether it was tried again; every element has one include.
                    Where a value is written as a whole, a fourth: the elements that its client had seen and wrote again
    exclude         input (elements, quorum, sloppy): removes elements that its client had read
    take            input as of exclude: deletes a list with the context of the read that has returned these elements
    read            input quorum, output the sum, or the elements in order

A counter is the sum of all acknowledged adds and of some of those without a response. An element is in a set if it was
included and no client that had seen it excluded it. An include that was tried again may have two dots, of which the
excluding client may have seen only one: such an element may reappear, which is excused and counted.
"""

from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field

from chaos.checkers.excuses import Excused
from chaos.history import Operation, Outcome

Value = int | tuple[str, ...]


@dataclass(slots=True)
class KeyHistory:
    """All operations of one key, except those that certainly never happened."""

    key: Hashable
    counts: list[Operation] = field(default_factory=list)
    includes: dict[str, Operation] = field(default_factory=dict)
    excludes: dict[str, list[Operation]] = field(default_factory=dict)
    """By element."""
    carries: dict[str, list[Operation]] = field(default_factory=dict)
    """By element: the includes whose clients had seen it, and which wrote it again as part of a new value."""
    reads: list[Operation] = field(default_factory=list)
    excused: set[Excused] = field(default_factory=set)
    """What the checks of this key have excused so far."""

    def carriers(self, include: Operation) -> list[Operation]:
        """Return the includes that replaced the value written by this one, and wrote its element again."""
        return self.carries.get(include.input[0], []) if isinstance(include.input, tuple) else []

    def add(self, operation: Operation) -> None:
        """Add an operation. Raises ValueError for operations of another workload."""
        match operation.kind, operation.input:
            case "read", _:
                if operation.outcome is Outcome.OK:
                    self.reads.append(operation)
            case "count", _:
                self.counts.append(operation)
            case "include", (str(element), *_):
                if element in self.includes:
                    raise ValueError(f"{element} is included twice")
                self.includes[element] = operation
                for carried in carried_by(operation):
                    self.carries.setdefault(carried, []).append(operation)
            case "exclude" | "take", (tuple(elements), *_):
                for element in elements:
                    self.excludes.setdefault(element, []).append(operation)
            case _:
                raise ValueError(f"not an operation on a counter or set: {operation}")


def carried_by(include: Operation) -> tuple[str, ...]:
    """Return the elements that its client had seen, and wrote again together with the new one."""
    match include.input:
        case (_, _, _, tuple(elements)):
            return elements
    return ()


def key_histories(operations: Iterable[Operation]) -> list[KeyHistory]:
    """Return the history of each key, in order of first use."""
    found: dict[Hashable, KeyHistory] = {}
    for operation in operations:
        if operation.outcome is not Outcome.FAILED:
            found.setdefault(operation.key, KeyHistory(operation.key)).add(operation)
    return list(found.values())
