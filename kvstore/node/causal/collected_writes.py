"""Holds the writes of clients for one leaderless or multileader partition until they are replicated together.

The partition adds each write as it arrives. The node lets it take them out at the end of the step, or some steps later
while earlier writes are in progress. A batch becomes one log entry and one message to each other replica, so many
clients cost little more than one.
"""

from typing import Generic, TypeVar

BATCH_BYTES_MAX = 1 << 20
"""Bytes of client commands that a replica gets together. Messages between replicas are larger: they have siblings."""

Write = TypeVar("Write")


class CollectedWrites(Generic[Write]):
    """Writes in the order of their arrival, cut into batches. A write above the limit is a batch of its own."""

    def __init__(self) -> None:
        self.batches: list[list[Write]] = []
        self._last_batch_bytes = 0

    def add(self, write: Write, size_bytes: int) -> None:
        if not self.batches or self._last_batch_bytes + size_bytes > BATCH_BYTES_MAX:
            self.batches.append([])
            self._last_batch_bytes = 0
        self.batches[-1].append(write)
        self._last_batch_bytes += size_bytes

    def pop_batch(self) -> list[Write]:
        """Remove and return the oldest batch."""
        return self.batches.pop(0)
