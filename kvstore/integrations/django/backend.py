"""TaskBackend: enqueues the tasks of Django, and returns their results."""

import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC
from typing import Any, Final
from uuid import uuid4

from django.apps import apps
from django.core import checks
from django.tasks import Task, TaskResult
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.utils import timezone

from kvstore.client.aio.view import view_of
from kvstore.client.basics.callers import open_scopes
from kvstore.client.sync.exclusive_runner import inner_of
from kvstore.client.sync.queue import Queue
from kvstore.client.sync.space import Space
from kvstore.client.sync.transaction import TransactionSpace
from kvstore.client.transactions.scopes import check_plain_call
from kvstore.core.errors import InvalidRequest
from kvstore.integrations.django.apps import KvstoreConfig
from kvstore.integrations.django.declarations import declared_task, task_of
from kvstore.integrations.django.options import BackendOptions
from kvstore.integrations.django.records import CALLS, RESULT_ID, Call, State, StoredResult, plain_json, result_of

SPARE_ATTEMPTS: Final = 10
"""Deliveries after the option ATTEMPTS, in which a worker does not run the task but stores that it has failed."""


class TaskBackend(BaseTaskBackend):  # type: ignore[misc]  # Django has no annotations
    """The BACKEND of an entry in the setting TASKS. Its methods raise the errors of a transaction."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = False  # a queue is ordered by the time at which its jobs are due

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self.settings = BackendOptions.parse(alias, self.options)

    @property
    def client(self) -> Space[Any]:
        """The client that the option CLIENT names, or else one that finds the cluster like `kvstore.connect`."""
        return self.settings.client()

    def queue(self, name: str) -> Queue[Call]:
        """Return a new object for one of the QUEUES, for example to count its jobs or to requeue its dead letters."""
        return self.client.space(codec=CALLS).queue(
            f"django:{self.alias}:{name}",
            visibility=self.settings.visibility_s,
            attempts=self.settings.attempts + SPARE_ATTEMPTS,
        )

    def enqueue(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskResult:
        # The transaction may be that of another client. A task would outlast its rollback all the same.
        for scope in filter(None, open_scopes.get()):
            check_plain_call(scope.keys, f"kvstore.integrations.django.enqueue_in(tx, {task.name}, …)")

        call = self._call_of(task, args, kwargs)
        self.client.run_transaction(self._add, call)
        return self._announce(task, call)

    def enqueue_in(
        self, tx: TransactionSpace[Any], task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> TaskResult:
        # Another client may have another cluster, where no worker would find the task.
        if not isinstance(tx, TransactionSpace) or view_of(inner_of(tx)).runtime is not view_of(self.client).runtime:
            raise InvalidRequest(
                "enqueue_in needs a transaction of the backend's client; nothing was sent: name your blocking client "
                f"in TASKS[{self.alias!r}]['OPTIONS']['CLIENT']"
            )

        call = self._call_of(task, args, kwargs)
        self._add(tx, call)
        return self._announce(task, call)

    def _call_of(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Call:
        self.validate_task(task)
        module, name = task.func.__module__, task.func.__qualname__
        declared = declared_task(module, name)
        if declared is None or declared.func is not task.func or module == "__main__":
            raise InvalidTask(
                f"a worker could not find the task {task.module_path}: declare it in a module that can be imported, "
                "with @task as its outermost decorator"
            )

        run_after = task.run_after
        if run_after is not None and timezone.is_aware(run_after):
            run_after = run_after.astimezone(UTC)  # JSON has no names of time zones
        # Views hand the id to browsers, so it is random. That of the job could be guessed.
        return Call(
            id=uuid4().hex,
            module=module,
            name=name,
            args=plain_json(args),
            kwargs=plain_json(kwargs),
            queue_name=plain_json(task.queue_name),
            enqueued_at=timezone.now(),
            run_after=run_after,
        )

    def _add(self, tx: TransactionSpace[Any], call: Call) -> None:
        delay_s = 0 if call.run_after is None else max(call.run_after.timestamp() - call.enqueued_at.timestamp(), 0)
        self.queue(call.queue_name).put(call, delay=delay_s, tx=tx)
        StoredResult(tx, self.client, self.alias, call.id).put(call, State())

    def _announce(self, task: Task, call: Call) -> TaskResult:
        result = result_of(task, call, State())
        task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        def read(tx: TransactionSpace[Any]) -> tuple[Call | None, State | None]:
            stored = StoredResult(tx, self.client, self.alias, result_id)
            return stored.call(), stored.state()

        is_id = isinstance(result_id, str) and re.match(RESULT_ID, result_id)
        call, state = self.client.run_transaction(read) if is_id else (None, None)
        if call is None or state is None:
            raise TaskResultDoesNotExist(result_id)
        return result_of(task_of(call, self.alias), call, state)

    def check(self, **kwargs: Any) -> Iterator[checks.CheckMessage]:
        """Django's system checks. They send nothing, so that commands work while the cluster is down."""
        try:
            if self.settings.client_path is not None:
                self.settings.client()
        except InvalidTaskBackend as error:
            yield checks.Error(str(error), id="kvstore.E001")

        if not apps.is_installed(KvstoreConfig.name):
            hint = f"Add {KvstoreConfig.name!r} to INSTALLED_APPS."
            yield checks.Warning("The project lacks the command kvstore_worker.", hint=hint, id="kvstore.W001")


def backend_of(backend: BaseTaskBackend) -> TaskBackend:
    """Raises InvalidTaskBackend for a backend of another kind."""
    if not isinstance(backend, TaskBackend):
        raise InvalidTaskBackend(
            f"TASKS[{backend.alias!r}] is a {type(backend).__name__}: set its BACKEND to "
            "'kvstore.integrations.django.TaskBackend'"
        )
    return backend


def enqueue_in(tx: TransactionSpace[Any], task: Task, /, *args: Any, **kwargs: Any) -> TaskResult:
    """Enqueue a task like `task.enqueue(…)`, but only if the transaction commits.

    The signal `task_enqueued` is sent at once, as `post_save` is in a transaction of Django.
    """
    return backend_of(task.get_backend()).enqueue_in(tx, task, args, kwargs)
