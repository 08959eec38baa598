"""Data file writer: a thread that writes to LMDB, one job of `disk_writer.py` at a time.

The event loop is blocked while the thread fills the transaction:

    event loop   start ─ (waits) ─┐                      ┌─ on_done ─ start the next
    thread               fill ────┴─ commit ─ begin next ─┘

The reason: py-lmdb releases the interpreter lock around every put, and a thread that needs it back from a busy event
loop queues for it. Times from start to on_done for 150-byte rows, in a tree of 100,000 others, on 2 cores:

    rows in the batch                                1          30        1000
    the thread fills, event loop busy           0.62 ms     1.8  ms      41 ms
    the event loop is blocked                   0.61 ms     1.1  ms      11 ms

All but 30 µs of these times are spent in LMDB's commit, or in the queue of a busy event loop. `put`, `putmulti` and
sorted rows cost the same. An event loop that runs Python code for milliseconds at a time can starve the thread for
seconds. So a node process sets a short `sys.setswitchinterval` (see main.py), which bounds the wait and costs nothing
measurable, even at 0.1 ms.

The event loop does not wait for jobs that cannot be filled quickly, or at all: a large batch, a map that must grow, a
full store, a range delete over thousands of rows. The thread then applies the batches one by one. It may also need
pages from the disk, so the event loop's wait has a time limit.

The journal's content was already accepted: it may use the space that is reserved for a full disk, and is never refused
together with a batch.

Urgent batches were admitted earlier, and the state in memory contains them. If the disk has no space for one, the
thread retries until there is; later batches wait. Reads continue meanwhile, and so does the journal until it is full.
"""

import asyncio
import logging
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from threading import Event
from typing import TypeGuard

from kvstore.core.errors import KvError, StorageFull, Unavailable
from kvstore.server.storage.journal import Journal
from kvstore.server.storage.write_jobs import Completion, Job, Worker, dependent_error, run_write
from kvstore.storage.engine import DiskBatch
from kvstore.storage.lmdb_engine import LmdbEngine, WriteTransaction

log = logging.getLogger("kvstore.server")

ROWS_DELETED_ON_LOOP_MAX = 2_000  # by range deletes; about 2 ms
OPERATIONS_ON_LOOP_MAX = 16_384  # a larger batch would block the event loop for 20 ms
BYTES_ON_LOOP_MAX = 16 << 20  # the same
FILL_S_MAX = 0.05
COLD_FILL_S_MAX = 0.005
DISK_FULL_RETRY_S_MIN, DISK_FULL_RETRY_S_MAX = 0.01, 0.25


class CompactionJob(Job):
    """Copies the data file without its free pages. Other jobs wait meanwhile, as for a slow disk."""

    def __init__(self) -> None:
        super().__init__()
        self.has_copy = False
        self.error: KvError | None = None
        self.ended = asyncio.Event()


class UpgradeJob(Job):
    """Adds key checksums to some rows from before format level 7."""


class DataFile:
    """Must be created on the event loop. `on_done` is called there with a job and the completions of its batches.

    The first call has an empty job and means that the thread is ready.
    """

    def __init__(
        self, engine: LmdbEngine, journal: Journal | None, on_done: Callable[[Job, list[Completion]], None]
    ) -> None:
        self._engine, self._journal, self._on_done = engine, journal, on_done
        self._loop = asyncio.get_running_loop()
        self.is_idle = False
        """Whether a job can be started."""
        self._transaction: WriteTransaction | None = None  # open and empty while idle; owned by the thread
        self._is_compacting = False
        """Whether the last job was a compaction, after which the event loop reopens the engine."""
        self._filled = Event()
        """Set by the thread for a job whose filling the event loop waits for."""
        self._closing = Event()
        self._worker: Worker[Job, list[Completion]] = Worker(
            "data-file", self._carry_out, self._on_job_done, self._open_transaction, self._end
        )
        self._worker.submit(Job())

    # ── on the event loop ──

    def start(self, job: Job) -> None:
        """Commit the job's rows. Must only be called when idle."""
        assert self.is_idle and job.rows is not None, "one job at a time, and one with rows"
        self.is_idle = False
        waits = job.is_filled_on_loop = (
            len(job.rows.operations) <= OPERATIONS_ON_LOOP_MAX and job.rows.size_bytes <= BYTES_ON_LOOP_MAX
        )
        self._filled.clear()
        self._worker.submit(job)
        if waits:
            self._filled.wait(COLD_FILL_S_MAX if self._engine.prefetcher.is_cold else FILL_S_MAX)

    def start_maintenance(self, job: CompactionJob | UpgradeJob) -> None:
        """Must only be called when idle. After a compaction, no transaction is open until the next job."""
        self.is_idle = False
        self._worker.submit(job)

    def _on_job_done(self, job: Job, completions: list[Completion]) -> None:
        self.is_idle = True
        self._on_done(job, completions)

    def close(self) -> None:
        """Finish the running job, empty the journal and end the thread. May be called on any thread, more than once."""
        self._closing.set()
        self._worker.close()

    # ── on the thread ──

    def _open_transaction(self) -> None:
        """Open the next job's transaction in advance. Waking the thread for this would double the thread switches."""
        if self._transaction is not None or self._is_compacting:
            return
        try:
            self._transaction = self._engine.begin()
        except KvError:
            self._transaction = None  # the next job reports the error

    def _abort_transaction(self) -> None:
        if self._transaction is not None:
            self._transaction.abort()
            self._transaction = None

    def _write_copy(self, job: CompactionJob) -> None:
        self._abort_transaction()
        try:
            self._engine.write_compact_copy()
            job.has_copy = True
        except KvError as error:
            job.error = error

    def _add_key_checksums(self) -> Completion:
        self._abort_transaction()
        return _timed(self._engine.add_key_checksums, [0])[0]

    def _end(self) -> None:
        """Move the journal's content to the data file at an orderly end. If that fails, the journal keeps it."""
        self._abort_transaction()
        journal = self._journal
        if journal is None:
            return
        if journal.used_bytes and not self._engine.refuses_writes:
            try:
                self._engine.commit(journal.take_over_batch())
                journal.restart()
            except KvError as error:
                log.warning("the journal keeps its rows until the next start: %s", error)
        journal.close()

    def _carry_out(self, job: Job) -> list[Completion]:
        """Commit a job's rows and return the completions. Never raises: a dead thread would report no batch."""
        self._is_compacting = isinstance(job, CompactionJob)
        if isinstance(job, CompactionJob):
            self._write_copy(job)
        if isinstance(job, UpgradeJob):
            return [self._add_key_checksums()]
        if job.rows is None:
            return []
        rows = job.rows
        is_filled = job.is_filled_on_loop and self._fill(rows)
        commit = partial(self._commit_with_retries, rows=rows, is_filled=is_filled)
        refused, duration_s, error = run_write(self._engine, "data file", commit, job)
        return job.completions(duration_s, error) if refused is None else refused

    def _fill(self, batch: DiskBatch) -> bool:
        """Apply the batch to the open transaction. Return False if the batches must be applied again.

        The event loop waits for this and is released however it ends.
        """
        try:
            if self._transaction is None or self._engine.may_have_dead_pieces:
                return False
            self._transaction.apply(batch, ROWS_DELETED_ON_LOOP_MAX)
            return True
        except Exception:
            return False  # applying the batches again reports the error
        finally:
            self._filled.set()

    def _commit_with_retries(self, job: Job, rows: DiskBatch, is_filled: bool) -> list[Completion] | None:
        """Commit rows as `_commit_rows` does, but retry urgent ones until there is space or the node ends."""
        refused = self._commit_rows(job, rows, is_filled)
        if not (rows.urgent and _is_storage_full(refused)):
            return refused
        wait_s = DISK_FULL_RETRY_S_MIN  # short, because pages that were just freed can be used after two more commits
        is_logged = False
        while _is_storage_full(refused):
            if wait_s == DISK_FULL_RETRY_S_MAX and not is_logged:
                is_logged = True
                log.error("no space for accepted writes; they wait until there is some: %s", refused[0].error)
            with suppress(RuntimeError):  # the event loop was closed
                self._loop.call_soon_threadsafe(self._engine.refresh)  # its read transaction pins freed pages
            if self._closing.wait(wait_s):
                break
            wait_s = min(2 * wait_s, DISK_FULL_RETRY_S_MAX)
            refused = self._commit_rows(job, rows, is_filled=False)
        if is_logged and not _is_storage_full(refused):
            log.warning("there is space again: writes continue")
        return refused

    def _commit_rows(self, job: Job, rows: DiskBatch, is_filled: bool) -> list[Completion] | None:
        """Commit rows. Return None if the result is the same for all, else the completion of each batch.

        Raises OutcomeUnknown or Unavailable.
        """
        transaction, self._transaction = self._transaction, None
        if transaction is not None and self._engine.refuses_writes:
            transaction.abort()
            raise Unavailable("nothing was written: the disk failed before; restart the node")
        if transaction is None or not self._commit_filled(transaction, is_filled):
            return self._commit_separately(job, rows)
        self._on_journal_taken_over(job)
        return None

    def _on_journal_taken_over(self, job: Job) -> None:
        if job.includes_journal and self._journal is not None:
            self._journal.restart()
            self._engine.deferred_bytes = 0
            job.includes_journal = False

    def _commit_filled(self, transaction: WriteTransaction, is_filled: bool) -> bool:
        """Commit the filled transaction. Return False if the batches must be applied again. Raises OutcomeUnknown."""
        try:
            if is_filled:
                transaction.commit()
            return is_filled
        except StorageFull:  # the free list itself needed pages: nothing was written
            return False
        finally:
            transaction.abort()

    def _commit_separately(self, job: Job, rows: DiskBatch) -> list[Completion]:
        """Commit all batches in one transaction or, if that is refused, one by one, so that only faulty ones fail."""
        if len(job.batches) > 1 or job.includes_journal:
            completions = self._commit_one(rows, job.tickets)
            error = completions[0].error
            if error is None:
                self._on_journal_taken_over(job)
            if error is None or not error.definite or self._engine.refuses_writes:
                return completions
            if rows.urgent and _is_storage_full(completions):
                return completions  # all of them wait for space
            if job.includes_journal and (refused := self._empty_journal(job)) is not None:
                return refused
        completions = []
        first: KvError | None = None
        for batch, ticket in zip(job.batches, job.tickets, strict=True):
            if first is not None and batch.has_puts():
                completions.append(Completion(ticket, 0.0, dependent_error(first)))
                continue
            completions += self._commit_one(batch, [ticket])
            first = first or completions[-1].error
        return completions

    def _empty_journal(self, job: Job) -> list[Completion] | None:
        """Empty the journal, so that the batches can be written one by one. Return None if that worked.

        If it failed, none of them may be written: at the next start the journal's older rows would overwrite them.
        """
        assert self._journal is not None, "nothing to hand over"
        error = self._commit_one(self._journal.take_over_batch(), [0])[0].error
        if error is None:
            self._on_journal_taken_over(job)
            return None
        return job.completions(0.0, error)

    def _commit_one(self, batch: DiskBatch, tickets: list[int]) -> list[Completion]:
        return _timed(lambda: self._engine.commit(batch), tickets)


def _timed(write: Callable[[], None], tickets: list[int]) -> list[Completion]:
    started = time.perf_counter()
    error: KvError | None = None
    try:
        write()
    except KvError as failure:
        error = failure
    duration_s = time.perf_counter() - started
    return [Completion(ticket, duration_s, error) for ticket in tickets]


def _is_storage_full(refused: list[Completion] | None) -> TypeGuard[list[Completion]]:
    return refused is not None and any(isinstance(done.error, StorageFull) for done in refused)
