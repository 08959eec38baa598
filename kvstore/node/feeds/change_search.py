"""Finds the changes after a cursor that match the key or prefix of a request, in the feed of any mode."""

from collections.abc import Iterator
from typing import Any, Final, Protocol

from msgspec import Raw

from kvstore.core.causality import Context, encode_context
from kvstore.core.change_feed import FEED_BYTES_MAX, UNKNOWN_CHANGE, ChangeBatch, encode_feed
from kvstore.core.errors import FeedCompacted
from kvstore.core.hybrid_clock import Stamp, wall_of
from kvstore.core.ids import Millis
from kvstore.core.session_token import decode_position
from kvstore.node.feeds.decoded_entries import DecodedEntries
from kvstore.node.feeds.examined_keys import ExaminedKeys, LogPlace
from kvstore.node.feeds.expiry_feed import ExpiryFeed, Mark, without_foreign_key
from kvstore.node.replicas.replica_factory import AnyPartition
from kvstore.node.requests.messages import FeedFound, Receipt

EXAMINED_MAX = 2_000
"""Writes that are examined for one answer, which takes some 10 ms."""
EXPIRY_COST = 4
"""With expirations a write counts as this many: the version that it has replaced is read, too."""
EXPIRY_SEARCH_WRITES: Final = 50
"""The search for expired values counts as this many writes: it passes all expiries in memory."""
BEHIND_MS_MAX: Final = (1 << 32) - 1
"""The largest delay that a reply can state: 49 days."""
REQUEST_WRITES: Final = 10
"""Any request counts as this many."""
KEYS_MIN = 32
"""Fewer keys are not kept for other requests."""

KeyFilter = tuple[bytes, bool]
"""What a request waits for: a prefix, or one key if the second value is True."""


class Feed(Protocol):
    """The changes of a partition, in the order of this replica's log."""

    @property
    def partition(self) -> AnyPartition:
        """The replica whose log is read."""
        ...

    @property
    def decoded(self) -> DecodedEntries[Any]:
        """The changes of the entries that were read last."""
        ...

    def check(self, now: Millis) -> None:
        """Check that this node can serve the feed. Raises an error if the client has to query another node."""
        ...

    @property
    def end(self) -> int:
        """A number that changes whenever there is something new."""
        ...

    @property
    def end_position(self) -> Context:
        """The position after everything that can be sent."""
        ...

    @property
    def stamp(self) -> int:
        """The stamp of the last write."""
        ...

    def place_in_log(self, position: Context) -> LogPlace | None:
        """Return where a position continues; None if the log does not reach back to it."""
        ...

    def receipt(self) -> Receipt: ...
    def after(self, position: Context) -> Iterator[ChangeBatch]:
        """Yield the changes after a position. Raises FeedCompacted, InvalidRequest or Corruption."""
        ...


class FoundChanges:
    """The changes for one answer."""

    def __init__(self) -> None:
        self.batches: list[tuple[bytes, list[Raw]]] = []
        self._size_bytes = 0
        self.last: ChangeBatch | None = None
        """Set if the answer ends with this batch, and not at the end of the feed."""
        self.examined = REQUEST_WRITES
        """The work of the search, in writes."""

    def add(self, together: ChangeBatch, rows: list[Raw]) -> None:
        """Add the matching rows of a batch, unless the answer has ended. Raises FeedCompacted."""
        if self.last is None:
            if UNKNOWN_CHANGE in rows:
                raise FeedCompacted("it is not known any more whether a conditional write of a watched key happened")
            self.batches.append((together.position, rows))
            self._size_bytes += sum(map(len, rows))
            if self._size_bytes >= FEED_BYTES_MAX:
                self.last = together


class ChangeSearch:
    """The searches in one feed. They skip the parts in which an earlier one has seen no key of theirs."""

    _write_cost, _search_cost = 1, 0

    def __init__(self, feed: Feed) -> None:
        self._feed, self.known = feed, ExaminedKeys()

    @property
    def examined_max(self) -> int:
        return max(1, EXAMINED_MAX // self._write_cost)

    @property
    def new_changes_max(self) -> int | None:
        """Limit of one pass for all waiting requests. The writes of a step need none: they are few."""
        return None

    def find(self, now: Millis, position: Context, key_filter: KeyFilter) -> FoundChanges:
        """Return the next changes after a position that match. Raises KvError."""
        feed, found, (prefix, is_key) = self._feed, FoundChanges(), key_filter
        start = feed.place_in_log(position) if self.known.spans else None
        if start is not None and (later := self._skip(position, start, key_filter)) != position:
            if self.known.would_drop(start):  # the other requests must pass these spans first
                found.last = ChangeBatch(encode_context(later), feed.stamp, [], ends_answer=True)
                return found
            position = later
        found.examined += self._search_cost
        examined_max, passed = self.examined_max, []
        for examined, together in enumerate(feed.after(position), 1):
            passed += [key for key, _ in together.rows]
            found.examined += self._write_cost * (examined_max if together.ends_answer else len(together.rows) or 1)
            if rows := [row for key, row in together.rows if (key == prefix if is_key else key.startswith(prefix))]:
                found.add(together, rows)
            if found.last is not None or examined >= examined_max or together.ends_answer:
                found.last = together
                break
        if not found.batches and len(passed) >= KEYS_MIN:
            reached = feed.end_position if found.last is None else decode_position(found.last.position)
            self._keep(now, position, reached, passed)
        return found

    def answer(self, found: FoundChanges, key_filter: KeyFilter) -> FeedFound:
        feed, last, changes = self._feed, found.last, encode_feed(found.batches)
        if last is None:
            return FeedFound(changes, encode_context(feed.end_position), 0, feed.receipt())
        is_lagging = found.batches or not last.ends_answer  # otherwise only the writes of other partitions are old
        behind_ms = wall_of(Stamp(feed.stamp)) - wall_of(Stamp(last.stamp)) if is_lagging else 0
        upto = self._cursor(last.position, key_filter)
        return FeedFound(changes, upto, min(max(1, behind_ms), BEHIND_MS_MAX), feed.receipt())

    def _cursor(self, position: bytes, key_filter: KeyFilter) -> bytes:
        """Return a position as the client of a request gets it."""
        return position

    def _skip(self, position: Context, start: LogPlace, key_filter: KeyFilter) -> Context:
        """Return the latest position up to which other requests have seen no key of this filter."""
        return self.known.skip(start, key_filter[0], is_key=key_filter[1]) or position

    def _keep(self, now: Millis, position: Context, reached: Context, keys: list[bytes]) -> None:
        start, end = self._feed.place_in_log(position), self._feed.place_in_log(reached)
        if start is not None and end is not None:
            self.known.add(now, start, end, reached, keys, self._marks(position, reached))

    def _marks(self, position: Context, reached: Context) -> tuple[Mark, Mark] | None:
        return None


class ExpirySearch(ChangeSearch):
    """The searches in a feed with expirations. They also skip the expirations that an earlier one has passed."""

    _feed: ExpiryFeed
    _write_cost, _search_cost = EXPIRY_COST, EXPIRY_SEARCH_WRITES

    @property
    def new_changes_max(self) -> int:
        """Any number of values may expire at once."""
        return self.examined_max

    def _cursor(self, position: bytes, key_filter: KeyFilter) -> bytes:
        return without_foreign_key(position, key_filter[0], is_key=key_filter[1])

    def _skip(self, position: Context, start: LogPlace, key_filter: KeyFilter) -> Context:
        later = super()._skip(position, start, key_filter)
        at, mark = self._feed.place_in_log(later) or start, self._feed.mark_of(position)
        return Mark(*self.known.skip_expired(at, mark, key_filter[0], is_key=key_filter[1])).added_to(later)

    def _marks(self, position: Context, reached: Context) -> tuple[Mark, Mark]:
        return self._feed.mark_of(position), self._feed.mark_of(reached)
