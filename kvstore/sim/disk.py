"""A machine's disk: an fsync takes time, waiting batches share one, and unsynced writes can be lost."""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from random import Random

from msgspec import Struct

from kvstore.core.errors import StorageFull
from kvstore.faults.units import MILLI, Micros
from kvstore.node.failpoints import AFTER_COMMIT, AFTER_JOURNAL_SYNC, BEFORE_COMMIT, BEFORE_JOURNAL_SYNC
from kvstore.sim.data_file import DataFile
from kvstore.sim.scheduler import Scheduler, between
from kvstore.storage.engine import DiskBatch
from kvstore.storage.memory_engine import MemoryEngine

JOURNAL = 0
DATA = 1
"""The journal and the data file, which are written in parallel."""

RESERVE_BYTES = 64 << 10
"""Space that a full disk keeps for deletes."""
DISK_FULL_RETRY = 250 * MILLI
"""Interval at which a write that does not fit is retried."""


class _Write(Struct, order=True):
    order: int
    batch: DiskBatch
    ticket: int
    for_journal: bool


class Disk:
    """The storage engine of one machine with the queues of its writers; calls back after each fsync.

    The journal and the data file are written in parallel. Batches of log writes go to the journal; any other batch
    waits until the journal is idle and goes to the data file, where it keeps its order among the background rows.
    `engine` shows all that was synced. The node reads the data file, which lacks the rows of the journal.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        rng: Random,
        fsync_us: tuple[Micros, Micros],
        on_synced: Callable[[int, float], None],
        on_rows: Callable[[int], None],
    ) -> None:
        self._scheduler = scheduler
        self._rng = rng
        self._on_synced = on_synced
        self._on_rows = on_rows
        self.engine = MemoryEngine()
        self.open()
        self.fsync_us = fsync_us
        self.fsyncs = 0

        self.fails_next = False
        """The next fsync will report an error."""
        self.has_failed = False
        """An fsync reported an error, so the content of the disk is unknown."""
        self.on_failed: Callable[[str], None] = _ignore_failure
        """Called when a write fails."""
        self.at_point: Callable[[str], Micros] | None = None
        """Called at each failpoint of the disk, if one is set; returns how long the disk stalls."""

        self._batches: deque[_Write] = deque()
        self._rows: deque[_Write] = deque()
        self._order = 0
        self._busy: set[int] = set()
        self._lacking: set[int] = set()
        """The files (JOURNAL, DATA) whose writes wait for room."""
        self._generation = 0
        """Rises whenever the queues are dropped, so that fsyncs that were scheduled earlier are ignored."""

    def open(self) -> DataFile:
        """Return the data file for a new process, with the rows that it recovers from the journal."""
        self._data_file = DataFile(self.engine)
        return self._data_file

    def write(self, batch: DiskBatch, ticket: int) -> None:
        """Commit the batch with the next fsync."""
        self._order += 1
        self._batches.append(_Write(self._order, batch, ticket, batch.is_for_journal))
        self._start()

    def write_rows(self, rows: DiskBatch, ticket: int) -> None:
        """Commit background rows: no reply depends on them."""
        self._order += 1
        self._rows.append(_Write(self._order, rows, ticket, for_journal=False))
        self._start()

    def _start(self) -> None:
        """Start the next write of each file, if possible."""
        rows_first = self._rows[0].order if self._rows else self._order + 1
        if self._rows and DATA not in self._busy and rows_first < self._next_for_data():
            self._sync(DATA, [self._rows.popleft()], self._rows_synced)
        if JOURNAL in self._busy or not self._batches:
            return
        if self._batches[0].for_journal:
            self._sync(JOURNAL, self._take_run(self._order + 1), self._batches_synced)
        elif DATA not in self._busy and self._batches[0].order < rows_first:
            self._busy.add(JOURNAL)  # the journal stays idle until this is done
            self._sync(DATA, self._take_run(rows_first), self._batches_synced)

    def _next_for_data(self) -> int:
        """Return the order of the next batch that does not go to the journal alone."""
        for write in self._batches:
            if not write.for_journal:
                return write.order
        return self._order + 1

    def _take_run(self, before: int) -> list[_Write]:
        """Take the batches at the head of the queue that go to the same file."""
        for_journal = self._batches[0].for_journal
        run = []
        while self._batches and self._batches[0].order < before:
            if self._batches[0].for_journal is not for_journal:
                break
            run.append(self._batches.popleft())
        return run

    def _sync(self, file: int, writes: list[_Write], then: Callable[[int, float], None]) -> None:
        self._busy.add(file)
        parts = deque(write.batch for write in writes)
        self._commit_parts(self._generation, file, parts, writes[-1].ticket, then)

    def _commit_parts(
        self, generation: int, file: int, parts: deque[DiskBatch], ticket: int, then: Callable[[int, float], None]
    ) -> None:
        """Commit the parts. On a full disk they wait for space, and so do all later writes."""
        if generation != self._generation:
            return
        self._lacking.discard(file)
        while parts:
            try:
                self.engine.commit_unsynced(parts[0], file)
            except StorageFull:
                self._lacking.add(file)
                self._scheduler.after(DISK_FULL_RETRY, self._commit_parts, generation, file, parts, ticket, then)
                return
            parts.popleft()
        took = between(self._rng, *self.fsync_us)
        if self.at_point is not None:
            took += self.at_point(BEFORE_JOURNAL_SYNC if file == JOURNAL else BEFORE_COMMIT)
        self._scheduler.after(took, self._synced, self._generation, file, ticket, took, then)

    def _synced(
        self, generation: int, file: int, ticket: int, took: Micros, then: Callable[[int, float], None]
    ) -> None:
        if generation != self._generation:
            return  # the machine lost power during that fsync

        self.fsyncs += 1
        if self.fails_next:
            self.fails_next = False
            self.has_failed = True
            self._fail(generation, "an fsync reported an error")
            return

        # As on a real disk, the node cannot read the journal's rows until a batch takes them to the data file.
        if file == JOURNAL:
            self._data_file.hide(self.engine.unsynced_keys(JOURNAL))
        elif then == self._batches_synced:
            self._data_file.take_over_journal()
        else:
            self._data_file.show(self.engine.unsynced_keys(DATA))
        self.engine.sync(file)

        if self.at_point is not None:
            stalled = self.at_point(AFTER_JOURNAL_SYNC if file == JOURNAL else AFTER_COMMIT)
            if stalled:
                self._scheduler.after(stalled, self._notify, generation, file, ticket, took + stalled, then)
                return
        self._notify(generation, file, ticket, took, then)

    def _notify(
        self, generation: int, file: int, ticket: int, took: Micros, then: Callable[[int, float], None]
    ) -> None:
        if generation != self._generation:
            return
        self._busy.discard(file)
        then(ticket, took / MILLI)
        self._start()

    def _fail(self, generation: int, reason: str) -> None:
        if generation == self._generation:
            self.on_failed(reason)

    def _batches_synced(self, ticket: int, duration_ms: float) -> None:
        self._busy.discard(JOURNAL)
        self._on_synced(ticket, duration_ms)

    def _rows_synced(self, ticket: int, _duration_ms: float) -> None:
        self._on_rows(ticket)

    def fill(self) -> None:
        """Leave no space but the reserve."""
        self.engine.size_bytes_max = self.engine.size_bytes()
        self.engine.reserve_bytes = RESERVE_BYTES

    def free_space(self) -> None:
        self.engine.size_bytes_max = None

    def lose_power(self, torn: bool) -> tuple[int, int]:
        """Drop unsynced batches; with `torn`, a drawn number of the first ones survives. Return (survived, lost)."""
        unsynced = self.engine.unsynced
        survived = self.engine.crash(self._rng) if torn else 0
        self.engine.reopen()
        lost = unsynced - survived + len(self._batches) + len(self._rows)
        self._drop_queues()
        return survived, lost

    def finish(self) -> None:
        """Sync everything that was submitted and fits, without calling back."""
        self.engine.sync()
        with suppress(StorageFull):
            for write in () if self._lacking else sorted((*self._batches, *self._rows)):
                self.engine.commit(write.batch)
        self._drop_queues()

    def wipe(self, copy: MemoryEngine | None = None) -> None:
        """Replace the disk by an empty one, or by a copy."""
        self.engine = MemoryEngine() if copy is None else copy
        self.fails_next = self.has_failed = False
        self._drop_queues()

    def _drop_queues(self) -> None:
        self._generation += 1
        self._lacking.clear()
        self._batches.clear()
        self._rows.clear()
        self._busy.clear()


def _ignore_failure(reason: str) -> None:
    """Default of `on_failed`, for a disk without a machine."""
