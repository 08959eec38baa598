"""Jobs of the disk writer: groups batches that are written together and routes them to the journal or the data file.

`Worker` is a thread that runs jobs one by one and reports each to the event loop.
"""

import logging
import threading
import time
from asyncio import get_running_loop
from collections import deque
from collections.abc import Callable
from queue import Empty, SimpleQueue

import msgspec

from kvstore.core.errors import KvError, OutcomeUnknown, StorageFull, Unavailable
from kvstore.server.storage.journal import Journal
from kvstore.storage.engine import ROW_KEY_BYTES_MAX, DiskBatch, RowChange
from kvstore.storage.lmdb_engine import LmdbEngine

log = logging.getLogger("kvstore.server")

MERGED_OPERATIONS_MAX = 4_096
MERGED_BYTES_MAX = 16 << 20


class Completion(msgspec.Struct, frozen=True):
    """The result of one batch: durable, or failed with `error`. `duration_s` is that of the shared commit."""

    ticket: int
    duration_s: float
    error: KvError | None = None


class QueuedBatch(msgspec.Struct, frozen=True):
    """A batch whose writing has not started. `order` numbers everything that was submitted."""

    order: int
    batch: DiskBatch
    ticket: int
    for_journal: bool


class Job:
    """Batches that are written together."""

    __slots__ = (
        "batches",
        "for_journal",
        "includes_journal",
        "is_filled_on_loop",
        "operations",
        "order",
        "record",
        "rows",
        "size_bytes",
        "tickets",
    )

    def __init__(self, order: int = 0, for_journal: bool = False) -> None:
        self.order = order
        """The order of the first batch."""
        self.for_journal = for_journal
        """Whether its batches consist of log writes, such as log entries and votes (see `DiskBatch`)."""
        self.batches: list[DiskBatch] = []
        self.tickets: list[int] = []
        self.size_bytes = 0
        self.record: bytes | None = None
        """The record that is written to the journal; None if the job is for the data file."""
        self.operations: list[RowChange] = []
        """The operations in `record`."""
        self.rows: DiskBatch | None = None
        """The rows that are written to the data file otherwise."""
        self.includes_journal = False
        """Whether `rows` includes everything that the journal holds."""
        self.is_filled_on_loop = False
        """Whether the event loop waits until `rows` are in a transaction."""

    def merge(self) -> DiskBatch:
        if len(self.batches) == 1:
            return self.batches[0]
        merged = DiskBatch()
        for batch in self.batches:
            merged.extend(batch)
        return merged

    def completions(self, duration_s: float, error: KvError | None) -> list[Completion]:
        """Return the same result for all batches."""
        return [Completion(ticket, duration_s, error) for ticket in self.tickets]


def next_job(waiting: deque[QueuedBatch], before: int) -> Job:
    """Remove the first waiting batch, and those behind it that can be written with it.

    They must be for the same file, have an order below `before`, and together fit the size limits.
    """
    first = waiting[0]
    job, operations = Job(first.order, first.for_journal), 0
    while waiting:
        write = waiting[0]
        operations += len(write.batch.operations)
        size_bytes = job.size_bytes + write.batch.size_bytes
        too_large = operations > MERGED_OPERATIONS_MAX or size_bytes > MERGED_BYTES_MAX
        other = write.for_journal is not job.for_journal or write.order >= before
        if job.batches and (too_large or other):
            break
        waiting.popleft()
        job.batches.append(write.batch)
        job.tickets.append(write.ticket)
        job.size_bytes = size_bytes
    return job


def route(job: Job, engine: LmdbEngine, journal: Journal | None) -> None:
    """Prepare a job for the journal, or for the data file together with all that the journal holds.

    Log writes go to the data file, too, if the journal has no space for them, or if the data file might have no space
    to take them over later. In the second case they are refused now, and not after they were acknowledged.
    """
    batch = job.merge()
    if journal is None:
        job.rows = batch
        return
    if job.for_journal and engine.can_defer(batch.size_bytes, batch.urgent):
        job.record = _encode_record(journal, batch)
        if job.record is not None:
            job.operations = batch.operations
            return
    job.includes_journal = journal.used_bytes > 0
    job.rows = journal.take_over_batch(batch) if job.includes_journal else batch


def _encode_record(journal: Journal, batch: DiskBatch) -> bytes | None:
    """Encode a record. Return None if it does not fit or the batch is invalid; the data file then reports the error."""
    for key, _, _ in batch.operations:
        if not 0 < len(key) <= ROW_KEY_BYTES_MAX:
            return None
    try:
        return journal.next_record(batch.operations)
    except TypeError, OverflowError:
        return None


def dependent_error(first: KvError) -> KvError:
    """Return the error for a batch that relies on an earlier one, which was refused."""
    error_class = StorageFull if isinstance(first, StorageFull) else Unavailable
    return error_class(f"nothing was written, because a batch before this one was refused: {first}")


def run_write[R](
    engine: LmdbEngine, file: str, write: Callable[[Job], R], job: Job
) -> tuple[R | None, float, KvError | None]:
    """Run `write` for a job and return its result, its duration in seconds and its error. Never raises.

    After an unexpected exception the state of the file is unknown, so the engine takes no more writes.
    """
    started = time.perf_counter()
    written: R | None = None
    error: KvError | None = None
    try:
        written = write(job)
    except KvError as failure:
        log.error("%s", failure)
        error = failure
    except Exception as failure:
        log.exception("the disk writer failed")
        engine.refuse_writes(f"writing the {file} failed ({failure!r})")
        error = OutcomeUnknown(f"writing the {file} failed, whether the batch is on disk is unknown: {failure!r}")
    return written, time.perf_counter() - started, error


# ── worker thread ─────────────────────────────────────────────────────────────────────────────────────────────────────


class Worker[J, R]:
    """Must be created on the event loop, where `on_done` gets each job and its result. `work` must not raise.

    `begin` runs on the thread at its start and after each job, before `on_done` is called. `end` runs on the thread
    last.
    """

    def __init__(
        self,
        name: str,
        work: Callable[[J], R],
        on_done: Callable[[J, R], None],
        begin: Callable[[], None] | None = None,
        end: Callable[[], None] | None = None,
    ) -> None:
        self._work, self._on_done, self._begin, self._end = work, on_done, begin, end
        self._loop = get_running_loop()
        self._jobs: SimpleQueue[J | None] = SimpleQueue()
        self._results: SimpleQueue[tuple[J, R]] = SimpleQueue()
        self._is_awaited = False
        """Whether the event loop waits for the next result in `wait`."""
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def submit(self, job: J) -> None:
        """Run a job. The next one may be passed after `on_done` was called for this one."""
        self._jobs.put(job)

    def wait(self, seconds: float) -> None:
        """Let the event loop wait for the running job, up to `seconds`. If it is done by then, `on_done` is called now.

        This saves the time to wake the loop. It is for loops that have nothing else to do.
        """
        self._is_awaited = True
        try:
            found = self._results.get(timeout=seconds)
        except Empty:
            self._is_awaited = False
            self._deliver()  # a result that came before the line above
        else:
            self._is_awaited = False
            self._on_done(*found)

    def _deliver(self) -> None:
        if not self._results.empty():  # otherwise `wait` has taken it
            self._on_done(*self._results.get_nowait())

    def close(self) -> None:
        """Finish the running job and end the thread. May be called on any thread, more than once."""
        self._jobs.put(None)
        self._thread.join()

    def _run(self) -> None:
        if self._begin is not None:
            self._begin()
        while (job := self._jobs.get()) is not None:
            result = self._work(job)
            if self._begin is not None:
                self._begin()
            self._results.put((job, result))
            if self._is_awaited:
                continue
            try:
                self._loop.call_soon_threadsafe(self._deliver)
            except RuntimeError:
                log.warning("the event loop was closed before %s: a job is unanswered", self._thread.name)
        if self._end is not None:
            self._end()
