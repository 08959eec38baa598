"""Worker: takes the jobs of a backend, runs their tasks, and stores the results.

An exception of a task is its result, as in Django's own backends. A job comes again only if no result was stored.
"""

import logging
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from traceback import format_exception
from typing import Any, Final
from uuid import uuid4

from django.db import connections
from django.tasks import DEFAULT_TASK_BACKEND_ALIAS, Task, TaskContext, TaskResultStatus, task_backends
from django.tasks.base import TaskError
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend
from django.tasks.signals import task_finished, task_started
from django.utils import timezone
from msgspec.structs import replace

from kvstore.client.sync.job import Job
from kvstore.client.sync.queue import Queue
from kvstore.client.sync.transaction import TransactionSpace
from kvstore.core.errors import CodecError, ValueTooLarge
from kvstore.integrations.django.backend import backend_of
from kvstore.integrations.django.declarations import import_tasks, task_of
from kvstore.integrations.django.records import STATES, Call, State, StoredResult, plain_json, result_of

TRACEBACK_CHARACTERS: Final = 16_000
RESULT_TIMEOUT_S: Final = 30
"""Longer than a failover, because a task runs again if its result cannot be stored."""

log = logging.getLogger("kvstore.django")


class WorkerLost(Exception):
    """The error in the result of a task whose attempts have all ended without a result."""


class Worker:
    """Runs the tasks of a backend in the setting TASKS; by default those of all its QUEUES.

    Raises InvalidTaskBackend for a backend or a queue that the setting does not have.
    """

    def __init__(self, backend: str = DEFAULT_TASK_BACKEND_ALIAS, queues: Sequence[str] = ()) -> None:
        self._backend = backend_of(task_backends[backend])
        self._settings = self._backend.settings
        allowed = self._backend.queues
        if not allowed and not queues:
            raise InvalidTaskBackend(f"TASKS[{backend!r}] allows any queue, so name those of this worker")
        if allowed and (unknown := set(queues) - allowed):
            raise InvalidTaskBackend(f"TASKS[{backend!r}]['QUEUES'] has no {unknown.pop()!r}, only {sorted(allowed)}")

        import_tasks()
        self.id = uuid4().hex
        """Its entry in the `worker_ids` of a result."""
        self._client = self._backend.client.with_options(timeout=RESULT_TIMEOUT_S)
        self._queues = [self._backend.queue(name) for name in sorted(set(queues) or allowed)]

    # --- taking jobs --------------------------------------------------------------------------------------------------

    def run(self, threads: int = 1) -> None:
        """Run tasks until `stop`, in this many threads for each queue. It outlasts outages."""
        with ThreadPoolExecutor(len(self._queues) * threads, thread_name_prefix="kvstore-worker") as pool:
            try:
                for loop in [pool.submit(self._work_off, queue) for queue in self._queues * threads]:
                    loop.result()
            finally:
                self.stop()

    def run_due(self) -> None:
        """Run tasks in the calling thread until none is due, also those that they enqueue. Raises in an outage."""
        has_found_job = True
        while has_found_job:
            has_found_job = False
            for queue in self._queues:
                if job := queue.take(timeout=0):
                    has_found_job = True
                    self._handle(job)

    def stop(self) -> None:
        """Let the running tasks end, and take no others. Any thread or signal handler may call it."""
        for queue in self._queues:
            queue.stop()

    def _work_off(self, queue: Queue[Call]) -> None:
        try:
            for job in queue:
                self._handle(job)
        finally:
            self.stop()  # after an error such as PermissionDenied, the worker must not go on with some of its queues
            connections.close_all()

    def _handle(self, job: Job[Call]) -> None:
        try:
            with job:
                _close_old_connections()
                self._attempt(job)
        except Exception:
            log.exception("attempt %d of job %s has ended with an error", job.attempt, job.id)
        finally:
            _close_old_connections()

    # --- one job ------------------------------------------------------------------------------------------------------

    def _attempt(self, job: Job[Call]) -> None:
        try:
            call = job.value
        except CodecError as error:
            job.reject(error)
            return

        task = None
        try:
            task = task_of(call, self._backend.alias)
            if job.attempt > self._settings.attempts:
                raise WorkerLost(f"no worker has stored a result in {self._settings.attempts} attempts")
        except (InvalidTask, WorkerLost) as error:
            if job.attempt < self._settings.attempts:
                raise  # during a deployment, the next worker may know the task
            self._give_up(job, call, task, error)
            return

        self._run(job, call, task)

    def _run(self, job: Job[Call], call: Call, task: Task) -> None:
        def start(tx: TransactionSpace[Any]) -> State:
            stored = self._stored(tx, call)
            before = _state_for(job, stored)
            now = timezone.now()
            state = State(TaskResultStatus.RUNNING, before.started_at or now, now)
            state.worker_ids = [*before.worker_ids, self.id]
            state.errors = before.errors
            stored.put(call, state)
            return state

        bytes_max = self._client.info().value_bytes_max
        running = self._client.run_transaction(start)
        result = result_of(task, call, running)
        task_started.send_robust(type(self._backend), task_result=result)

        try:
            context = [TaskContext(task_result=result)] if task.takes_context else []
            value = task.call(*context, *result.args, **result.kwargs)
            finished = _succeeded(running, value, bytes_max)
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            self._finish(job, call, task, _failed(running, error))  # here, because Django logs `sys.exc_info()`
        else:
            self._finish(job, call, task, finished)

    def _finish(self, job: Job[Call], call: Call, task: Task, state: State) -> None:
        def finish(tx: TransactionSpace[Any]) -> None:
            self._stored(tx, call).put(call, state, self._settings.result_ttl_s)
            job.finish(tx=tx)

        self._client.run_transaction(finish)
        task_finished.send_robust(type(self._backend), task_result=result_of(task, call, state))

    def _give_up(self, job: Job[Call], call: Call, task: Task | None, error: Exception) -> None:
        def fail(tx: TransactionSpace[Any]) -> State:
            stored = self._stored(tx, call)
            state = _failed(_state_for(job, stored), error)
            stored.put(call, state, self._settings.result_ttl_s)
            return state

        state = self._client.run_transaction(fail)
        job.reject(error)
        if task is not None:
            task_finished.send_robust(type(self._backend), task_result=result_of(task, call, state))

    def _stored(self, tx: TransactionSpace[Any], call: Call) -> StoredResult:
        return StoredResult(tx, self._client, self._backend.alias, call.id)


def _state_for(job: Job[Call], stored: StoredResult) -> State:
    """Return the state from which the holder of a job goes on. Raises LockLost if another worker has finished it."""
    state = stored.state()
    if state is None or state.finished_at is not None:
        job.extend()  # it succeeds for a requeued dead letter, but not in a worker that was paused for too long
    return state or State()


def _succeeded(running: State, value: Any, bytes_max: int) -> State:
    """Raises if the value cannot be stored. That fails the task, because another attempt would end in the same way."""
    now = timezone.now()
    state = replace(running, status=TaskResultStatus.SUCCESSFUL, finished_at=now, return_value=plain_json(value))
    if (size := len(STATES.encode(state))) > bytes_max:
        raise ValueTooLarge(size=size, limit=bytes_max)
    return state


def _failed(state: State, error: BaseException) -> State:
    kind = type(error)
    # The end has the message. A file name may have put lone surrogates there, which JSON cannot store.
    traceback = "".join(format_exception(error))[-TRACEBACK_CHARACTERS:].encode(errors="backslashreplace").decode()
    entry = TaskError(exception_class_path=f"{kind.__module__}.{kind.__qualname__}", traceback=traceback)
    return replace(state, status=TaskResultStatus.FAILED, finished_at=timezone.now(), errors=[*state.errors, entry])


def _close_old_connections() -> None:
    """Do what Django does around a request. An open `atomic` block is that of a test, which needs its connection."""
    for connection in connections.all(initialized_only=True):
        if not connection.in_atomic_block:
            connection.close_if_unusable_or_obsolete()
