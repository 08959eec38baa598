"""Keeps the latest log entries of a leaderless replica in memory, for its change feed.

The log on disk is deleted after each flush, so watches read from here. The partition adds each entry that it appends.
A watch whose position is before `begins` cannot continue at this replica.
"""

from collections import deque
from collections.abc import Iterator
from itertools import islice

from kvstore.core.ids import Index
from kvstore.core.log_entries import Entry

BYTES_MAX = 2 << 20
ARRIVING_BYTES_MAX = 32 << 20
"""The limit of a new replica, whose entries watches can read only when the ring names it."""


class LogTail:
    """The latest entries of a log, up to a limit of bytes."""

    def __init__(self, last: Index, bytes_max: int = BYTES_MAX) -> None:
        """Begin after the entry `last`."""
        self.begins = last
        self.first_read: int | None = None
        """The first index that a change feed has returned as a position."""
        self._bytes_max = bytes_max
        self._entries: deque[Entry] = deque()
        self._bytes = 0

    def extend(self, entries: list[Entry], *, is_arriving: bool = False) -> None:
        """Add the next entries, and drop the oldest ones above the limit. A tail that was allowed to be longer shrinks
        only by as much as is added, so that watches can catch up.
        """
        added = sum(len(entry.payload) for entry in entries)
        limit = ARRIVING_BYTES_MAX if is_arriving else max(self._bytes_max, self._bytes - added)
        self._entries.extend(entries)
        self._bytes += added
        while self._bytes > limit:
            oldest = self._entries.popleft()
            self._bytes -= len(oldest.payload)
            self.begins = oldest.index

    def after(self, index: int) -> Iterator[Entry]:
        """Return the entries after an index, which must not be before `begins`."""
        return islice(self._entries, index - self.begins, None)
