"""Invariant of snapshot reads: what a node returns for a timestamp is correct, and no later write changes it."""

from chaos.simulation.oracle import Oracle, Violation
from kvstore.core.ids import GroupId

AdminResult = tuple[GroupId, bytes, int, tuple[int | bytes, ...] | None]
"""(group, key, timestamp, returned version)."""


class PastWatch:
    """Remembers the results of all snapshot reads."""

    def __init__(self, oracle: Oracle) -> None:
        self._oracle = oracle
        self._reads: list[AdminResult] = []

    def add(self, group: GroupId, key: bytes, as_of: int, version: tuple[int | bytes, ...] | None) -> None:
        """Record and check a result. Raises Violation."""
        self._reads.append((group, key, as_of, version))
        self._check(self._reads[-1])

    def check_all(self) -> None:
        """Check all results again, against everything that was written since. Raises Violation."""
        for read in self._reads:
            self._check(read)

    def _check(self, read: AdminResult) -> None:
        group, key, as_of, version = read
        expected = self._oracle.group(group).read_at(key, as_of)
        if expected != version:
            raise Violation(
                "the past stays", f"group {group}: {key!r} was {version} at {as_of}, the log says {expected}"
            )
