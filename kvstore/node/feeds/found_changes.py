"""Collects the changes that match a key filter, for one answer."""

from msgspec import Raw

from kvstore.core.change_feed import FEED_BYTES_MAX, ChangeBatch


class FoundChanges:
    def __init__(self) -> None:
        self.batches: list[tuple[bytes, list[Raw]]] = []
        self._size_bytes = 0
        self.last: ChangeBatch | None = None
        """Set if the answer ends with this batch, and not at the end of the feed."""

    def add(self, together: ChangeBatch, rows: list[Raw]) -> None:
        """Add the matching rows of a batch, unless the answer has ended."""
        if self.last is None:
            self.batches.append((together.position, rows))
            self._size_bytes += sum(map(len, rows))
            if self._size_bytes >= FEED_BYTES_MAX:
                self.last = together
