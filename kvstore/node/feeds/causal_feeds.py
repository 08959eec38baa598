"""The base class of the change feeds of leaderless and multileader partitions.

In these modes each replica has a log of its own, and its feed has the changes in the order of that log. Watches read it
with `after`, from the position of their last answer. The subclasses define the form of positions, and decode the log.

When a replica moves, the log of the new one does not reach back to the positions of running watches. So its feed begins
with an inherited feed, the changes of an old replica (`feed_copy.py`), and continues in its own log. A watch that has
read the old feed beyond that end continues there too, and gets some changes again. A rebuilt replica inherits a feed in
the same way, and a partition that a split has created inherits that of the partition that was divided.

The timestamp of a batch is the time at which a replica has logged it. Those of its values can be much older.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Final

import msgspec

from kvstore.clocks.causality import Context
from kvstore.clocks.encoding import encode_context
from kvstore.clocks.hybrid_clock import Timestamp, timestamp_at, wall_of
from kvstore.clocks.session_token import LOG
from kvstore.core.errors import Corruption, FeedCompacted
from kvstore.core.ids import Millis, NodeId
from kvstore.data_model.change_feed import ACTOR_KEY, FEED_BYTES_MAX, ChangeBatch, encode_row, feed_gap
from kvstore.node.causal.causal_partition import CausalPartition
from kvstore.node.causal.inherited_feed import InheritedFeed, PastBatch
from kvstore.node.feeds.decoded_entries import DecodedEntries
from kvstore.node.feeds.feed import LogOffset
from kvstore.node.step.output import StepOutput
from kvstore.node.step.requests import Receipt
from kvstore.partitioning.keyspace_table import Place

READ_BYTES_MAX: Final = 4 << 20
"""An answer or a page ends after this much of the feed, even if no key has matched."""
PAGE_BATCHES_MAX: Final = 2_000
_ROWS = msgspec.msgpack.Decoder(tuple[bytes, bytes])


class CausalFeed[P: CausalPartition](ABC):
    """What the feeds of both modes have in common."""

    def __init__(self, partition: P, me: NodeId, place: Place, *, is_copy: bool = False) -> None:
        """`is_copy`: the feed is read for a new replica, which applies the merge function only if a watch asks."""
        self.partition: P = partition
        self._merger = None if is_copy else partition.merger
        self._merged_bytes = 0
        """Bytes of siblings that the present search has merged. They count as read, although their rows are small."""
        self._is_copy = is_copy
        self.holds_log = True
        """Whether a read makes the replica keep the entries after it for a while (`causal/reader_hold.py`)."""
        self._me = me
        self._place = place
        self.decoded: DecodedEntries[list[ChangeBatch]] = DecodedEntries()

    def check(self) -> None:
        """Check that this node can serve the feed. Raises MergeFunctionMissing."""
        self.partition.check_can_serve()

    @property
    def end(self) -> int:
        """A number that changes whenever an entry is on disk."""
        return self.partition.replica.state.persisted

    @property
    def timestamp(self) -> int:
        """The timestamp of the last write."""
        return self.partition.state.timestamp

    @property
    def kept_bytes(self) -> int:
        return self.partition.kept_feed.inherited.header.size_bytes + self._log_bytes

    def receipt(self) -> Receipt:
        """Return the receipt for answers of this feed."""
        place = self._place
        mode = place.keyspace.settings.mode
        return Receipt(mode, self.partition.id, place.number, 0, self._me, index=self.end, stamp=self.timestamp)

    def after(self, position: Context) -> Iterator[ChangeBatch]:
        """Yield the changes after a position. Raises FeedCompacted, Corruption, or Overloaded during a long merge."""
        start = self.offset_in_log(position)
        batches = self._inherited_after(position) if start is None else self._log_after(*start)
        read_bytes = self._merged_bytes = 0
        for batch in batches:
            for _, row in batch.rows:
                read_bytes += len(row)
            is_last = read_bytes + self._merged_bytes >= READ_BYTES_MAX
            yield batch._replace(ends_answer=True) if is_last else batch

    def gap_after(self, position: Context) -> FeedCompacted | None:
        """Return the error of `after` if the feed does not reach back to a position."""
        try:
            if self.offset_in_log(position) is None:
                next(self._inherited_after(position))
        except FeedCompacted as gap:
            return gap
        return None

    def _inherited_after(self, position: Context) -> Iterator[ChangeBatch]:
        """Yield the rest of the inherited feed, and then the log that follows it."""
        missing = f"{self._me} does not have all changes since this cursor any more"
        inherited = self.usable_inherited_feed()
        if inherited is None or (continues_at := inherited.header.continues_at) is None:
            raise feed_gap(missing, self._oldest_in_log())

        try:
            earlier = inherited.after(partial(self._has_read, position))
            if earlier is None:
                raise feed_gap(missing, inherited.first_position)
            for reached, parts in groupby(earlier, attrgetter("position")):
                batches = list(parts)
                records = [] if self._has_read_elsewhere(position, reached) else [each.records for each in batches]
                rows = [self._row(key, record) for each in records for key, record in each]
                yield ChangeBatch(reached, timestamp_at(Millis(batches[0].logged_ms)) or self.timestamp, rows)
        except Corruption as error:
            self.partition.kept_feed.on_damage()
            raise feed_gap(f"{missing}: {error}", self._oldest_in_log()) from error

        yield ChangeBatch(encode_context(self._position_at(continues_at)), self.timestamp, [])
        yield from self._log_after(continues_at, 0)

    def _has_read_elsewhere(self, position: Context, at: bytes) -> bool:
        """Return whether a watch has got the batch at a position of the inherited feed from another replica."""
        return False

    def _row(self, key: bytes, record: bytes) -> tuple[bytes, msgspec.Raw]:
        """Return the row of a change, with one value if there is a merge function."""
        if record and self._merger is not None:
            stored = record
            record = self._merger.merge_for_reader(stored, self.partition.time_of(self.timestamp))
            self._merged_bytes += 0 if record is stored else len(stored)
        return key, encode_row((key, record))

    @property
    def last_entry(self) -> Context:
        """The id of the log and its last entry, which may not be on disk yet."""
        return {LOG: self.partition.state.applied.index, ACTOR_KEY: self.partition.replica.state.log_id}

    def usable_inherited_feed(self) -> InheritedFeed | None:
        """Return the inherited feed, if it is complete and the log still reaches back to its end."""
        inherited = self.partition.kept_feed.inherited
        continues_at = inherited.header.continues_at
        return inherited if continues_at is not None and self._log_start <= continues_at <= self.end else None

    # ── copies ───────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def first_position(self) -> Context:
        """The position from which another replica inherits this feed. Raises NotReady or Corruption."""
        if not self.partition.is_watched:
            return self.end_position
        inherited = self.usable_inherited_feed()
        return self._oldest_in_log() if inherited is None else inherited.first_position

    def position_after(self, gap: FeedCompacted) -> Context:
        """Return where a copy begins again after a gap."""
        return self.first_position

    def page_after(self, start: Context) -> list[PastBatch]:
        """Return the next batches of a copy, after an empty one at `start`. Raises the errors of `after`."""
        batches = [PastBatch(encode_context(start), 0, [])]
        seen: dict[tuple[bytes, bytes], int] = {}
        size_bytes = 0
        for batch in self.after(start):
            records = [_ROWS.decode(row) for _, row in batch.rows]
            logged_ms = wall_of(Timestamp(batch.timestamp))
            if not records:
                batches.append(PastBatch(batch.position, logged_ms, []))
            for record in records:  # each has a batch of its own, as splits require
                # A multileader feed shows the present record for each change. Only its last copy is needed.
                if record in seen and record[1]:
                    batches[seen[record]].records.clear()
                else:
                    size_bytes += len(record[1])
                seen[record] = len(batches)
                batches.append(PastBatch(batch.position, logged_ms, [record]))

            if batch.ends_answer or size_bytes >= FEED_BYTES_MAX or len(batches) >= PAGE_BATCHES_MAX:
                return batches
        return [*batches, PastBatch(encode_context(self.end_position), 0, [])]

    def can_continue(self, source: NodeId) -> bool:
        """Return whether `continuation` can find the place in this log that follows the feed of a source."""
        return True

    def compare_with(self, out: StepOutput, source: NodeId) -> None:
        """Begin what `can_continue` needs."""
        return

    def end_comparison(self) -> None:
        """Give that up, because the copy has another source now, or none."""
        return

    @property
    def is_comparing(self) -> bool:
        """Whether that is still going on."""
        return False

    @abstractmethod
    def continuation(self, copied: Context, source_end: Context) -> int | None:
        """Return the entry after which the log continues a feed that was copied up to a position; None: not yet.

        `source_end` is the last entry that the source had when it first answered.
        """

    # ── the log ──────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    @abstractmethod
    def end_position(self) -> Context:
        """The position after all entries on disk."""

    @abstractmethod
    def offset_in_log(self, position: Context) -> LogOffset | None:
        """Return where a position continues; None if the log does not reach back to it."""

    @abstractmethod
    def _log_after(self, index: int, delivered: int) -> Iterator[ChangeBatch]:
        """Yield the changes after the result of `offset_in_log`."""

    @property
    @abstractmethod
    def _log_bytes(self) -> int:
        """The size of the kept log."""

    @property
    @abstractmethod
    def _log_start(self) -> int:
        """The entry after which the log is kept."""

    @property
    @abstractmethod
    def _complete_after(self) -> int:
        """The entry after which the log can continue any position."""

    @abstractmethod
    def _position_at(self, index: int) -> Context:
        """Return the position after an entry."""

    def _oldest_in_log(self) -> Context:
        return self._position_at(min(self.end, self._complete_after))

    @abstractmethod
    def _has_read(self, position: Context, at: Context) -> bool:
        """Return whether a watch with this position needs nothing up to the position `at` of the inherited feed."""
