"""Versions of registers, inferred from reads. Every write of a key must have a unique value.

The value of a read identifies its writer. A transaction that read one value and wrote another replaced the first by the
second directly, if the level forbids lost updates (snapshot isolation and above). Below that no order is inferred.
"""

from collections import deque
from collections.abc import Hashable, Iterator, Mapping
from dataclasses import dataclass, field

from chaos.checkers.isolation.transactions import READ, Part, Records
from chaos.checkers.isolation.versions import UNKNOWN_WRITER, Anomaly, Chain, KeyVersion, Observations, last_writes
from chaos.history import Operation

_Slot = tuple[Hashable, Hashable]  # a key and a value


@dataclass(slots=True)
class _Registers:
    """All versions by key and value, and which replaced which."""

    records: Records
    complete: bool
    found: Observations = field(default_factory=Observations)
    versions: dict[Hashable, dict[Hashable, KeyVersion]] = field(default_factory=dict)
    # overwritten in the same transaction: no other one may read it
    intermediate: dict[_Slot, int] = field(default_factory=dict)
    ambiguous: set[_Slot] = field(default_factory=set)  # written more than once
    aborted: dict[_Slot, Operation] = field(default_factory=dict)
    replaced_by: dict[_Slot, list[Hashable]] = field(default_factory=dict)  # by transactions that had read it


def observe(records: Records, *, updates_kept: bool, complete: bool) -> Observations:
    """Return the versions of every register.

    updates_kept: the level forbids lost updates. complete: all writes are in the history, so that a value without a
    writer is an anomaly; otherwise its writer was not recorded.
    """
    registers = _Registers(records, complete)
    for operation, parts in records.aborted:
        registers.aborted.update({(key, value): operation for kind, key, value in parts if kind != READ})
    for number, parts in enumerate(records.parts):
        _collect_writes(registers, number, parts)
    for number, parts in enumerate(records.parts):
        _collect_reads(registers, number, parts)
    for key, versions in registers.versions.items():
        registers.found.chains[key] = _chains(key, versions, registers.replaced_by if updates_kept else {})
    return registers.found


def _collect_writes(registers: _Registers, number: int, parts: tuple[Part, ...]) -> None:
    final = last_writes(parts)
    for kind, key, value in parts:
        if kind == READ:
            continue
        versions = registers.versions.setdefault(key, {None: KeyVersion(None, UNKNOWN_WRITER)})
        if value in versions or (key, value) in registers.intermediate:
            registers.ambiguous.add((key, value))
            registers.found.reasons_unknown.append(
                f"{key!r} became {value!r} more than once: the writer of a value read is ambiguous"
            )
        elif final[key] == value:
            versions[value] = KeyVersion(value, number)
        else:
            registers.intermediate[key, value] = number


def _collect_reads(registers: _Registers, number: int, parts: tuple[Part, ...]) -> None:
    """Compare each read with the earlier parts of its transaction, or else with the writes of others."""
    current: dict[Hashable, Hashable] = {}
    outside: list[_Slot] = []  # the reads of keys that the transaction had not used before
    for kind, key, value in parts:
        if kind == READ and key not in current:
            if (key, value) not in registers.ambiguous:
                outside.append((key, value))
        elif kind == READ and current[key] != value:
            text = f"{key!r} was {current[key]!r}, then {value!r}, in {registers.records.describe(number)}"
            registers.found.anomalies.append(Anomaly("internal", (text,)))
        current[key] = value

    final = last_writes(parts) if outside else {}
    for key, value in outside:
        registers.found.anomalies += _anomalies(registers, number, key, value)

        versions = registers.versions.setdefault(key, {None: KeyVersion(None, UNKNOWN_WRITER)})
        version = versions.get(value)
        if version is None:
            version = versions[value] = KeyVersion(value, UNKNOWN_WRITER)
        if version.writer == number:
            continue  # it cannot have come before itself
        version.readers.append(number)

        # If the transaction also wrote the key, its last write has replaced the version that it read.
        left = versions.get(final[key]) if key in final else None
        if left is not None and left.writer == number:
            registers.replaced_by.setdefault((key, value), []).append(final[key])


def _anomalies(registers: _Registers, number: int, key: Hashable, value: Hashable) -> Iterator[Anomaly]:
    """Yield the anomalies of a value that another transaction wrote, whatever the order of transactions."""
    version = registers.versions.get(key, {}).get(value)
    writer = registers.intermediate.get((key, value), UNKNOWN_WRITER if version is None else version.writer)
    reader = registers.records.describe(number)
    if writer == number:
        yield Anomaly("future-read", (f"{key!r} was {value!r} before the transaction wrote it: {reader}",))
    elif (key, value) in registers.intermediate:
        text = f"{key!r} was {value!r}, which its writer replaced in the same transaction"
        yield Anomaly("G1b", (text, f"read by    {reader}", f"written by {registers.records.describe(writer)}"))
    elif writer == UNKNOWN_WRITER and (key, value) in registers.aborted:
        text = f"{key!r} was {value!r}, which was never committed"
        yield Anomaly("G1a", (text, f"read by    {reader}", f"written by {registers.aborted[key, value]}"))
    elif writer == UNKNOWN_WRITER and value is not None and registers.complete:
        yield Anomaly("phantom-value", (f"{key!r} was {value!r}, which was never written: {reader}",))


def _chains(
    key: Hashable, versions: dict[Hashable, KeyVersion], replaced_by: Mapping[_Slot, list[Hashable]]
) -> list[Chain]:
    """Join versions that certainly followed each other.

    Of several that replaced the same version, all but one are lost updates: each begins a chain of its own after it.
    """
    followers = {value for start in versions for value in replaced_by.get((key, start), ())}
    chains: list[Chain] = []
    done: set[Hashable] = set()

    # The initial state first, then versions without a known predecessor, and finally those that form a cycle.
    starts: deque[tuple[Hashable, Chain | None]] = deque([(None, None)])
    starts.extend((value, None) for value in versions if value not in followers)
    starts.extend((value, None) for value in followers)

    while starts:
        value, before = starts.popleft()
        if value in done:
            continue
        chain = Chain(key, [], {chains[0]} if chains else set())
        if before is not None:
            chain.predecessors.add(before)
        chains.append(chain)

        following: list[Hashable] = [value]
        while following:
            done.add(following[0])
            chain.versions.append(versions[following[0]])
            following = [later for later in replaced_by.get((key, following[0]), ()) if later not in done]
            starts.extendleft((lost, chain) for lost in following[1:])
    return chains
