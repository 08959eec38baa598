"""Versions of keys, and what is known of their order, in one form for lists and registers.

A chain is a sequence of versions that certainly followed each other directly. A key has one or more chains. The first
begins with the key's initial state and comes before all others. The order of the others may be unknown.
"""

from collections.abc import Hashable
from dataclasses import dataclass, field

from chaos.checkers.isolation.transactions import READ, Part

UNKNOWN_WRITER = -1  # the writer of the initial state, and of values that were read but whose write is not known


@dataclass(slots=True, eq=False)
class KeyVersion:
    """The value that a transaction left in a key, and the other transactions that read exactly this version."""

    value: Hashable
    writer: int
    readers: list[int] = field(default_factory=list)


@dataclass(slots=True, eq=False)
class Chain:
    """Consecutive versions of a key. Only the first may be without a writer. `after`: chains that certainly came
    before.
    """

    key: Hashable
    versions: list[KeyVersion]
    predecessors: set["Chain"] = field(default_factory=set)

    @property
    def first_writer(self) -> int:
        """The first transaction that wrote a version of the chain; UNKNOWN_WRITER if none did."""
        first = self.versions[0].writer
        return self.versions[1].writer if first == UNKNOWN_WRITER and len(self.versions) > 1 else first

    @property
    def last_version(self) -> KeyVersion:
        """The last version of the chain."""
        return self.versions[-1]


@dataclass(frozen=True, slots=True)
class Anomaly:
    """A violation: its name in the literature, and what happened, line by line."""

    name: str
    description: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.name}: {self.description[0]}"


@dataclass(slots=True)
class Observations:
    """Results of the reads alone: the chains of every key, and the anomalies that do not depend on the order."""

    chains: dict[Hashable, list[Chain]] = field(default_factory=dict)
    anomalies: list[Anomaly] = field(default_factory=list)
    reasons_unknown: list[str] = field(default_factory=list)  # why a valid verdict cannot be given


def last_writes(parts: tuple[Part, ...]) -> dict[Hashable, Hashable]:
    """Return the last value that a transaction wrote to each key."""
    return {key: value for kind, key, value in parts if kind != READ}
