"""The prefetcher of LMDB (`storage/prefetch.py`): threads read rows ahead of the event loop, to take the page faults.

py-lmdb releases the interpreter lock while it searches the tree and touches the pages of a value, so the event loop
runs meanwhile. The kernel's count of major faults shows whether a read has waited for the disk.

A load is a set of rows that the node is about to read. A thread works on it for one *turn*, in a read transaction of
its own. There are three queues:

    new         a turn ends at its first fault, so rows that are in memory never queue behind those that are not
    slow        loads that have faulted share `SLOW_THREADS`; small ones pass large ones that came shortly before
    background  `BACKGROUND_THREADS`; while other loads need the disk, one thread, with pauses

The threads start when the engine first turns cold, which is when the event loop has had to wait for the disk.
"""

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from heapq import heappop, heappush
from itertools import islice
from math import ceil
from threading import Condition, Lock, Thread
from time import monotonic, sleep
from typing import Final

import lmdb

from kvstore.storage.lmdb_engine.row_reader import Items, RowReader
from kvstore.storage.prefetch import Keys, Load, Prefetcher, Rows, Span
from kvstore.system.processes import major_faults

THREADS: Final = 16
SLOW_THREADS: Final = 8
BACKGROUND_THREADS: Final = 4
TURN_FAULTS: Final = 16
COLD_S: Final = 3.0
READS_PER_FAULT: Final = 500
COLD_READS_MAX: Final = 20_000
"""The engine stays cold for at most COLD_S after a fault, and for READS_PER_FAULT reads of the threads for each fault,
up to this limit. If faults are rarer, they cost the event loop less than reading every row twice.
"""
YIELD_S: Final = 0.5
"""Background loads yield for this long after a fault of another load."""
PAUSE_FACTOR: Final = 4
PAUSE_S_MAX: Final = 0.05
"""The pause after a turn that yields, as a multiple of its duration, and its limit."""
SECOND_PASS_S: Final = 0.25
"""A load that took longer is read once more, because its first pages may have been evicted again."""
STEP_WAIT_S_MAX: Final = 0.002
SAMPLE_STRIDE: Final = 128
"""A sample has one row in this many."""
SPAN_ROWS: Final = 256
"""What a span counts at most in the size of a load."""


class _QueuedLoad(Load):
    def __init__(self, items: Items) -> None:
        super().__init__()
        self.items = items
        """The row keys and spans that no thread has taken."""
        self.size = sum(min(item.rows_max, SPAN_ROWS) if isinstance(item, Span) else 1 for item in items)
        self.second_pass = list(items)
        self.began = monotonic()
        self.rank = 0
        """The faults of all loads before its arrival, plus its size."""
        self.turns = 0
        """The threads that work on it."""
        self.is_in_heap = False

    def __lt__(self, other: "_QueuedLoad") -> bool:
        return self.rank < other.rank

    @property
    def has_work(self) -> bool:
        return bool(self.items) and not self.is_cancelled


class _SharedQueue:
    """Loads by their rank. Several threads may work on the first one."""

    def __init__(self) -> None:
        self._heap: list[_QueuedLoad] = []
        self.turns = 0

    def add(self, load: _QueuedLoad) -> None:
        if not load.is_in_heap:
            load.is_in_heap = True
            heappush(self._heap, load)

    def first(self) -> _QueuedLoad | None:
        while self._heap and not self._heap[0].has_work:
            heappop(self._heap).is_in_heap = False
        return self._heap[0] if self._heap else None


class PageLoader(Prefetcher):
    """`load` and `update` belong to the thread of the event loop. It stays warm until `on_done` is set."""

    def __init__(
        self, begin: Callable[[], "lmdb.Transaction[memoryview]"], checksums_end: Callable[[], bytes], step_lock: Lock
    ) -> None:
        """`begin` returns a new read transaction that does not copy values, and `checksums_end` the key before which
        rows have key checksums. `step_lock` is held during steps.
        """
        super().__init__()
        self._begin = begin
        self._checksums_end = checksums_end
        self._step_lock = step_lock
        self.on_done: Callable[[], None] | None = None
        """Called on a loading thread when a load is done."""

        self.faults = 0
        """The major faults of the loading threads."""
        self.loop_faults = major_faults()
        """Those of the event loop's thread."""
        self._cold_until = 0.0
        self._cold_reads_left = 0
        self._yields_until = 0.0

        self._changed = Condition()
        self._new: deque[_QueuedLoad] = deque()
        self._slow = _SharedQueue()
        self._background = _SharedQueue()
        self._threads: list[Thread] = []
        self._turns = 0
        self._pauses = 0
        self._is_closed = False

    def load(self, rows: Rows, *, is_background: bool = False) -> Load | None:
        rows = list(rows)
        if rows and not self.is_cold:
            self._read_sample(rows)
        self.update()
        if not self.is_cold:
            return None

        items: Items = deque()
        for each in rows:
            items.extend(each.to_rows(each.keys) if isinstance(each, Keys) else [each])
        if not items:
            return None

        load = _QueuedLoad(items)
        load.rank = self.faults + load.size
        with self._changed:
            if is_background:
                self._background.add(load)
            else:
                self._new.append(load)
            self._changed.notify()
        return load

    def update(self) -> None:
        """Turn cold if this thread has waited for the disk since the last call, and warm if faults have become rare."""
        faults = major_faults()
        if faults != self.loop_faults and self.on_done is not None:
            with self._changed:
                self._count(faults - self.loop_faults, reads=0)
            self._start_threads()
        self.loop_faults = faults
        expects_faults = self._cold_reads_left > 0 and monotonic() < self._cold_until
        self.is_cold = bool(self._threads) and (self._slow.turns > 0 or expects_faults)

    def _count(self, faults: int, reads: int) -> None:
        left = self._cold_reads_left + READS_PER_FAULT * faults - reads
        self._cold_reads_left = max(0, min(left, COLD_READS_MAX))
        if faults:
            self._cold_until = monotonic() + COLD_S

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Keep the threads out of LMDB. It waits until each has read its present row."""
        with self._changed:
            self._pauses += 1
            self._changed.wait_for(lambda: not self._turns)
        try:
            yield
        finally:
            with self._changed:
                self._pauses -= 1
                self._changed.notify_all()

    def close(self) -> None:
        """End the threads. Unfinished loads are never done."""
        with self.paused():
            self._is_closed = True
        for thread in self._threads:
            thread.join()

    def _read_sample(self, rows: list[Keys | Span]) -> None:
        """Read a few of the rows, until the first fault. It counts as a turn: outside a step, the map may move."""
        sample: Items = deque()
        skipped = 0
        for each in rows:
            if isinstance(each, Span):
                sample.append(_sample_of(each))
                continue
            if skipped < len(each.keys):
                sample.extend(each.to_rows(each.keys[skipped::SAMPLE_STRIDE]))
            skipped = (skipped - len(each.keys)) % SAMPLE_STRIDE

        with self._changed:
            if self._pauses:
                return
            self._turns += 1

        try:
            self._read(sample, lambda: major_faults() != self.loop_faults)
        finally:
            with self._changed:
                self._turns -= 1
                if self._pauses:
                    self._changed.notify_all()

    def _start_threads(self) -> None:
        with suppress(RuntimeError):  # the process may start no more threads
            while len(self._threads) < THREADS:
                thread = Thread(target=self._run, name="kvstore-page-loader", daemon=True)
                thread.start()
                self._threads.append(thread)

    # ── on the loading threads ──

    def _run(self) -> None:
        while turn := self._begin_turn():
            load, queue = turn
            began = monotonic()
            faults, reads = self._take_turn(load, 1 if queue is None else TURN_FAULTS)
            if faults and queue is not self._background:
                self._yields_until = monotonic() + YIELD_S
            elif faults and began < self._yields_until:
                sleep(min(PAUSE_S_MAX, PAUSE_FACTOR * (monotonic() - began)))
            if self._end_turn(load, queue, faults, reads) and self.on_done is not None:
                self.on_done()

    def _begin_turn(self) -> tuple[_QueuedLoad, _SharedQueue | None] | None:
        """Wait for work. Return a load and its queue (None: it is new), or None when the engine is closed."""
        with self._changed:
            while not self._is_closed:
                if self._pauses or (turn := self._next_turn()) is None:
                    self._changed.wait()
                    continue
                load, queue = turn
                self._turns += 1
                load.turns += 1
                if queue is None:
                    self._new.popleft()
                else:
                    queue.turns += 1
                if self._next_turn() is not None:
                    self._changed.notify()
                return turn
        return None

    def _next_turn(self) -> tuple[_QueuedLoad, _SharedQueue | None] | None:
        """Each shared queue gets one thread before new loads get any, so that a stream of these starves neither."""
        slow_max = 1 if self._new else SLOW_THREADS
        background_max = 1 if self._new or monotonic() < self._yields_until else BACKGROUND_THREADS
        for queue, turns_max in (self._slow, slow_max), (self._background, background_max):
            if queue.turns < turns_max and (load := queue.first()) is not None:
                return load, queue
        return (self._new[0], None) if self._new else None

    def _take_turn(self, load: _QueuedLoad, faults_max: int) -> tuple[int, int]:
        """Read rows of a load. Return the number of faults, and that of reads: single rows, and pages of spans."""
        before = major_faults()
        reads = 0

        def must_stop() -> bool:
            nonlocal reads
            reads += 1
            # A step gives up the interpreter lock at each of its reads, and would queue behind all threads for it.
            if self._step_lock.locked() and self._step_lock.acquire(timeout=STEP_WAIT_S_MAX):
                self._step_lock.release()
            return self._pauses > 0 or load.is_cancelled or major_faults() - before >= faults_max

        self._read(load.items, must_stop)
        return major_faults() - before, reads

    def _end_turn(self, load: _QueuedLoad, queue: _SharedQueue | None, faults: int, reads: int) -> bool:
        """Return whether the load is done."""
        with self._changed:
            self._turns -= 1
            load.turns -= 1
            if queue is not None:
                queue.turns -= 1
            self.faults += faults
            self._count(faults, reads)

            if not (load.turns or load.items) and monotonic() - load.began > SECOND_PASS_S:
                load.items.extend(load.second_pass)
                load.second_pass.clear()
            if load.has_work:
                (queue or self._slow).add(load)
            if self._pauses:
                self._changed.notify_all()

            load.is_done = not (load.turns or load.has_work)
            return load.is_done

    def _read(self, items: Items, must_stop: Callable[[], bool]) -> None:
        """Take items and read their rows. After an error the rest is left to the step, which reports it."""
        try:
            with self._begin() as transaction:
                RowReader(transaction, self._checksums_end(), items, must_stop).run()
        except Exception:  # `refers_to` decodes rows that may be damaged
            items.clear()


def _sample_of(span: Span) -> Span:
    """Return the beginning of a span. Of the rows that it refers to, only a sample is read, too."""
    refers_to = span.refers_to
    return span._replace(
        rows_max=ceil(span.rows_max / SAMPLE_STRIDE),
        bytes_max=ceil(span.bytes_max / SAMPLE_STRIDE),
        refers_to=refers_to and (lambda key, row: islice(refers_to(key, row), 0, None, SAMPLE_STRIDE)),
    )
