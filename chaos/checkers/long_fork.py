"""Long forks: two readers see two writes in opposite orders. Snapshot isolation forbids them.

Every key is written once, and transactions read groups of keys. Of two reads of the same group, one must show every
write that the other shows.
"""

from collections.abc import Hashable, Iterable
from itertools import pairwise

from chaos.checkers.isolation.transactions import READ, WRITE, parts_of
from chaos.checkers.verdict import Checked, Verdict, verdict_of
from chaos.history import Operation, Outcome

_Keys = frozenset[Hashable]


def check(operations: Iterable[Operation]) -> Verdict:
    """Check transactions that read several keys, and others that write one. Raise ValueError for other operations."""
    groups: dict[_Keys, list[tuple[_Keys, Operation]]] = {}
    for operation in operations:
        parts = parts_of(operation, WRITE)
        if operation.outcome is Outcome.OK and all(kind == READ for kind, _, _ in parts):
            seen = frozenset(key for _, key, value in parts if value is not None)
            groups.setdefault(frozenset(key for _, key, _ in parts), []).append((seen, operation))
    findings: list[str] = []
    for reads in groups.values():
        reads.sort(key=lambda read: len(read[0]))
        # In this order each must contain the one before: if all neighbours agree, all do.
        for (less, first_read), (more, other) in pairwise(reads):
            if not less <= more:
                first = next(iter(less - more))
                second = next(iter(more - less))
                findings.append(f"{first!r} came before {second!r} for {first_read}, after it for {other}")
    compared = sum(len(reads) for reads in groups.values() if len(reads) > 1)
    return verdict_of(tuple(findings), checked=Checked(compared, "read"))
