"""Disk writer: makes batches durable on two threads, with one fsync for all that are waiting (group commit).

    submit       ─ log writes ────────────────────▶ journal ───┬─────────▶ on_done
                 └ batches with other writes ─────▶ data file ─┘
    submit_rows  ─ rows that the log contains ────▶ data file ───────────▶ on_rows_done

A write to the journal takes a third of the time of one to the data file, so the writes that clients wait for go there
(`storage/journal.py` describes why that is safe). Flushes of applied values, which write far more, go to the data file
in parallel. Batches become durable in the order in which they were submitted: a batch for the data file waits until the
journal is idle, and keeps its place among the rows. Rows in the journal cannot be read through the engine, and a flush
does not take them along. So a replica keeps log entries in memory until it finds them in the data file. It reads its
hard state only when it is opened, and the ledger of values that conflicts have dropped keeps its rows in memory as
well.

A batch for the data file takes the journal's rows along, and all later batches wait for that commit. To keep it short,
the rows are copied to the data file in the background whenever half a megabyte has accumulated.

The event loop never waits for an fsync without a time limit, so reads, heartbeats and deadlines continue while the disk
stalls. Writing the journal on the loop would save only 3 % of the CPU time of a single put, and no latency.

Refusals. A batch that finds the store full is refused with StorageFull. Batches that were submitted after it, before
the refusal was known, are refused as well if they put anything: a log entry must not become durable without the one
before it. Batches that only delete are accepted. The same holds for every other definite refusal.

After a failed fsync the content of the disk is unknown, and a second fsync would wrongly succeed: the kernel reports an
error once and drops the pages. So the batch ends in OutcomeUnknown, and the writer refuses everything afterwards.
"""

from asyncio import get_running_loop
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from threading import Lock

from kvstore.core.errors import KvError, OutcomeUnknown, Unavailable
from kvstore.server.storage.journal import Journal
from kvstore.server.storage.lmdb_writer import CompactionJob, DataFile, UpgradeJob
from kvstore.server.storage.write_jobs import (
    Completion,
    Job,
    QueuedBatch,
    Worker,
    dependent_error,
    next_job,
    route,
    run_write,
)
from kvstore.storage.engine import DiskBatch
from kvstore.storage.lmdb_engine import LmdbEngine

NO_ORDER = 1 << 62
"""Later than the `order` of every batch."""
COPY_BYTES_MIN = 512 << 10
"""The journal's rows are copied to the data file when they have this size."""
COPY_FREE_BYTES_MIN = 64 << 20
"""With less free space they stay in the journal, where a compaction may drop them before they take any."""
UPGRADE_PAUSE_FACTOR = 4
"""The pause after each `UpgradeJob`, as a multiple of its duration."""
UPGRADE_RETRY_S = 10.0
CompletionHandler = Callable[[list[Completion]], None]


class DiskWriter:
    """Must be created on the event loop. `on_done` is called there with the completed batches, in their order."""

    def __init__(
        self,
        engine: LmdbEngine,
        on_done: CompletionHandler,
        journal: Journal | None = None,
        on_rows_done: CompletionHandler | None = None,
    ) -> None:
        """Without a journal everything goes to the data file. The journal is closed with the writer."""
        self._engine, self._journal = engine, journal
        self._on_done, self._on_rows_done = on_done, on_rows_done or on_done
        self._batches: deque[QueuedBatch] = deque()
        self._rows: deque[QueuedBatch] = deque()
        self._waiting_bytes = 0
        self._order = 0
        self._job: Job | None = None
        """The batches that are being written. There is one such job at a time."""
        self._data_file_job: Job | None = None
        """`_job`, while it waits for the data file."""
        self._copy_job: Job | None = None
        """The job that copies rows of the journal to the data file."""
        self._compaction: CompactionJob | None = None
        self._is_upgrade_paused = False
        self._is_closed = False
        self._start_lock = Lock()
        """Held while a job is started. `close` waits for it, because the data file's thread then ends the
        transaction that the event loop is filling.
        """
        self._data_file = DataFile(engine, journal, self._on_data_file)
        self._appender: Worker[Job, tuple[None, float, KvError | None]] | None = None
        if journal is not None:
            append = partial(run_write, engine, "journal", self._write_record)
            try:
                self._appender = Worker("journal", append, self._on_journal)
            except RuntimeError:  # no thread is left; the engine cannot be closed while the other one runs
                self._data_file.close()
                raise

    # ── submission ──

    def submit(self, batch: DiskBatch, ticket: int) -> None:
        """Commit a batch after those that were submitted before it; `on_done` reports its ticket.

        Raises Unavailable after `close`.
        """
        self._batches.append(self._enqueued(batch, ticket, self._journal is not None and batch.is_for_journal))
        self._waiting_bytes += batch.size_bytes
        self._start()

    def submit_rows(self, rows: DiskBatch, ticket: int) -> None:
        """Commit rows of replicas' states; `on_rows_done` reports their ticket. See `Environment.write_rows`."""
        self._rows.append(self._enqueued(rows, ticket, for_journal=False))
        self._start()

    async def compact(self) -> None:
        """Compact the data file, or wait for the compaction that runs. Reads and the journal continue meanwhile.

        Raises KvError. If the engine refuses writes then, it cannot be used any more.
        """
        job = self._compaction = self._compaction or CompactionJob()
        self._start()
        await job.ended.wait()
        if job.error is not None:
            raise job.error

    def _enqueued(self, batch: DiskBatch, ticket: int, for_journal: bool) -> QueuedBatch:
        if self._is_closed:
            raise Unavailable("the disk writer is closed")
        self._order += 1
        return QueuedBatch(self._order, batch, ticket, for_journal)

    @property
    def waiting(self) -> int:
        """Number of batches whose writing has not started; rows do not count."""
        return len(self._batches)

    @property
    def waiting_bytes(self) -> int:
        return self._waiting_bytes

    def wait(self, seconds: float) -> None:
        """Wait up to `seconds` for the journal, if it is writing; see `Worker.wait`."""
        if self._appender is not None and self._job is not None and self._job.rows is None:
            self._appender.wait(seconds)

    def close(self) -> None:
        """Finish the running jobs and end the threads. Waiting batches are dropped without a completion.

        May be called on any thread; blocks for a commit or two. The engine may be closed afterwards.
        """
        with self._start_lock:
            self._is_closed = True
        if self._appender is not None:
            self._appender.close()
        self._data_file.close()

    # ── start of jobs ──

    def _start(self) -> None:
        """Start every job that can start."""
        with self._start_lock:
            if self._is_closed:
                return
            if self._compaction is not None and self._data_file.is_idle:
                self._data_file.start_maintenance(self._compaction)
            if self._engine.needs_key_checksums and not self._is_upgrade_paused and self._data_file.is_idle:
                self._is_upgrade_paused = True
                self._data_file.start_maintenance(UpgradeJob())
            if self._job is None and self._data_file.is_idle:
                self._copy_journal()
            if self._job is None and self._batches and (self._batches[0].for_journal or self._data_file.is_idle):
                self._begin_job()
            if self._data_file.is_idle and (self._rows or self._data_file_job is not None):
                self._start_data_file()

    def _copy_journal(self) -> None:
        """Start a copy of the journal's rows to the data file, if they are many."""
        journal = self._journal
        if journal is None or journal.pending.size_bytes < COPY_BYTES_MIN or journal.copying:
            return
        if self._engine.free_bytes() >= COPY_FREE_BYTES_MIN:
            job = self._copy_job = Job()
            job.rows = journal.begin_copy()
            job.batches, job.tickets = [job.rows], [0]
            self._data_file.start(job)

    def _begin_job(self) -> None:
        """Start the next batches. Batches for the data file wait for rows that were submitted before them."""
        rows_first = self._rows[0].order if self._rows else NO_ORDER
        for_journal = self._batches[0].for_journal
        if not for_journal and rows_first < self._batches[0].order:
            return
        job = self._job = next_job(self._batches, NO_ORDER if for_journal else rows_first)
        self._waiting_bytes -= job.size_bytes
        route(job, self._engine, self._journal)
        if job.record is None:
            self._data_file_job = job
        else:
            assert self._appender is not None, "a record without a journal"
            self._appender.submit(job)

    def _start_data_file(self) -> None:
        """Write batches or rows, whichever were submitted first."""
        if self._rows and self._rows[0].order < self._order_of_next_batch():
            job = next_job(self._rows, before=self._order_of_next_batch())
            job.rows = job.merge()
            self._data_file.start(job)
        elif self._data_file_job is not None:
            job, self._data_file_job = self._data_file_job, None
            self._data_file.start(job)

    def _order_of_next_batch(self) -> int:
        """Return the order of the next batch for the data file."""
        if self._job is not None and self._job.rows is not None:
            return self._job.order
        return next((write.order for write in self._batches if not write.for_journal), NO_ORDER)

    # ── completion ──

    def _on_journal(self, job: Job, result: tuple[None, float, KvError | None]) -> None:
        _, duration_s, error = result
        self._end_job(job.completions(duration_s, error))

    def _on_data_file(self, job: Job, completions: list[Completion]) -> None:
        if not self._is_closed:
            with suppress(KvError):  # the job must end; the next read tries again
                self._engine.refresh()
        if job is self._job:
            self._end_job(completions)
            return
        if isinstance(job, CompactionJob):
            self._end_compaction(job)
            return
        if job is self._copy_job:
            self._end_copy(completions[0].error)
            return
        self._start()
        if isinstance(job, UpgradeJob):
            self._end_upgrade(completions[0])
        elif completions:
            self._on_rows_done(completions)

    def _end_upgrade(self, done: Completion) -> None:
        """Continue after a pause. If the disk has failed, the next write reports it."""
        pause_s = UPGRADE_PAUSE_FACTOR * done.duration_s if done.error is None else UPGRADE_RETRY_S
        get_running_loop().call_later(pause_s, self._resume_upgrade)

    def _resume_upgrade(self) -> None:
        self._is_upgrade_paused = False
        self._start()

    def _end_compaction(self, job: CompactionJob) -> None:
        with self._start_lock:
            try:
                if self._is_closed:  # the data file has taken over the journal since the copy was made
                    job.error = Unavailable("nothing was changed: the node is stopping")
                elif job.has_copy:
                    self._engine.switch_to_copy()
            except KvError as error:
                job.error = error
        self._compaction = None
        job.ended.set()
        self._start()

    def _end_copy(self, error: KvError | None) -> None:
        """Handle the end of a copy. If the disk has failed, the next write reports it."""
        assert self._journal is not None, "a copy without a journal"
        self._copy_job = None
        with self._start_lock:
            if error is None and not self._is_closed:  # after `close` the data file's thread owns the journal
                self._journal.end_copy()
                self._engine.deferred_bytes = self._journal.deferred_bytes
        self._start()

    def _end_job(self, completions: list[Completion]) -> None:
        self._job = None
        refusals = [done.error for done in completions if done.error is not None and done.error.definite]
        if refusals and not self._is_closed:
            completions = completions + self._refuse_waiting(refusals[0])
        self._start()  # start the next write first, because reporting takes longer
        self._on_done(completions)

    def _refuse_waiting(self, first: KvError) -> list[Completion]:
        """Refuse waiting batches that rely on a refused one. Batches that only delete stay."""
        refused = []
        kept: deque[QueuedBatch] = deque()
        for write in self._batches:
            if write.batch.has_puts():
                self._waiting_bytes -= write.batch.size_bytes
                refused.append(Completion(write.ticket, 0.0, dependent_error(first)))
            else:
                kept.append(write)
        self._batches = kept
        return refused

    # ── on the journal's thread ──

    def _write_record(self, job: Job) -> None:
        """Append the record. Raises OutcomeUnknown, after which nothing is written any more, or Unavailable."""
        journal = self._journal
        assert journal is not None and job.record is not None, "a record without a journal"
        if self._engine.refuses_writes:
            raise Unavailable("nothing was written: the disk failed before; restart the node")
        try:
            journal.append(job.record, job.operations)
        except OutcomeUnknown as error:
            self._engine.refuse_writes(str(error))
            raise
        self._engine.deferred_bytes = journal.deferred_bytes
