"""Records the calls that an application makes to its clients, with their outcomes and their lines of source.

It wraps the methods of the client's classes during a test, so the client has no code for it. The stack tells the
application's calls from those by which the client implements them.
"""

import asyncio
import sys
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import aclosing, closing, contextmanager
from dataclasses import dataclass
from functools import cache, partial, wraps
from importlib import import_module
from inspect import iscoroutinefunction
from itertools import count
from pathlib import Path
from threading import current_thread
from types import FrameType
from typing import Any, Final, Protocol

from pytest import MonkeyPatch, fail

from chaos.application.call_text import call_text, find, keys_of, show, transaction_text, unwrapped
from chaos.history import REFUSED, Operation, Outcome
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.sync.loop_thread import Handle
from kvstore.clocks.versions import Version
from kvstore.core.errors import InvalidRequest, KvError, LockHeld, NotFound, PreconditionFailed, TransactionConflict
from kvstore.testing.frames import package_of
from kvstore.testing.sim_cluster import SimCluster
from kvstore.testing.threads import SimThread
from kvstore.testing.workers import Process, current_process, end_if_killed, is_caller_killed

_MODULES: Final = {
    "client.aio": "data_space edits batch transaction causal_transaction crdt_values",
    "client.api": "space",
    "layers.coordination": "lock lease election",
    "layers.documents": "documents",
    "layers.parameters": "parameters",
    "layers.queues": "queue job",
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
_SCANS: Final = frozenset({"scan", "scan_records"})
_READS: Final = _SCANS | frozenset(
    {"get", "get_many", "get_for_update", "read", "read_many", "exists", "history", "value", "contains", "find"}
    | {"info", "where", "replicas", "partitions", "outcome", "counts", "leader", "wait_lost", "page"}
)
_ANSWERS: Final = (NotFound, PreconditionFailed, TransactionConflict, LockHeld)
ROWS_SHOWN: Final = 2
_END: Final = object()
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
    keys: frozenset[str] = frozenset()
    process: Process | None = None
    """The run of the worker that makes it."""
    transaction: object = None
    """The same object for all calls of a transaction: the call of its function, or the attempt of its block."""
    number: int = 0
    """Its place among the calls of a `chaos()` block, from 1; 0 outside."""
    end_number: int = 0
    """Orders the calls that end at the same instant."""
    is_hanging: bool = False
    """Whether it still waited when the test failed."""

    @property
    def is_in_doubt(self) -> bool:
        return self.outcome is Outcome.UNKNOWN and not self.is_hanging

    @property
    def is_read(self) -> bool:
        return self.method in _READS

    def to_operation(self) -> Operation:
        kind = "read" if self.is_read else self.method
        ended = None if self.outcome is Outcome.UNKNOWN else self.ended
        receipt = REFUSED if self.is_refused else None
        return Operation(self.caller, kind, None, self.text, self.result, self.began, ended, self.outcome, receipt)


class CallListener(Protocol):
    def on_call(self, call: Call, client: ClientRuntime | None) -> None: ...

    def on_call_end(self, call: Call) -> None: ...


class CallRecorder:
    """Records the calls of one run. Its listener may kill or pause the caller."""

    def __init__(self, cluster: SimCluster, calls: list[Call], listener: CallListener) -> None:
        self._cluster = cluster
        self._calls = calls
        self._listener = listener
        self._end_numbers = count()
        self._callers: dict[object, int] = {}
        self._transactions: dict[object, Call] = {}
        """For each attempt of `run_transaction`, the call of its function."""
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
            if not source and name == "commit" and not ends_block:
                source = self._source_of_commit(receiver)
            if not source:
                return method(receiver, *arguments, **options)

            if ends_block:
                call = self._describe(receiver, _AFTER_ERROR.get(name, name) if arguments[0] else name, (), {}, source)
            else:
                call = self._describe(receiver, name, arguments, options, source)
            if name == "run_transaction" and arguments:
                arguments = (self._name_transaction(call, *arguments), *arguments[1:])
                if (level := options.get("level", "serializable")) != "serializable":
                    call.text += f" at level {level}"

            make_call = partial(method, receiver, *arguments, **options)
            if name in _SCANS:
                iterate = self._scan if isinstance(receiver, Handle) else self._async_scan
                return iterate(call, receiver, make_call())
            return (self._async_call if is_async else self._call)(call, receiver, make_call)

        return recorded

    def _call(self, call: Call, receiver: Any, make_call: Method) -> Any:
        try:
            with self._recording(call, receiver):
                return _returned(call, make_call())
        finally:
            if _is_paused(call):
                self._cluster.run(asyncio.sleep(0))  # a pause holds the worker at its next step
            end_if_killed()

    async def _async_call(self, call: Call, receiver: Any, make_call: Method) -> Any:
        try:
            with self._recording(call, receiver):
                if _is_paused(call):
                    await asyncio.sleep(0)
                return _returned(call, await make_call())
        finally:
            if _is_paused(call):
                await asyncio.sleep(0)
            end_if_killed()

    def _scan(self, call: Call, receiver: Any, rows: Any) -> Iterator[Any]:
        """Record a scan as a call that ends with its first row. Its result grows with the further ones."""
        result = _ScanResult(call)
        with closing(rows):
            row = self._call(call, receiver, partial(next, rows, _END))
            while result.add(row):
                yield row
                row = next(rows, _END)

    async def _async_scan(self, call: Call, receiver: Any, rows: Any) -> AsyncIterator[Any]:
        result = _ScanResult(call)
        async with aclosing(rows):
            row = await self._async_call(call, receiver, partial(anext, rows, _END))
            while result.add(row):
                yield row
                row = await anext(rows, _END)

    def _name_transaction(self, call: Call, work: Method, *arguments: Any) -> Method:
        """Name a call of `run_transaction` after its function. Return a function that also notes each attempt."""
        call.text = transaction_text(work, arguments)
        call.transaction = call

        def attempt(tx: Any, *arguments: Any) -> Any:
            self._transactions[_attempt_of(tx)] = call
            return work(tx, *arguments)

        return attempt

    def _source_of_commit(self, tx: Any) -> str:
        """Return the line of a transaction's function for the commit that the client makes for it, else nothing."""
        function = self._transactions.get(_attempt_of(tx))
        return function.source if function else ""

    @contextmanager
    def _recording(self, call: Call, receiver: Any) -> Iterator[None]:
        runtime = find(unwrapped(receiver), "runtime")
        if runtime is not None:
            runtime.clock()  # a redirected client joins the simulation at its first use
        call.near = self._cluster._homes.get(runtime, "")
        call.began = self._cluster.now
        if not is_caller_killed():
            self._listener.on_call(call, runtime)
        if not is_caller_killed():  # otherwise it is never sent
            self._calls.append(call)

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
            call.end_number = next(self._end_numbers)
            self._listener.on_call_end(call)

    def _count_failure(self, call: Call, error: KvError) -> None:
        """End a loop that would repeat a call for ever. No `except Exception` catches pytest's failure."""
        self._failures[call.source, call.text] += 1
        if self._failures[call.source, call.text] >= FAILURES_MAX:
            message = f"{call.text} has failed {FAILURES_MAX} times in a row, and a retry does not help: {error}"
            raise fail.Exception(message) from None

    def _describe(
        self, receiver: Any, name: str, arguments: tuple[Any, ...], options: Mapping[str, Any], source: str
    ) -> Call:
        receiver = unwrapped(receiver)
        call = Call(self._caller(), name, call_text(receiver, name, arguments, options), source)
        call.keys = keys_of(receiver, arguments)
        call.process = current_process.get()

        attempt = _attempt_of(receiver)
        function = self._transactions.get(attempt)
        call.transaction = function or attempt
        if function is not None:
            call.text = f"{function.text.partition('(')[0]}: {call.text}"
        if name == "commit":
            self._transactions.pop(attempt, None)  # a blocking commit calls the asynchronous one
        return call

    def _caller(self) -> str:
        """Name the present worker. Other tasks and threads are numbered in the order of their first calls."""
        if (process := current_process.get()) is not None:
            return process.name
        is_thread = isinstance(current_thread(), SimThread)
        if not is_thread and self._cluster._loop.may_block():
            return "test"
        caller = current_thread() if is_thread else asyncio.current_task()
        return f"{'thread' if is_thread else 'task'} {self._callers.setdefault(caller, len(self._callers) + 1)}"


def _is_paused(call: Call) -> bool:
    return call.process is not None and call.process.is_paused


def _attempt_of(receiver: Any) -> object:
    return find(unwrapped(receiver), "_attempt") if "Transaction" in type(receiver).__name__ else None


@cache
def _recorded_methods() -> list[tuple[type, str, str]]:
    """Return the class and the attribute of each method, and the name under which it is recorded."""
    found = []
    for kind, module in _asynchronous_classes():
        plain_name = kind.__name__.removeprefix("Async")
        blocking = getattr(sys.modules.get(f"kvstore.client.sync.{module}"), plain_name, object)

        public = [name for name, each in vars(kind).items() if iscoroutinefunction(each) and not name.startswith("_")]
        found += [(owner, name, name) for owner in (kind, blocking) for name in (*public, *_SCANS)]
        for end in ("enter", "exit"):
            if name := _BLOCKS.get((plain_name, end)):
                found += [(kind, f"__a{end}__", name), (blocking, f"__{end}__", name)]
    return [(owner, attribute, name) for owner, attribute, name in found if attribute in vars(owner)]


def _asynchronous_classes() -> Iterator[tuple[type, str]]:
    for package, names in _MODULES.items():
        for name in names.split():
            module = import_module(f"kvstore.{package}.{name}")
            for kind in vars(module).values():
                is_its_own = isinstance(kind, type) and kind.__module__ == module.__name__
                if is_its_own and any(base.__name__.startswith("Async") for base in kind.__mro__):
                    yield kind, name


def _application_line(frame: FrameType | None) -> str:
    """Return the line of the application that makes a call; nothing within another call or a task of the client."""
    while frame is not None:
        package = package_of(frame.f_globals)
        if frame.f_globals is globals() or package == "asyncio":
            return ""
        if package == "threading":
            return getattr(current_thread(), "origin", "") or "(a thread)"
        if package not in ("kvstore", "contextlib"):
            return f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno}"
        frame = frame.f_back
    return ""


# --- results ----------------------------------------------------------------------------------------------------------


class _ScanResult:
    """Keeps the result of a scan's call up to date."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._first_rows: list[str] = []
        self._count = 0

    def add(self, row: Any) -> bool:
        """Returns False at the end of the scan."""
        if row is not _END:
            self._count += 1
            if self._count <= ROWS_SHOWN:
                self._first_rows.append(show(row))
        rest = [f"and {self._count - ROWS_SHOWN} more"] if self._count > ROWS_SHOWN else []
        self._call.result = f"[{', '.join(self._first_rows + rest)}]"
        return row is not _END


def _returned(call: Call, result: Any) -> Any:
    call.outcome = Outcome.OK
    is_version = isinstance(result, Version) or call.method == "put_many"
    is_only_confirmation = is_version or (result is None and call.method not in {*_READS, "take"})
    is_acquired = call.method == "acquire" and bool(result)
    call.result = "ok" if is_only_confirmation or is_acquired or call.method in _SCANS else show(result)
    return result


def _raised(call: Call, error: BaseException) -> None:
    call.is_cancelled = isinstance(error, asyncio.CancelledError)
    may_have_run = error.maybe_applied if isinstance(error, KvError) else call.is_cancelled
    name = type(error).__name__
    if call.is_cancelled:
        name = "killed" if is_caller_killed() else "cancelled"
    elif isinstance(error, TransactionConflict) and error.key:
        name += f" on {show(error.key)}"
    call.is_refused = isinstance(error, _ANSWERS)
    call.invalid_because = str(error) if isinstance(error, InvalidRequest) and not may_have_run else ""

    # Only its commit writes anything of a transaction.
    may_write = not call.is_read and (call.transaction is None or call.method == "commit")
    if may_have_run and call.transaction is call:
        call.outcome = Outcome.FAILED
        call.result = f"interrupted ({name})"
    elif may_have_run and may_write:
        call.result = f"IN DOUBT ({name})"
    else:
        call.outcome = Outcome.FAILED
        call.result = f"{'refused' if call.is_refused else 'failed'} ({name})"
