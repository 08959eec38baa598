"""The worker processes of a benchmark. They are started once, and can run many workloads on several stores.

The pool sends a command through each worker's pipe. The worker answers with tallies, and ends with None or the text of
an error. If the pool's process is killed, the next use of the pipe ends the worker.
"""

import multiprocessing
import signal
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from multiprocessing.connection import Connection, wait
from typing import Self

from kvstore.benchmark.record_count import RecordCount
from kvstore.benchmark.tally import Tally
from kvstore.benchmark.worker import REPORT_INTERVAL_S, OpenClient, Worker
from kvstore.benchmark.workloads import Workload
from kvstore.system.signal_handlers import signal_handler

OnProgress = Callable[[Tally], None]
"""Receives the sum of all reports so far."""


class WorkerFailed(Exception):
    """A worker could not connect or load its records, or its process ended. The pool cannot be used any more."""


class WorkerPool:
    """Processes that run during a `with` block. All methods raise WorkerFailed."""

    def __init__(self, size: int) -> None:
        self.size = size
        self._context = multiprocessing.get_context("spawn")
        self._records = RecordCount(self._context, size)
        self._pipes: list[Connection] = []

    def __enter__(self) -> Self:
        with ExitStack() as resources:
            for number in range(self.size):
                self._start(number, resources)
            self._resources = resources.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._resources.close()

    def _start(self, number: int, resources: ExitStack) -> None:
        ours, theirs = self._context.Pipe()
        self._pipes.append(resources.enter_context(ours))
        process = self._context.Process(target=_serve, args=(number, self._records, theirs), daemon=True)
        with theirs, signal_handler(signal.SIGINT, signal.SIG_IGN):  # inherited: Ctrl-C reaches only the pool
            process.start()
            resources.callback(process.join)
            resources.callback(process.kill)

    @property
    def records(self) -> int:
        """The number of records after the last load or run, with those that it inserted."""
        return self._records.acknowledged()

    def connect(self, open_client: OpenClient) -> None:
        """Give each worker a new client."""
        self._execute(partial(Worker.connect, open_client=open_client))

    def load(self, records: int, on_progress: OnProgress | None = None) -> None:
        """Write the records of the core workloads."""
        self._records.reset(records)
        self._execute(partial(Worker.load, count=records, workers=self.size), on_progress)

    def run(self, workload: Workload, records: int, seconds: float, on_progress: OnProgress | None = None) -> Tally:
        """Begin operations for `seconds` on a store with that many records, and wait for the last ones."""
        self._records.reset(records)
        return self._execute(partial(Worker.run, workload=workload, count=records, seconds=seconds), on_progress)

    def _execute(self, command: Callable[[Worker], None], on_progress: OnProgress | None = None) -> Tally:
        total = Tally()
        busy = list(self._pipes)
        for pipe in busy:
            with suppress(ConnectionError):  # `_receive` reports it
                pipe.send(command)

        while busy:
            ready = wait(busy, REPORT_INTERVAL_S)
            for pipe in [pipe for pipe in busy if pipe in ready]:
                if (tally := _receive(pipe)) is None:
                    busy.remove(pipe)
                else:
                    total.merge(tally)
            if on_progress is not None:
                on_progress(total)
        return total


def _receive(pipe: Connection) -> Tally | None:
    try:
        answer: Tally | str | None = pipe.recv()
    except EOFError, ConnectionError:
        answer = "its process has ended"
    if isinstance(answer, str):
        raise WorkerFailed(f"a worker failed: {answer}")
    return answer


def _serve(number: int, records: RecordCount, pool: Connection) -> None:
    worker = Worker(number, records, pool.send)
    with suppress(EOFError, ConnectionError):
        while True:
            command = pool.recv()
            try:
                command(worker)
            except Exception as error:
                pool.send(f"{type(error).__name__}: {error}")
            else:
                pool.send(None)
