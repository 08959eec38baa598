"""Records the calls that an application makes to its clients, with their outcomes and their lines of source.

It wraps the methods of the client's classes during a test, so the client has no code for it. The stack tells the
application's calls from those by which the client implements them.
"""

import asyncio
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache, wraps
from importlib import import_module
from inspect import iscoroutinefunction
from pathlib import Path
from threading import current_thread
from types import FrameType
from typing import Any, Final

from pytest import MonkeyPatch, fail

from chaos.history import REFUSED, Operation, Outcome
from chaos.reporting.formatting import shorten
from kvstore.client.aio.transaction import AsyncTransactionSpace
from kvstore.client.records import Record
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.sync.loop_thread import Handle
from kvstore.clocks.versions import Version
from kvstore.core.errors import InvalidRequest, KvError, LockHeld, NotFound, PreconditionFailed, TransactionConflict
from kvstore.testing.sim_cluster import SimCluster
from kvstore.testing.threads import SimThread

_MODULES: Final = {
    "aio": "data_space space edits batch transaction causal_transaction lock documents crdt_values parameters",
    "recipes": "queue job lease election",
}
"""The coroutines of their public classes are recorded, and the blocking counterparts of these."""
_BLOCKS: Final = {
    ("Lock", "enter"): "acquire",
    ("Lock", "exit"): "release",
    ("Job", "exit"): "finish",
    ("Transaction", "exit"): "commit",
    ("Batch", "exit"): "send",
    ("Lease", "exit"): "revoke",
    ("Election", "exit"): "resign",
}
"""The calls that a `with` block makes."""
_AFTER_ERROR: Final = {"finish": "retry", "commit": "rollback", "send": "discard"}
_READS: Final = frozenset(
    {"get", "get_many", "get_for_update", "read", "read_many", "exists", "history", "value", "contains", "find"}
    | {"info", "where", "replicas", "partitions", "outcome", "counts", "leader", "wait_lost"}
)
_ANSWERS: Final = (NotFound, PreconditionFailed, TransactionConflict, LockHeld)
_VALUE_WIDTH: Final = 32
FAILURES_MAX: Final = 100
Method = Callable[..., Any]


@dataclass(eq=False, slots=True)
class Call:
    """One call of the application. Times are seconds of the simulation."""

    caller: str
    method: str
    text: str
    """As in a program: `counter('likes').add(1)`."""
    source: str
    near: str = ""
    """The node on whose side of a partition its client is."""
    began: float = 0.0
    ended: float | None = None
    outcome: Outcome = Outcome.UNKNOWN
    result: str = ""
    is_cancelled: bool = False
    is_refused: bool = False
    """Whether its error is an answer, such as a condition that does not hold."""
    invalid_because: str = ""
    """The message of an error that no fault causes and no retry cures, such as a value of the wrong type."""

    @property
    def is_in_doubt(self) -> bool:
        return self.outcome is Outcome.UNKNOWN

    @property
    def is_read(self) -> bool:
        return self.method in _READS

    def to_operation(self) -> Operation:
        kind = "read" if self.is_read else self.method
        ended = None if self.outcome is Outcome.UNKNOWN else self.ended
        receipt = REFUSED if self.is_refused else None
        return Operation(self.caller, kind, None, self.text, self.result, self.began, ended, self.outcome, receipt)


class CallRecorder:
    """Records the calls of one run. `on_call` gets each one that begins, and its client."""

    def __init__(
        self, cluster: SimCluster, calls: list[Call], on_call: Callable[[Call, ClientRuntime | None], None]
    ) -> None:
        self._cluster = cluster
        self._calls = calls
        self._on_call = on_call
        self._workers: dict[object, str] = {}
        self._failures = Counter[tuple[str, str]]()
        """By source and text of a call: its errors since its last success that are not retryable."""

    def install(self, patch: MonkeyPatch) -> None:
        for owner, attribute, name in _recorded_methods():
            patch.setattr(owner, attribute, self._wrap(vars(owner)[attribute], name))

    def _wrap(self, method: Method, name: str) -> Method:
        is_async = iscoroutinefunction(method)
        ends_block = method.__name__.endswith("exit__")

        # It is no coroutine, because `gather(db.get(…), …)` has the application on the stack only at this moment.
        @wraps(method)
        def recorded(receiver: Any, /, *arguments: Any, **options: Any) -> Any:
            source = _application_line(sys._getframe(1))
            if not source:
                return method(receiver, *arguments, **options)

            if ends_block:
                call = self._describe(receiver, _AFTER_ERROR.get(name, name) if arguments[0] else name, (), {}, source)
            else:
                call = self._describe(receiver, name, arguments, options, source)
            if is_async:
                return awaited(call, receiver, *arguments, **options)
            with self._recording(call, receiver):
                return _returned(call, method(receiver, *arguments, **options))

        async def awaited(call: Call, receiver: Any, /, *arguments: Any, **options: Any) -> Any:
            with self._recording(call, receiver):
                return _returned(call, await method(receiver, *arguments, **options))

        return recorded

    @contextmanager
    def _recording(self, call: Call, receiver: Any) -> Iterator[None]:
        runtime = _find(_unwrapped(receiver), "runtime")
        if runtime is not None:
            runtime.clock()  # a redirected client joins the simulation at its first use
        call.near = self._cluster._homes.get(runtime, "")
        call.began = self._cluster.now
        self._calls.append(call)
        self._on_call(call, runtime)

        try:
            yield
        except BaseException as error:
            _raised(call, error)
            if isinstance(error, KvError) and not error.retryable and not call.is_refused:
                self._count_failure(call, error)
            raise
        else:
            del self._failures[call.source, call.text]
        finally:
            call.ended = self._cluster.now

    def _count_failure(self, call: Call, error: KvError) -> None:
        """End a loop that would repeat a call for ever. No `except Exception` catches pytest's failure."""
        self._failures[call.source, call.text] += 1
        if self._failures[call.source, call.text] >= FAILURES_MAX:
            message = f"{call.text} has failed {FAILURES_MAX} times in a row, and a retry does not help: {error}"
            raise fail.Exception(message) from None

    def _describe(
        self, receiver: Any, name: str, arguments: tuple[Any, ...], options: Mapping[str, Any], source: str
    ) -> Call:
        receiver = _unwrapped(receiver)
        shown = [*map(_show, arguments), *(f"{option}={_show(value)}" for option, value in options.items())]
        text = f"{_name_of(receiver)}.{name}({', '.join(shown)})".removeprefix(".")
        return Call(self._caller(), name, text, source)

    def _caller(self) -> str:
        """Name the present task or thread. Workers are numbered in the order of their first calls."""
        worker: object
        if isinstance(current_thread(), SimThread):
            worker = current_thread()
        elif self._cluster._loop.may_block():
            return "test"
        else:
            worker = asyncio.current_task()
        return self._workers.setdefault(worker, f"worker {len(self._workers) + 1}")


@cache
def _recorded_methods() -> list[tuple[type, str, str]]:
    """Return the class and the attribute of each method, and the name under which it is recorded."""
    found = []
    for kind, module in _asynchronous_classes():
        plain_name = kind.__name__.removeprefix("Async")
        blocking = getattr(sys.modules.get(f"kvstore.client.sync.{module}"), plain_name, object)

        public = [name for name, each in vars(kind).items() if iscoroutinefunction(each) and not name.startswith("_")]
        found += [(owner, name, name) for owner in (kind, blocking) for name in public]
        for end in ("enter", "exit"):
            if name := _BLOCKS.get((plain_name, end)):
                found += [(kind, f"__a{end}__", name), (blocking, f"__{end}__", name)]
    return [(owner, attribute, name) for owner, attribute, name in found if attribute in vars(owner)]


def _asynchronous_classes() -> Iterator[tuple[type, str]]:
    for package, names in _MODULES.items():
        for name in names.split():
            module = import_module(f"kvstore.client.{package}.{name}")
            for kind in vars(module).values():
                is_its_own = isinstance(kind, type) and kind.__module__ == module.__name__
                if is_its_own and any(base.__name__.startswith("Async") for base in kind.__mro__):
                    yield kind, name


def _application_line(frame: FrameType | None) -> str:
    """Return the line of the application that makes a call; nothing within another call or a task of the client."""
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        package = module.partition(".")[0]
        if module == __name__ or package == "asyncio":
            return ""
        if package not in ("kvstore", "contextlib"):
            return f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno}"
        frame = frame.f_back
    return ""


# --- calls and results as text ----------------------------------------------------------------------------------------


def _returned(call: Call, result: Any) -> Any:
    call.outcome = Outcome.OK
    is_only_confirmation = isinstance(result, Version) or (result is None and call.method not in {*_READS, "take"})
    is_acquired = call.method == "acquire" and bool(result)
    call.result = "ok" if is_only_confirmation or is_acquired else _show(result)
    return result


def _raised(call: Call, error: BaseException) -> None:
    call.is_cancelled = isinstance(error, asyncio.CancelledError)
    may_have_run = error.maybe_applied if isinstance(error, KvError) else call.is_cancelled
    name = "cancelled" if call.is_cancelled else type(error).__name__
    call.is_refused = isinstance(error, _ANSWERS)
    call.invalid_because = str(error) if isinstance(error, InvalidRequest) and not may_have_run else ""

    if may_have_run and not call.is_read:
        call.result = f"IN DOUBT ({name})"
    else:
        call.outcome = Outcome.FAILED
        call.result = f"{'refused' if call.is_refused else 'failed'} ({name})"


def _show(value: Any) -> str:
    value = _unwrapped(value)
    if isinstance(value, Record):
        return f"<record {' and '.join(_show(each.value) for each in value.siblings) or 'without a value'}>"
    if isinstance(value, Version):
        return "<version>"
    if type(value).__module__.startswith("kvstore.") and type(value).__name__.startswith("Async"):
        return _name_of(value)
    if callable(value):
        return str(getattr(value, "__name__", "<function>"))
    return shorten(" ".join(repr(value).splitlines()), _VALUE_WIDTH)


def _name_of(receiver: Any) -> str:
    """Return `counter('likes')`, `tx`, or nothing for the client itself."""
    kind = type(receiver).__name__.removeprefix("Async").lower().replace("transaction", "tx.")
    if kind == "job":
        return f"job({_show(receiver._data)})"
    if kind == "queue":
        return f"queue({receiver._store.name!r})"
    if isinstance(receiver, AsyncTransactionSpace) or hasattr(receiver, "run_transaction"):
        view = receiver._view
        parts = ["tx"] if isinstance(receiver, AsyncTransactionSpace) else []
        parts += [f"keyspace({view.keyspace!r})"] if view.keyspace != "default" else []
        parts += [f"space({view.prefix.decode(errors='replace')!r})"] if view.prefix else []
        return ".".join(parts)

    key = _find(receiver, "_name") or _find(receiver, "_key") or _find(receiver, "key")
    return f"{kind}({_show(key)})" if isinstance(key, str | bytes) else kind


def _unwrapped(value: Any) -> Any:
    return value._inner if isinstance(value, Handle) else value


def _find(holder: Any, attribute: str) -> Any:
    """Return an attribute of a client's object, or of the parts that it consists of; None if none has it."""
    while holder is not None and not hasattr(holder, attribute):
        parts = (getattr(holder, name, None) for name in ("_view", "view", "_location", "_store", "_space", "_layout"))
        holder = next((part for part in parts if part is not None), None)
    return getattr(holder, attribute, None)
