"""Clients that record every call: the request, the result, the times, and the node that replied."""

from collections import Counter
from collections.abc import Awaitable, Callable, Hashable, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import NamedTuple

from chaos.history import REFUSED, HistoryRecorder, Outcome
from chaos.runner.retry_log import RetryLog
from kvstore.client.api.client import AsyncClient
from kvstore.client.api.space import AsyncSpace
from kvstore.client.values.records import Receipt
from kvstore.clocks.vector_clocks import VectorClock
from kvstore.core.errors import KvError, NotFound, PreconditionFailed, TransactionConflict

_RESULTS = (NotFound, PreconditionFailed)
"""Errors that are always results of an executed operation: a late copy of the request gets the same one."""
_REFUSALS = (*_RESULTS, TransactionConflict)
"""A leader may also refuse a transaction because of a lock, without a log entry. That error names the operation."""


class CallResult(NamedTuple):
    """The result of a call."""

    output: Hashable = None
    receipt: Receipt | None = None
    clock: VectorClock | None = None
    """The vector clock that was returned. Only reports use it."""


@dataclass(slots=True)
class Calls:
    """All calls of a run."""

    now: Callable[[], float]
    history: HistoryRecorder = field(default_factory=HistoryRecorder)
    errors: Counter[str] = field(default_factory=Counter)
    """Number of errors, by the name of their class."""
    unknown_writes: dict[int, KvError] = field(default_factory=dict)
    """Errors of writes that may have happened, by their index in the history."""
    repeats_requests: bool = False
    """Whether the network may deliver a request twice. Then a write may happen after it was refused."""
    unrecorded: Counter[str] = field(default_factory=Counter)
    """Number of calls that are not in the history, by kind and outcome."""
    on_end: Callable[[Outcome, str], None] = lambda outcome, error: None
    """Receives the outcome of each call, and the name of its error."""
    on_error: Callable[[KvError], None] = lambda error: None
    """Receives each error."""


class Request(NamedTuple):
    """An operation as it is recorded."""

    kind: str
    key: Hashable
    input: Hashable


@dataclass(slots=True)
class RecordingClient:
    """One client, which makes one call at a time."""

    name: str
    client: AsyncClient
    keyspace: str
    rng: Random
    calls: Calls
    is_read_only: bool = False
    is_final: bool = False
    """Whether its calls are final reads."""
    is_on_device: bool = False
    """Whether it uses an offline leader, whose one replica answers all its reads."""
    retries: RetryLog = field(default_factory=RetryLog)

    @property
    def db(self) -> AsyncSpace[bytes]:
        """The keyspace of the workload."""
        return self.client.keyspace(self.keyspace)

    def may_exist_twice(self, key: str, began: float, receipt: Receipt) -> bool:
        """Return whether the client had to retry this write, and has reported that."""
        return receipt.repeated and self.retries.had_to_retry(key, began)

    async def call(
        self, kind: str, key: Hashable, input: Hashable, response: Awaitable[CallResult], due: float | None = None
    ) -> CallResult | None:
        """Record one call; return None if it failed or its outcome is unknown. `due`: the scheduled time of the
        call.
        """
        at = self.calls.now() if due is None else due
        handle = self.calls.history.invoke(self.name, kind, key, input, at, is_final=self.is_final)
        try:
            return self._record_end(handle, await response)
        except KvError as error:
            return self._record_end(handle, error)

    async def call_many(
        self,
        requests: Sequence[Request],
        responses: Awaitable[Sequence[CallResult | KvError]],
        *,
        unordered: bool = False,
    ) -> list[CallResult | None]:
        """Record one call that consists of several operations, each with its own outcome.

        `unordered`: each is recorded for another process, because the checker orders all operations of one.
        """
        names = [f"{self.name}.{nth}" if unordered and nth else self.name for nth in range(len(requests))]
        invoke = self.calls.history.invoke
        at = self.calls.now()
        handles = [
            invoke(name, *request, at, is_final=self.is_final) for name, request in zip(names, requests, strict=True)
        ]
        try:
            ends = await responses
        except KvError as error:
            ends = [error] * len(handles)
        return [self._record_end(handle, end) for handle, end in zip(handles, ends, strict=True)]

    def _record_end(self, handle: int, end: CallResult | KvError) -> CallResult | None:
        calls = self.calls
        if not isinstance(end, KvError):
            calls.history.ok(handle, calls.now(), end.output, receipt_facts(end.receipt, self.keyspace, end.clock))
            calls.on_end(Outcome.OK, "")
            return end
        calls.errors[type(end).__name__] += 1
        calls.on_error(end)
        is_open = end.maybe_applied or (calls.repeats_requests and not isinstance(end, _RESULTS))
        if is_open and "operation" in end.facts:  # otherwise a read failed, or the log has the conflict
            calls.history.unknown(handle, calls.now())
            calls.unknown_writes[handle] = end
            calls.on_end(Outcome.UNKNOWN, type(end).__name__)
        else:
            calls.history.failed(handle, calls.now(), REFUSED if isinstance(end, _REFUSALS) else None)
            calls.on_end(Outcome.FAILED, type(end).__name__)
        return None

    async def try_unrecorded[T](self, kind: str, response: Awaitable[T]) -> T | None:
        """Make a call whose guarantee is too weak to be checked with the others. It is only counted. Return None if it
        failed.
        """
        try:
            result = await response
        except KvError as error:
            self.calls.errors[type(error).__name__] += 1
            self.calls.on_error(error)
            self.calls.unrecorded[f"{kind} failed"] += 1
            self.calls.on_end(Outcome.FAILED, type(error).__name__)
            return None
        self.calls.unrecorded[f"{kind} ok"] += 1
        return result

    def record_event(self, kind: str, key: Hashable, output: Hashable) -> None:
        """Record an event that the client received without a request."""
        now = self.calls.now()
        self.calls.history.ok(self.calls.history.invoke(self.name, kind, key, None, now), now, output)


def receipt_facts(receipt: Receipt | None, keyspace: str, clock: VectorClock | None = None) -> Hashable:
    """Return the facts of a receipt that matter to a reader of the history: which node replied, and how durable it
    is.
    """
    if receipt is None:
        return None
    facts = (
        ("node", receipt.node),
        ("keyspace", keyspace),
        ("partition", receipt.partition),
        ("term", receipt.term),
        ("on disk", receipt.on_disk),
        ("lease", receipt.by_lease),
        ("sloppy", receipt.sloppy),
        ("siblings", receipt.siblings),
        ("clock", () if clock is None else tuple(clock.context.items())),
    )
    return tuple((name, value) for name, value in facts if value or name == "partition")
