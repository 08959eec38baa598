"""The keys whose rows a replica cannot read. `QuorumReads.repair_rows` fetches their records from the others."""

from collections.abc import Callable, Iterable
from typing import Final

from kvstore.core.errors import Corruption
from kvstore.replication.leaderless.configuration import Configuration

_REQUESTS_PER_TICK: Final = 100


class RowRepair:
    """The damaged rows of one replica."""

    def __init__(self) -> None:
        self._keys: set[bytes] = set()
        """Rows that are not repaired yet."""
        self.due: list[bytes] = []
        """Those among them to be requested at the end of this step."""
        self._ever_damaged: set[bytes] = set()
        """All rows that were damaged since the start, including repaired ones."""
        self.found = 0
        """Number of damaged rows since the start."""

    def __bool__(self) -> bool:
        return bool(self._keys)

    def add(self, key: bytes) -> bool:
        """Record a damaged row. Return False if it is recorded already."""
        if key in self._keys:
            return False
        self._keys.add(key)
        self._ever_damaged.add(key)
        self.due.append(key)
        self.found += 1
        return True

    def has_damaged(self, keys: Iterable[bytes]) -> bool:
        """Return whether the row of one of these keys is damaged."""
        return not self._keys.isdisjoint(keys)

    def is_lost(self, configuration: Configuration, key: bytes) -> bool:
        """Return whether the row is damaged, and there is no other replica to repair it from."""
        return key in self._keys and len(configuration.nodes) == 1

    def check_not_lost(self, configuration: Configuration, keys: Iterable[bytes]) -> None:
        """Raise Corruption if one of these keys is lost."""
        for key in keys:
            if self.is_lost(configuration, key):
                raise Corruption.of_lost_key(key)

    def was_damaged(self, key: bytes) -> bool:
        """Return whether the row was damaged at any time since the start."""
        return key in self._ever_damaged

    def on_repaired(self, key: bytes) -> bool:
        """Record that the row is repaired. Return False if it was not damaged."""
        if key not in self._keys:
            return False
        self._keys.discard(key)
        return True

    def tick(self, is_repairing: Callable[[bytes], bool]) -> None:
        """Request the rows again for which no request is in progress."""
        self.due = [key for key in sorted(self._keys) if not is_repairing(key)][:_REQUESTS_PER_TICK]
