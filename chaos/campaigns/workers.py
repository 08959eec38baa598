"""Worker processes that execute jobs, each one at a time, over a pipe of its own.

multiprocessing.Pool is not used because its workers share locks. If a worker is ended while it holds one, the other
workers and the waiting parent hang.
"""

from multiprocessing import get_context
from multiprocessing.connection import Connection, wait
from typing import Self

from chaos.campaigns.jobs import Job, JobResult, run_job, set_up_worker


class Workers:
    """A context manager that ends all worker processes on exit, even in the middle of a job."""

    def __init__(self, count: int) -> None:
        context = get_context("spawn")
        self._processes = {}
        self._jobs: dict[Connection, Job] = {}
        for _ in range(count):
            parent_end, child_end = context.Pipe()
            self._processes[parent_end] = context.Process(target=_run_worker, args=(child_end,))
            self._processes[parent_end].start()
            child_end.close()  # otherwise the end of the process could not be detected

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._processes.values():
            process.terminate()
        for process in self._processes.values():
            process.join()

    @property
    def idle(self) -> list[Connection]:
        """The workers without a job."""
        return [worker for worker in self._processes if worker not in self._jobs]

    def submit(self, worker: Connection, job: Job) -> None:
        """Send a job to an idle worker."""
        self._jobs[worker] = job
        worker.send(job)

    def wait_results(self, timeout: float) -> list[tuple[Job, JobResult]]:
        """Return the jobs finished so far, after waiting at most `timeout` seconds for the first one.

        Raises what a job has raised, and RuntimeError if a worker process has ended.
        """
        return [self._receive(worker) for worker in wait(list(self._jobs), timeout) if isinstance(worker, Connection)]

    def _receive(self, worker: Connection) -> tuple[Job, JobResult]:
        job = self._jobs.pop(worker)
        try:
            outcome = worker.recv()
        except EOFError:
            process = self._processes[worker]
            process.join()
            raise RuntimeError(f"{job}: its process has ended, exit status {process.exitcode}") from None
        if isinstance(outcome, Exception):
            raise outcome
        return job, outcome


def _run_worker(pipe: Connection) -> None:
    """Execute jobs in the worker process until it is ended."""
    set_up_worker()
    while True:
        try:
            job = pipe.recv()
        except EOFError:  # the campaign was killed
            return
        try:
            outcome: JobResult | Exception = run_job(job)
        except Exception as error:  # the parent raises it
            outcome = error
        pipe.send(outcome)
