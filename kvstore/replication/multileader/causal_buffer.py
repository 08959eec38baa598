"""Change sets of other leaders that wait: for change sets that they depend on, or for the next fsync of a busy leader.

A change set has the writes `first` to `last` of one actor, its `origin` (`change_sets.py`).
"""

from typing import Final

from kvstore.clocks.causality import Context
from kvstore.replication.multileader.change_sets import ChangeSet, is_ready

BYTES_PER_STEP: Final = 64 << 10
"""Change sets applied in one step. Under overload or after a state transfer megabytes may wait, which take seconds."""

_Arrived = tuple[ChangeSet, bytes]
"""A change set and its encoded bytes."""


class CausalBuffer:
    """Change sets that cannot be applied yet, up to a size limit. Change sets beyond it are dropped, and sent again by
    leaders that notice that they are missing.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._waiting: dict[int, dict[int, _Arrived]] = {}
        """By actor and first number."""
        self.size_bytes = 0
        self._dropped_up_to: Context = {}
        self.dropped = 0

    def __len__(self) -> int:
        return sum(map(len, self._waiting.values()))

    def put(self, change_set: ChangeSet, data: bytes) -> None:
        """Add a change set that cannot be applied yet."""
        waiting = self._waiting.setdefault(change_set.origin, {})
        if change_set.first in waiting:
            return
        if self.size_bytes + len(data) > self._bytes_max:
            self.dropped += 1
            return
        waiting[change_set.first] = (change_set, data)
        self.size_bytes += len(data)

    def clear(self) -> None:
        self._waiting = {}
        self.size_bytes = 0

    def keep_only(self, actors: set[int]) -> None:
        """Drop the change sets of all other actors."""
        for origin in self._waiting.keys() - actors:
            dropped = self._waiting.pop(origin)
            self.size_bytes -= sum(len(data) for _, data in dropped.values())

    def pop_ready(self, vector: Context) -> _Arrived | None:
        """Remove and return a change set that can be applied now; None if there is none."""
        for origin, waiting in self._waiting.items():
            found = waiting.get(vector.get(origin, 0) + 1)
            if found is not None and is_ready(found[0], vector):
                del waiting[found[0].first]
                if not waiting:
                    del self._waiting[origin]
                self.size_bytes -= len(found[1])
                return found
        return None

    def drop_applied(self, vector: Context) -> None:
        """Drop change sets that have also arrived another way, and are applied. Only changed actors are checked."""
        before, self._dropped_up_to = self._dropped_up_to, vector
        for origin, waiting in list(self._waiting.items()):
            done = vector.get(origin, 0)
            if done == before.get(origin, 0):
                continue
            for first in [first for first in waiting if first <= done]:
                self.size_bytes -= len(waiting.pop(first)[1])
            if not waiting:
                del self._waiting[origin]
