"""Writes the parts of a partition's state to disk, in an order that a crash may interrupt anywhere.

The group's flush calls `begin`, which freezes what is in memory. It then takes slices of rows with `next_slice`, and
reports with `end_slice` that they are on disk. Entries are applied meanwhile.

The replies to edits and the answers to writes come first, because a restart needs them to repeat writes whose values
are only partly on disk. The values follow. The last slice has what must match the new applied index: the open
transactions, and the seal that closes the partition for a move to another group. Each slice also deletes some outdated
rows, so that their removal keeps up with the writes.
"""

from collections.abc import Callable
from itertools import chain

from kvstore.data_model.log_entries import LogPosition, Seal
from kvstore.node.leader.rows.flush import Flush
from kvstore.node.leader.rows.mvcc_store import PartitionRows
from kvstore.node.leader.rows.reclaimer import COLLECTED_ROWS_MIN, Reclaimer
from kvstore.node.leader.state.edit_replies import EditReplies
from kvstore.node.leader.state.open_transactions import OpenTransactions
from kvstore.node.storage.amortized import DEFERRED_ENTRIES_MIN, DeferredFree
from kvstore.node.storage.client_table import PARTS_PER_ROW, ClientTable
from kvstore.storage.engine import DiskBatch
from kvstore.storage.prefetch import Prefetcher
from kvstore.storage.replica_metadata import put_retained_feed, put_seal

LOADED_ROWS = 1_000
"""Rows that are loaded beyond those of the next slice."""
LOADED_OUTDATED_ROWS = 4 * LOADED_ROWS
"""Outdated versions that are loaded beyond those of the next slice. They suffice for slices of 128 rows or more."""


def _collected_max(rows_max: int) -> int:
    """Return how many outdated versions a slice of this many rows removes at most."""
    return COLLECTED_ROWS_MIN + 2 * rows_max


class PartitionFlusher:
    """Runs the flushes of one partition, one at a time."""

    def __init__(
        self,
        rows: PartitionRows,
        client_table: ClientTable,
        replies: EditReplies,
        transactions: OpenTransactions,
        reclaimer: Reclaimer,
        stored_seal: Seal | None,
        deferred_free: DeferredFree,
    ) -> None:
        self._rows = rows
        self._client_table = client_table
        self._replies = replies
        self._transactions = transactions
        self._reclaimer = reclaimer

        self.stored_seal = stored_seal
        self._flushing_seal = stored_seal
        self.must_store_retention = False
        """Whether the partition keeps its past writes for watches and backups, and the disk does not say so yet."""

        self._flush: Flush | None = None
        self._replay_timestamp = 0
        """The timestamp of the last complete flush. Until the present one is complete, a crash leaves the entries after
        it to be applied again, and they need their answers. If this partition is ahead of its group, other partitions
        need its answers to their one-phase commits.
        """
        self._collect_from = b""
        """Up to where history was examined since a slice was last on disk."""
        self._loaded_rows = 0
        """How many of the next rows of the flush need no read from the disk."""
        self.deferred_free = deferred_free
        """Memory tables that are on disk, and can be freed."""

    @property
    def is_flushing(self) -> bool:
        return self._flush is not None

    @property
    def has_slices(self) -> bool:
        """Whether a flush is in progress whose last slice was not returned yet."""
        return self._flush is not None and not self._flush.is_done

    @property
    def flush_end(self) -> LogPosition:
        """The log position up to which the flush in progress makes the rows complete."""
        assert self._flush is not None, "no flush is in progress"
        return self._flush.after.applied

    def begin(self, seal: Seal | None, group_timestamp: int) -> None:
        """Begin a flush of everything applied so far. After a crash the group replays from `group_timestamp`."""
        assert not self.is_flushing, "one flush at a time"
        self._replay_timestamp = min(self._rows.meta.timestamp, group_timestamp)
        self._flushing_seal = seal
        self._flush = self._rows.freeze()
        self._loaded_rows = 0
        self._client_table.freeze()
        self._replies.freeze()
        self._transactions.freeze()

    def is_loaded(self, prefetcher: Prefetcher, rows_max: int) -> bool:
        """Return whether all that the next slice reads is in memory. If not, it is being loaded.

        Writers wait for flushes, so this is no background load, which would yield the disk to others.
        """
        assert self._flush is not None, "no flush is in progress"
        if self._loaded_rows < rows_max:
            count = rows_max + LOADED_ROWS
            outdated = self._reclaimer.next_rows(_collected_max(rows_max) + LOADED_OUTDATED_ROWS, self._collect_from)
            if not prefetcher.is_loaded(self, chain(self._flush.next_rows(count), outdated), is_background=False):
                return False
            self._loaded_rows = count
        return True

    def on_turn(self, prefetcher: Prefetcher) -> None:
        """Handle that the partitions before this one are flushed. What was loaded meanwhile may be evicted by now.

        A large flush loads it again. A small one takes the risk, so that it can share the slice of the others.
        """
        if self._flush is not None and len(self._flush.keys) > LOADED_ROWS:
            self._loaded_rows = 0
            prefetcher.forget(self)

    def next_slice(
        self, batch: DiskBatch, rows_max: int, free_bytes: int, feed_start: Callable[[], int] | None = None
    ) -> int:
        """Put the next rows of the flush into a batch. Return their number, at least 1.

        Earlier rows must be on disk (`end_slice`), or in the same batch. `free_bytes`: of the engine. `feed_start` is
        as in `ClientTable.sweep`.
        """
        assert self._flush is not None, "no flush is in progress"
        self._loaded_rows -= rows_max

        # Outdated rows of each kind are removed in proportion to the slice.
        self._collect_from = self._reclaimer.collect(batch, _collected_max(rows_max), start=self._collect_from)
        if self._reclaimer.may_remove_expired():
            self._reclaimer.remove_expired(batch, rows_max)
        self._client_table.sweep(batch, self._replay_timestamp, self._client_table.rows_to_sweep(rows_max), feed_start)
        self._replies.sweep(batch, self._replay_timestamp, rows_max)

        # No value may reach the disk before all replies and answers have.
        rows = self._replies.flush_slice(batch, rows_max)
        if self._replies.has_slices:
            return rows
        if self._client_table.has_slices:
            rows += self._client_table.flush_slice(batch, rows_max * PARTS_PER_ROW) // PARTS_PER_ROW
            if self._client_table.has_slices:
                return max(1, rows)

        rows += self._flush.next_slice(batch, max(1, rows_max - rows), free_bytes) + 1
        # On a nearly full disk the flush drops old versions, so reads of the past end at once and not with the flush.
        if self._flush.after.past_from > self._rows.meta.past_from:
            self._rows.meta = self._rows.meta._replace(past_from=self._flush.after.past_from)

        if self._flush.is_done:
            self._transactions.put_frozen(batch)
            self.put_retention(batch)
            if self._flushing_seal != self.stored_seal:
                put_seal(batch, self._rows.storage_id, self._flushing_seal)
        return rows

    def end_slice(self) -> bool:
        """Handle that a slice is on disk. Return whether it was the last one."""
        assert self._flush is not None, "no flush is in progress"
        self._client_table.end_slice()
        self._collect_from = b""
        if not self._flush.is_done:
            return False

        flush = self._flush
        self._rows.end_flush(flush.after)
        self._flush = None
        self.stored_seal = self._flushing_seal

        # Freeing a large table at once would delay the step.
        if len(flush.keys) >= DEFERRED_ENTRIES_MIN:
            self.deferred_free.add(flush.keys)
            flush.table.free_memory(self.deferred_free)
        self._client_table.end_flush(self.deferred_free)
        self._replies.end_flush()
        return True

    def put_retention(self, batch: DiskBatch) -> None:
        if self.must_store_retention:
            put_retained_feed(batch, self._rows.storage_id)
            self.must_store_retention = False
