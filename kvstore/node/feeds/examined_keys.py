"""The keys that were written in parts of a partition's log, for the requests that none of them concerns.

A waiting request has the cursor of its last answer, which may be a minute old. After a change of the leader all of them
come again. If each examined the writes since its cursor, that would cost watches times writes.
"""

from bisect import bisect_left, insort
from typing import Final, NamedTuple

from kvstore.core.causality import Context
from kvstore.core.ids import Millis

SPANS_MAX: Final = 32
KEPT_MS: Final = 5_000

LogPlace = tuple[int, int]
"""An entry of a log, and a number of writes of the next one."""
ExpiryPlace = tuple[int, bytes]
"""A time and a key: the mark of `expiry_feed.py`."""


class _Span(NamedTuple):
    start: LogPlace
    end: LogPlace
    end_position: Context
    keys: list[bytes]
    """Sorted."""
    marks: tuple[ExpiryPlace, ExpiryPlace] | None
    """The keys include those of the values that were current at `end`, and had expired between these."""

    def has(self, prefix: bytes, *, is_key: bool) -> bool:
        at = bisect_left(self.keys, prefix)
        return at < len(self.keys) and (self.keys[at] == prefix if is_key else self.keys[at].startswith(prefix))


class ExaminedKeys:
    """The spans of one feed that requests have passed lately without a match."""

    def __init__(self) -> None:
        self.spans: list[_Span] = []
        """In the order of their starts. They may overlap."""
        self._added_at = Millis(0)

    def add(
        self,
        now: Millis,
        start: LogPlace,
        end: LogPlace,
        end_position: Context,
        keys: list[bytes],
        marks: tuple[ExpiryPlace, ExpiryPlace] | None = None,
    ) -> None:
        """Record all keys that were written between two places."""
        if len(self.spans) == SPANS_MAX:
            del self.spans[-1 if start < self.spans[0].start else 0]
        insort(self.spans, _Span(start, end, end_position, sorted(set(keys)), marks), key=lambda span: span.start)
        self._added_at = now

    def skip(self, at: LogPlace, prefix: bytes, *, is_key: bool) -> Context | None:
        """Return a later position without a matching change in between, if one is known."""
        position = None
        for span in self.spans:
            if span.start <= at < span.end and not span.has(prefix, is_key=is_key):
                at, position = span.end, span.end_position
        return position

    def skip_expired(self, at: LogPlace, mark: ExpiryPlace, prefix: bytes, *, is_key: bool) -> ExpiryPlace:
        """Return the latest mark before which nothing matching has expired, for a request that has read to `at`."""
        for span in self.spans:
            start, end = span.marks or (mark, mark)
            if span.end <= at and start <= mark < end and not span.has(prefix, is_key=is_key):
                mark = end
        return mark

    def would_drop(self, at: LogPlace) -> bool:
        """Return whether one more span would replace one that requests from this place still need."""
        return len(self.spans) == SPANS_MAX and at <= self.spans[0].end

    def drop_old(self, now: Millis) -> None:
        if now - self._added_at > KEPT_MS:
            self.spans.clear()
