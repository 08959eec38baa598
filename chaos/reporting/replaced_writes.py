"""Explains a read that returns a value beside a write that has replaced it, perhaps by way of other writes.

The operations are those of `chaos.models.causal_register`.
"""

from collections import deque
from collections.abc import Sequence
from itertools import pairwise

from chaos.history import Operation
from chaos.reporting.examples import Example
from chaos.reporting.formatting import client_of, format_value

_REPLACED = " is present beside its replacement: "
"""The words of `chaos.checkers.siblings`."""


def explain_replaced_write(finding: str, named: Sequence[Operation], history: Sequence[Operation]) -> Example | None:
    """Return the example for a finding about a replaced write; None for other findings."""
    writes = [operation for operation in named if _names_in(operation)]
    if _REPLACED not in finding or len(writes) < 2:
        return None

    by_name = {names[0]: each for each in history if each.key == writes[0].key and (names := _names_in(each))}
    chain = _shortest_chain(_names_in(writes[0])[0], _names_in(writes[-1])[0], by_name)
    if not chain:
        return None

    reads = [operation for operation in named if operation not in writes]
    subject = f"A read by {client_of(reads[0])}" if reads else "The final state"
    values = [format_value(name) for name in chain]
    links = "; ".join(f"the writer of {later} had seen {earlier}" for earlier, later in pairwise(values))
    sentences = [
        f"{subject} has both {values[0]} and {values[-1]} under key {format_value(writes[0].key)}.",
        f"But the second has replaced the first: {links}.",
    ]
    return Example(sentences, blamed=reads, context=[by_name[name] for name in chain])


def _shortest_chain(first: str, last: str, writes: dict[str, Operation]) -> list[str]:
    """Return the names of writes from `first` to `last`, each of which had seen the one before; empty if none do."""
    chains = {last: [last]}
    waiting = deque([last])
    while waiting:
        name = waiting.popleft()
        for seen in _names_in(writes[name]):
            if seen in writes and seen not in chains:
                chains[seen] = [seen, *chains[name]]
                waiting.append(seen)
    return chains.get(first, [])


def _names_in(operation: Operation) -> tuple[str, ...]:
    """Return the name of a write, followed by those that its client had seen. Other operations have none."""
    match operation.kind, operation.input:
        case "write" | "delete", (str(name), tuple(read), str(after), *_):
            return (name, *read, after)
    return ()
