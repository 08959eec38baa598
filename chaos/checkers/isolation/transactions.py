"""Recorded operations as transactions.

The input and output of an operation of kind txn are lists of parts: ``("r", key, value)``, ``("w", key, value)`` or
``("append", key, element)``; long names and EDN keywords are accepted, too. The value of a read is its result: None is
the initial state of a register, None or an empty list that of a list.

Failed transactions did not happen: their writes must not be read. A transaction of unknown outcome happened if another
one read a write of it. Then all its writes count, at any time after its invocation, while the results of its own reads
are unknown. If no write of it was read, it is left out: this can neither make a valid history invalid nor an invalid
one valid.
"""

from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass, field

from chaos.history import Operation, Outcome

READ = "r"
WRITE = "w"
APPEND = "append"
_NAMES = {
    name: kind
    for kind, names in {READ: ("r", "read"), WRITE: ("w", "write"), APPEND: ("append",)}.items()
    for plain in names
    for name in (plain, f":{plain}")
}

Part = tuple[str, Hashable, Hashable]


@dataclass(slots=True)
class Records:
    """The transactions that happened, numbered from 0, and those that did not."""

    operations: list[Operation] = field(default_factory=list)
    parts: list[tuple[Part, ...]] = field(default_factory=list)
    aborted: list[tuple[Operation, tuple[Part, ...]]] = field(default_factory=list)

    def __len__(self) -> int:
        return len(self.operations)

    def describe(self, number: int) -> str:
        """Describe a transaction in one line."""
        operation = self.operations[number]
        returned = "…" if operation.returned_at is None else operation.returned_at
        parts = ", ".join(f"{kind} {key!r} {value!r}" for kind, key, value in self.parts[number])
        return f"[{operation.invoked_at}, {returned}] process {operation.process}: {parts}"


def parts_of(operation: Operation, writing: str) -> tuple[Part, ...]:
    """Return the reads and writes of a transaction in order. Raise ValueError for parts other than reads and
    `writing`.
    """
    value = operation.output if operation.outcome is Outcome.OK and operation.output is not None else operation.input
    if operation.kind != "txn" or not isinstance(value, tuple):
        raise ValueError(f"a transaction is an operation of kind txn with a list of parts: {operation}")
    parts = []
    for part in value:
        match part:
            case (str(name), key, argument) if _NAMES.get(name) in (READ, writing):
                parts.append((_NAMES[name], key, argument))
            case _:
                raise ValueError(f"not a part (r or {writing}, key, value), {part!r}: {operation}")
    return tuple(parts)


def to_records(operations: Iterable[Operation], writing: str) -> Records:
    """Separate the transactions that happened from the others; `writing` is WRITE or APPEND. Raise ValueError for an
    operation that is not a transaction.
    """
    known = [(operation, parts_of(operation, writing)) for operation in operations]
    unsure = any(operation.outcome is Outcome.UNKNOWN for operation, _ in known)
    seen = _values_read(known, writing == APPEND) if unsure else set()
    records = Records()
    for operation, parts in known:
        if operation.outcome is Outcome.FAILED:
            records.aborted.append((operation, parts))
            continue
        if operation.outcome is Outcome.UNKNOWN:
            parts = tuple(part for part in parts if part[0] != READ)
            if not any((key, value) in seen for _, key, value in parts):
                continue
        records.operations.append(operation)
        records.parts.append(parts)
    return records


def _values_read(known: Sequence[tuple[Operation, tuple[Part, ...]]], in_lists: bool) -> set[tuple[Hashable, Hashable]]:
    """Return every value or element that a read returned. Only the longest list of each key is examined."""
    seen: set[tuple[Hashable, Hashable]] = set()
    longest: dict[Hashable, list[tuple[Hashable, ...]]] = {}
    for operation, parts in known:
        if operation.outcome is not Outcome.OK:
            continue
        for kind, key, value in parts:
            if kind != READ:
                continue
            if not in_lists or not isinstance(value, tuple):
                seen.add((key, value))
                continue
            lists = longest.setdefault(key, [()])
            if value[: len(lists[0])] == lists[0]:
                lists[0] = value
            elif lists[0][: len(value)] != value:
                lists.append(value)  # a contradicting order; its elements were read all the same
    for key, lists in longest.items():
        seen.update((key, element) for elements in lists for element in elements)
    return seen
