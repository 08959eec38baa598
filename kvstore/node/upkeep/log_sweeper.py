"""Deletes the entries that replicas have cut off their logs, in slices that do not delay the writes of others.

A replica *cuts* its log by storing a new start with the step's batch, and names the dropped entries in
`StepOutput.log_cuts`. Nothing reads them from then on. But the engine reads every row that it deletes, and the oldest
entries of a log are often not in memory. A batch that waited for them would hold up the journal, and with it all
keyspaces. So they are loaded first, and deleted with the step's rows, for which no message waits. Only a small cut
whose entries are in memory is deleted by its own batch, which saves a commit.

Two rules of order keep the logs whole:

* Entries are deleted with the batch of their cut, or once that is on disk. So a restart finds all entries after the
  stored start, even if that batch is refused.
* A log that is emptied or replaced may use its indexes again, so its waiting cuts are forgotten.
"""

from collections import deque
from contextlib import suppress
from typing import Final, NamedTuple

from kvstore.core.errors import Corruption
from kvstore.core.ids import Index, ReplicaSetId
from kvstore.node.step.output import StepOutput
from kvstore.node.step.pending_writes import PendingWrites
from kvstore.node.upkeep.flush_scheduler import SLICE_BYTES_MAX
from kvstore.storage import entry_log
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.prefetch import Span
from kvstore.storage.replica_metadata import load_all_metadata

BEHIND_BYTES_MAX: Final = 256 << 20
"""A cut waits while the node logs at most this much, and only if the disk has this much room. Otherwise a batch deletes
its entries at once, and the writers wait for that.
"""
YIELDING_BYTES_MAX: Final = BEHIND_BYTES_MAX // 4
"""Until the node has logged this much after a cut, its loads yield the disk to clients."""


class _Cut(NamedTuple):
    replica_set_id: ReplicaSetId
    upto: Index
    logged_bytes: int
    """What the node had logged when the cut was made."""
    ticket: int = 0
    """That of the batch with the new start."""


class LogSweeper:
    """The cuts whose entries are still on disk, oldest first. One slice of them is written at a time."""

    def __init__(self, engine: Engine, writes: PendingWrites, slice_rows: int) -> None:
        self._engine = engine
        self._writes = writes
        self._slice_rows = slice_rows
        self.cuts: deque[_Cut] = deque()
        self._logged_bytes = 0
        """The size of the batches of all steps in which cuts have waited."""
        self._ticket = 0
        """That of the rows with the last slice."""

    @property
    def is_idle(self) -> bool:
        return not self.cuts and self._writes.are_rows_written(self._ticket)

    def resume(self) -> None:
        """Take over the entries that the previous process has cut off, but not deleted. Raises Corruption."""
        for replica_set_id, metadata in load_all_metadata(self._engine):
            upto = metadata.log_cut
            if self._engine.last_key(*entry_log.range_upto(replica_set_id, upto)) is not None:
                self.cuts.append(_Cut(replica_set_id, upto, self._logged_bytes))

    def step(self, out: StepOutput) -> None:
        """Take the cuts of a step, and delete the next entries. No replica may add to the step's batch afterwards."""
        is_caught_up = not self.cuts
        self._logged_bytes += out.batch.size_bytes
        self.cuts += (_Cut(*each, self._logged_bytes, self._writes.next_batch) for each in out.log_cuts)

        # A batch of mere log writes replaces no log, and must not lose its way through the journal.
        if not out.batch.is_for_journal:
            self._forget_replaced_logs(out.batch)
            self._delete_overdue(out.batch)
        if self.cuts and self._writes.are_rows_written(self._ticket):
            self._delete_slice(out, may_use_batch=is_caught_up)

    def _forget_replaced_logs(self, batch: DiskBatch) -> None:
        replaced = entry_log.shortened_by(batch)
        if not replaced:
            return
        if self.cuts[0].replica_set_id in replaced:
            self._engine.prefetcher.forget(self)
        self.cuts = deque(cut for cut in self.cuts if cut.replica_set_id not in replaced)

    def _delete_overdue(self, batch: DiskBatch) -> None:
        is_short_of_space = self._engine.free_bytes() < BEHIND_BYTES_MAX
        while self.cuts and (is_short_of_space or self._behind_bytes > BEHIND_BYTES_MAX):
            cut = self.cuts.popleft()
            entry_log.compact(batch, cut.replica_set_id, cut.upto)
            self._engine.prefetcher.forget(self)

    @property
    def _behind_bytes(self) -> int:
        """What the node has logged since the oldest waiting cut."""
        return self._logged_bytes - self.cuts[0].logged_bytes

    def _delete_slice(self, out: StepOutput, *, may_use_batch: bool) -> None:
        """Delete the first entries of the waiting cuts, as far as they are in memory."""
        rows_left = self._slice_rows
        bytes_left = SLICE_BYTES_MAX
        while self.cuts and rows_left > 0 and bytes_left > 0:
            replica_set_id, upto, _, ticket = self.cuts[0]
            entries = Span(*entry_log.range_upto(replica_set_id, upto), self._slice_rows, SLICE_BYTES_MAX)
            is_yielding = self._behind_bytes <= YIELDING_BYTES_MAX
            if not self._engine.prefetcher.is_loaded(self, [entries], is_background=is_yielding):
                return

            # The slice ends before the first entry that does not fit.
            last = upto
            with suppress(Corruption):  # the engine has recorded it, and the node ends
                for key, row in self._engine.scan(entries.start, entries.end):
                    if rows_left <= 0 or bytes_left <= 0:
                        last = Index(entry_log.index_of(key) - 1)
                        break
                    rows_left -= 1
                    bytes_left -= len(row)

            is_complete = last == upto
            if is_complete and may_use_batch:
                entry_log.compact(out.batch, replica_set_id, last)
            elif self._writes.is_persisted(ticket):
                entry_log.compact(out.rows, replica_set_id, last)
                self._ticket = self._writes.next_rows
            else:
                return
            if is_complete:
                self.cuts.popleft()
