"""Feed history: the end of an old replica's change feed, with which the feed of a new replica begins.

It is in memory, as the encoded pages that `feed_copy.py` has fetched. Batches keep the positions that the old replica
gave them, and may in turn come from that replica's history. A batch without rows only marks a position.
"""

from collections import deque
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Final

from kvstore.core.causality import Context, decode_context
from kvstore.core.change_feed import decode_records
from kvstore.core.ids import Millis, NodeId
from kvstore.core.session_token import LOG

HISTORY_BYTES_MAX: Final = 4 << 20


class FeedHistory:
    """The history of one replica, and the state of its copy."""

    def __init__(self, source: NodeId | None, now: Millis, gives_up_at: Millis) -> None:
        self.source, self.began, self.gives_up_at = source, now, gives_up_at
        self.is_copying = True
        self.request_at = now
        """When to send the request for the next page, or to repeat it."""
        self.position = b""
        """The position after the last page."""
        self.source_end: Context = {}
        """The last entry of the source's log when it sent the first page."""
        self.continues_at: Context | None = None
        """The position in this replica's own log that follows the history; None: the history is not usable."""
        self._pages: deque[bytes] = deque()

    def append(self, page: bytes) -> None:
        """Add the next page, and drop the oldest ones above the limit."""
        self._pages.append(page)
        while len(self._pages) > 1 and sum(map(len, self._pages)) > HISTORY_BYTES_MAX:
            self._pages.popleft()

    def clear(self) -> None:
        self._pages.clear()
        self.continues_at = None

    def on_log_cut(self, begins: int) -> None:
        """Drop the history if the log, which now begins after this entry, no longer continues it."""
        if self.continues_at is not None and self.continues_at.get(LOG, 0) < begins:
            self.clear()

    @property
    def first_position(self) -> Context:
        return decode_context(decode_records(self._pages[0])[0][0])

    def after(self, is_read: Callable[[Context], bool]) -> Iterator[tuple[bytes, list[tuple[bytes, bytes]]]] | None:
        """Return the positions and records after the last position that a watch has read; None if it has read none."""
        pages = list(self._pages)
        for number in reversed(range(len(pages))):
            batches = decode_records(pages[number])
            for nth in reversed(range(len(batches))):
                if is_read(decode_context(batches[nth][0])):
                    return chain(batches[nth + 1 :], chain.from_iterable(map(decode_records, pages[number + 1 :])))
        return None
