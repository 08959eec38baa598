"""Caches the keys that were written in ranges of a log, so that a watch can skip the ranges without a match.

A watch of a quiet key has the cursor of its last answer, which may be a minute old. After a change of the leader, all
such watches ask again at once. If each read every write since its cursor, that would cost watches times writes.

So when `ChangeSearch` has read a range without finding a match, it adds the keys that it saw as a `Span`. Later
searches call `skip` first. For example, if entries 11 to 50 wrote only "a" and "b", a watch of "c" jumps from entry 20
to entry 50, whereas a watch of "a" stays at entry 20 and reads the log.

Expirations are not in the log, but ordered by time and key. A span can cover a range of that order too, and
`skip_expired` jumps over it in the same way.
"""

from bisect import bisect_left, insort
from typing import Final, NamedTuple

from kvstore.clocks.causality import Context
from kvstore.core.ids import Millis
from kvstore.node.feeds.expiry_watermark import ExpiryWatermark
from kvstore.node.feeds.feed import KeyFilter, LogOffset

SPANS_MAX: Final = 32
KEPT_MS: Final = 5_000
"""The cache is emptied when no span was added for this time."""


class ExpiryRange(NamedTuple):
    """The expirations after `start`, up to `end`."""

    start: ExpiryWatermark
    end: ExpiryWatermark


class Span(NamedTuple):
    """A range of the log, and all keys that changed in it."""

    start: LogOffset
    end: LogOffset
    end_position: Context
    """`end` in the form that clients get as their cursor."""
    sorted_keys: list[bytes]
    expirations: ExpiryRange | None
    """If set, the keys include those of the values that were current at `end`, and had expired in this range."""

    def has_match(self, key_filter: KeyFilter) -> bool:
        first = bisect_left(self.sorted_keys, key_filter.prefix)
        return first < len(self.sorted_keys) and key_filter.matches(self.sorted_keys[first])


class ExaminedKeys:
    """The spans that were recently read in the feed of one partition."""

    def __init__(self) -> None:
        self.spans: list[Span] = []
        """In the order of their starts. They may overlap."""
        self._added_at = Millis(0)

    def add(self, now: Millis, span: Span) -> None:
        """Add a span. A full cache drops its first one, or its last if the new one begins before all others."""
        if len(self.spans) == SPANS_MAX:
            if span.start < self.spans[0].start:
                del self.spans[-1]
            else:
                del self.spans[0]
        insort(self.spans, span, key=lambda each: each.start)
        self._added_at = now

    def skip(self, offset: LogOffset, key_filter: KeyFilter) -> Context | None:
        """Return the cursor to which a watch at `offset` can jump without missing a change; None if it cannot jump."""
        position = None
        for span in self.spans:
            if span.start <= offset < span.end and not span.has_match(key_filter):
                offset = span.end
                position = span.end_position
        return position

    def skip_expired(self, offset: LogOffset, watermark: ExpiryWatermark, key_filter: KeyFilter) -> ExpiryWatermark:
        """Return how far a watch can skip from this `offset` in the log and this `watermark` of the expirations."""
        for span in self.spans:
            if span.expirations is None or offset < span.end:
                continue
            if span.expirations.start <= watermark < span.expirations.end and not span.has_match(key_filter):
                watermark = span.expirations.end
        return watermark

    def would_drop(self, offset: LogOffset) -> bool:
        """Return whether one more span would replace one that other watches at this offset still need."""
        return len(self.spans) == SPANS_MAX and offset <= self.spans[0].end

    def drop_old(self, now: Millis) -> None:
        if now - self._added_at > KEPT_MS:
            self.spans.clear()
