"""What is stored of a task, as JSON. ALIAS is the name of its backend in the setting TASKS.

django:ALIAS:QUEUE/                the queue, whose jobs are `Call`s
django-results:ALIAS:ID/call       the same `Call`, for `get_result`
django-results:ALIAS:ID/state      its `State`; a key of its own, so that it fits beside the largest arguments
"""

import json
from datetime import datetime
from typing import Annotated, Any, Final

import msgspec
from django.tasks import TaskResult, TaskResultStatus
from django.tasks.base import Task, TaskError
from django.utils.json import normalize_json

from kvstore.client.aio.view import view_of
from kvstore.client.sync.space import Space
from kvstore.client.sync.transaction import TransactionSpace
from kvstore.client.values import codecs
from kvstore.layers.queues.job_store import lasting_ttl

RESULT_ID: Final = r"\A[0-9a-f]{32}\Z"


class Call(msgspec.Struct, frozen=True):
    """The part of a task that never changes."""

    id: Annotated[str, msgspec.Meta(pattern=RESULT_ID)]
    module: str
    name: str
    """The `__qualname__` of the task's function."""
    args: list[Any]
    kwargs: dict[str, Any]
    queue_name: str
    enqueued_at: datetime
    run_after: datetime | None


class State(msgspec.Struct):
    """The attributes of a TaskResult that workers change."""

    status: TaskResultStatus = TaskResultStatus.READY
    started_at: datetime | None = None
    last_attempted_at: datetime | None = None
    finished_at: datetime | None = None
    worker_ids: list[str] = []
    errors: list[TaskError] = []
    return_value: Any = None


CALLS: Final = codecs.typed_json(Call)
STATES: Final = codecs.typed_json(State)


def plain_json(value: Any) -> Any:
    """Return a value with only the types of JSON. Raises TypeError or ValueError if it would come back changed."""
    normal = normalize_json(value)
    plain = json.loads(json.dumps(normal, allow_nan=False))  # it also unwraps SafeString and TextChoices
    if plain != normal:
        raise TypeError("the arguments and the return value of a task are JSON, so the keys of a dict must be text")
    return plain


def result_of(task: Task, call: Call, state: State) -> TaskResult:
    fields = msgspec.structs.asdict(state)
    return_value = fields.pop("return_value")
    result = TaskResult(
        task=task,
        id=call.id,
        backend=task.backend,
        args=call.args,
        kwargs=call.kwargs,
        enqueued_at=call.enqueued_at,
        **fields,
    )
    object.__setattr__(result, "_return_value", return_value)  # as in Django's backends: it is no argument
    return result


class StoredResult:
    """The two keys of one result, in a transaction that may have begun in another keyspace or below a prefix."""

    def __init__(self, tx: TransactionSpace[Any], client: Space[Any], alias: str, result_id: str) -> None:
        view = view_of(client)
        self._client = client
        self._keys = tx.keyspace(view.keyspace).space(view.prefix).space(f"django-results:{alias}:{result_id}/")

    def call(self) -> Call | None:
        return self._keys.space(codec=CALLS).get("call")

    def state(self) -> State | None:
        return self._keys.space(codec=STATES).get("state")

    def put(self, call: Call, state: State, ttl_s: float | None = None) -> None:
        ttl_s = ttl_s or lasting_ttl(self._client.info())  # the result of an unfinished task lasts like its job
        self._keys.space(codec=CALLS).put("call", call, ttl=ttl_s)
        self._keys.space(codec=STATES).put("state", state, ttl=ttl_s)
