"""The end of an old replica's change feed, which lets watches continue at a new leaderless or multileader replica.

`FeedCopies` fetches this *inherited feed* from the old replica, the *source*, and appends it page by page. It stays in
memory. The feed of the new replica reads it for a watch that is further behind than its own log reaches. The child of a
split gets its inherited feed from its parent on the same node (`split_feeds.py`).

A *page* is an encoded list of batches. Each batch has changed records and the position after them. Batches keep the
positions that the source gave them, and may in turn come from its inherited feed. A batch without records only marks a
position.
"""

from collections import deque
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Final

from kvstore.clocks.causality import Context
from kvstore.clocks.encoding import decode_context
from kvstore.clocks.session_token import LOG
from kvstore.core.ids import Millis, NodeId
from kvstore.data_model.change_feed import decode_records

INHERITED_BYTES_MAX: Final = 4 << 20


class InheritedFeed:
    """The inherited feed of one replica, and the state of its copy."""

    def __init__(self, source: NodeId | None, now: Millis, gives_up_at: Millis) -> None:
        self.source = source
        self.began = now
        """Identifies this copy, so that late pages of an earlier one are ignored."""
        self.gives_up_at = gives_up_at
        self.is_copying = True
        self.request_at = now
        """When to send the request for the next page, or to repeat it."""
        self.position = b""
        """The position after the last page."""
        self.source_end: Context = {}
        """The last entry of the source's log when it sent the first page."""
        self.continues_at: Context | None = None
        """The position in this replica's own log that follows the inherited feed; None: that is not usable."""
        self._pages: deque[bytes] = deque()

    @classmethod
    def of(cls, page: bytes, continues_at: Context) -> "InheritedFeed":
        """Return a complete inherited feed that needs no copy."""
        inherited = cls(None, Millis(0), Millis(0))
        inherited.is_copying = False
        inherited.continues_at = continues_at
        inherited.append(page)
        return inherited

    def append(self, page: bytes) -> None:
        """Add the next page, and drop the oldest ones above the limit."""
        self._pages.append(page)
        while len(self._pages) > 1 and sum(map(len, self._pages)) > INHERITED_BYTES_MAX:
            self._pages.popleft()

    def clear(self) -> None:
        self._pages.clear()
        self.continues_at = None

    def on_log_cut(self, begins: int) -> None:
        """Drop the inherited feed if the log, which now begins after this entry, no longer continues it."""
        if self.continues_at is not None and self.continues_at.get(LOG, 0) < begins:
            self.clear()

    @property
    def first_position(self) -> Context:
        position, _ = decode_records(self._pages[0])[0]
        return decode_context(position)

    def newest_first(self) -> Iterator[tuple[bytes, list[tuple[bytes, bytes]]]]:
        for page in reversed(self._pages):
            yield from reversed(decode_records(page))

    def after(self, is_read: Callable[[Context], bool]) -> Iterator[tuple[bytes, list[tuple[bytes, bytes]]]] | None:
        """Return the positions and records after the last position that a watch has read; None if it has read none."""
        pages = list(self._pages)
        for number in reversed(range(len(pages))):
            batches = decode_records(pages[number])
            for nth in reversed(range(len(batches))):
                position, _ = batches[nth]
                if is_read(decode_context(position)):
                    return chain(batches[nth + 1 :], chain.from_iterable(map(decode_records, pages[number + 1 :])))
        return None
