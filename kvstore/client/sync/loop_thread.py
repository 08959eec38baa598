"""Where a synchronous client runs its asynchronous one: usually a private event loop on a thread of its own.

Begin at `LoopThread.run`. `Handle`, the base of the generated classes, pairs an asynchronous object with that thread.
"""

import asyncio
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context, copy_context
from threading import Lock, Thread, current_thread, get_ident
from typing import TYPE_CHECKING, Any, NoReturn, Protocol
from weakref import WeakSet, finalize

from kvstore.client.basics.deadlines import Duration
from kvstore.client.basics.green_threads import (
    GreenLoopThread,
    QueuelessExecutor,
    SocketSignal,
    green_library,
    has_green_sockets,
)
from kvstore.client.rpc.forks import never_finalize, register_fork_aware
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.rpc.write_requests import NO_NUMBER
from kvstore.core.errors import ClientClosed, KvError, OutcomeUnknown
from kvstore.system.processes import call_in_forked_child

Last = Callable[[], Coroutine[Any, Any, None]]
type RunOnLoop[T] = Callable[[Coroutine[Any, Any, T], Context | None], T]
COLLECTED_S_MAX = 3.0
"""Seconds for which the finalizer of a client waits for its loop. It waits, so that the folder of an embedded database
can be opened again; but the collector may run it while its thread holds a lock of gRPC that the loop needs.
"""
REST_S_MAX = 1.0
"""Seconds for which a closing loop waits for its remaining tasks, before and again after it cancels them."""
SIGNAL_CHECK_S = 0.25
"""Seconds after which a waiting caller wakes, so that Python can run the handler of a signal that it has missed."""


class Runner(Protocol):
    """What a synchronous client needs of an event loop. Tests have one that needs no thread."""

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the loop and return its result. Context variables go with it."""
        ...

    def run_direct[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Like `run`, for a coroutine that may begin on the calling thread (`rpc/direct_calls.py`)."""
        ...

    def post(self, work: Callable[[], None]) -> None:
        """Schedule a short callback on the loop, without waiting for it. No effect after `stop`."""
        ...

    def stop(self) -> None:
        """Close the client, and run nothing any more. Idempotent."""
        ...


def fast_loop() -> asyncio.AbstractEventLoop:
    """uvloop's event loop if that is installed, else asyncio's own."""
    try:
        import uvloop  # noqa: PLC0415  # optional, and a lazy import cannot be in a `try`
    except ImportError, RuntimeError:  # once the main thread has ended, its import cannot register for the exit
        return asyncio.SelectorEventLoop()  # the default of Windows cannot watch a direct channel
    return uvloop.new_event_loop()


def without_internals(error: KvError) -> KvError:
    """Return the error without the client's frames, unless Python runs with `-X dev`.

    A traceback then shows little more than the application's call and the message.
    """
    return error if sys.flags.dev_mode else error.with_traceback(None)


class _CoroutineCall[T]:
    """A coroutine on the event loop, for which another thread waits at the lock `done`.

    `asyncio.run_coroutine_threadsafe` does the same with two futures and a condition, and takes twice as long.
    """

    __slots__ = ("_context", "_task", "_work", "done")

    def __init__(
        self, work: Coroutine[Any, Any, T], done: "Lock | SocketSignal", context: Context | None = None
    ) -> None:
        self._context = context
        self._work = work
        self._task: asyncio.Task[T] | None = None
        self.done = done

    @property
    def has_started(self) -> bool:
        return self._task is not None

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        self._task = loop.create_task(self._work, context=self._context)
        self._task.add_done_callback(self._on_done)

    def _on_done(self, task: "asyncio.Task[T]") -> None:
        if not task.cancelled():
            task.exception()  # so that asyncio does not log it if the thread has stopped waiting
        self.done.release()

    def cancel(self) -> None:
        """Cancel it after its first step. Without that, a commit, a rollback or a release would leave its locks."""
        if self._task is None:
            return
        if getattr(self._work, "cr_suspended", True):
            self._task.cancel()
        else:
            self._task.get_loop().call_soon(self._task.cancel)

    def result(self) -> T:
        assert self._task is not None, "it has ended"
        if self._task.cancelled():
            raise OutcomeUnknown("the client was closed during the call")
        try:
            return self._task.result()
        finally:
            self._task = None  # its error refers to the caller's frames, and they refer to this call and its values


def _has_direct_calls() -> bool:
    """Green threads would gain little from direct calls. These also rely on operations that the GIL makes atomic."""
    return green_library() is None and sys._is_gil_enabled()


class _RunningLoop:
    """An event loop on a thread of its own. `last` runs on it at the end."""

    def __init__(self, last: Last) -> None:
        self._last = last
        self._first_stop = Lock()
        self._is_ending = False
        self._ended = Future[None]()
        # These must fit the kind of the thread. gevent and eventlet may replace them before or after this moment.
        self._new_lock = threading.Lock
        self._waits_at_sockets = has_green_sockets() and green_library() is None
        self.get_ident = threading.get_ident
        self.thread: Thread | GreenLoopThread
        self.loop: asyncio.AbstractEventLoop
        if library := green_library():
            self.thread = GreenLoopThread(library, self._close)
            self.loop = self.thread.loop
        else:
            self.thread = Thread(target=self._run, name="kvstore-client", daemon=True)
            self.loop = fast_loop()
        if self._waits_at_sockets:
            self.loop.set_default_executor(QueuelessExecutor())
        self.thread.start()
        self.thread_id = self.thread.ident
        self.has_direct_calls = _has_direct_calls() and not self._waits_at_sockets
        _running.add(self)

    def _run(self) -> None:
        asyncio.set_event_loop(self.loop)
        try:
            self.loop.run_forever()
        finally:
            self._close()

    def _close(self) -> None:
        self.loop.close()
        _running.discard(self)

    def new_signal(self) -> "Lock | SocketSignal":
        """Return a held lock at which a caller can wait for the loop."""
        if self._waits_at_sockets:
            return SocketSignal()
        lock = self._new_lock()
        lock.acquire()
        return lock

    def run_call[T](self, call: _CoroutineCall[T]) -> None:
        """Start a call and wait for its end. It does not start if another thread has begun to end the loop."""
        try:
            self.loop.call_soon_threadsafe(self._start, call)
        except RuntimeError:
            if not self.loop.is_closed():
                raise
            return
        if self._is_ending:  # the loop may have run its last callback
            self.thread.join(None)
        elif isinstance(call.done, SocketSignal):
            call.done.acquire()
        else:
            # A signal does not interrupt the wait if it has arrived just before, or at another thread.
            while not call.done.acquire(timeout=SIGNAL_CHECK_S):
                pass

    def _start[T](self, call: _CoroutineCall[T]) -> None:
        if self._is_ending:  # the loop might stop before the task has ended
            call.done.release()
        else:
            call.start(self.loop)

    def begin_stop(self) -> None:
        """Let the loop end, without waiting for it. Idempotent."""
        if self._first_stop.acquire(blocking=False):
            self._is_ending = True
            self._ended = asyncio.run_coroutine_threadsafe(_end(self._last), self.loop)

    def stop(self, wait_s: float | None = None) -> None:
        """End the loop. A client may be collected on the loop's own thread; then that ends after this returns."""
        self.begin_stop()
        if self.get_ident() != self.thread_id:
            self.thread.join(wait_s)
            if self._ended.done():
                self._ended.result()

    def on_collected(self) -> None:
        if isinstance(self.thread, GreenLoopThread):
            self.begin_stop()  # the collector may run in the hub, which cannot wait
        else:
            self.stop(COLLECTED_S_MAX)


class LoopThread:
    """The `Runner` of a client. Its thread starts at the first call, and ends at `stop` or when this is collected.

    May be used from any thread but its own. In a forked process it starts again.
    """

    def __init__(self, last: Last, runtime: ClientRuntime) -> None:
        """`last` closes the client. It must not refer to this object, which would then never be collected."""
        self._runtime = runtime
        self._single_calls: dict[object, None] = {}
        """One entry for each thread that is in `run_direct`."""
        self._last = last
        self._lock = Lock()
        self._running: _RunningLoop | None = None
        self._finalizer: finalize[..., LoopThread] | None = None
        self._stopped = False
        _threads.add(self)
        register_fork_aware(self)

    def _started(self) -> _RunningLoop:
        with self._lock:
            if self._stopped:
                raise _error_for_caller(ClientClosed())
            if self._running is None:
                self._running = _RunningLoop(self._last)
                self._finalizer = finalize(self, self._running.on_collected)
                self._finalizer.atexit = False  # `stop_all` does that, in an order that applications can know
            return self._running

    def run_direct[T](self, work: Coroutine[Any, Any, T], run_on_loop: RunOnLoop[T] | None = None) -> T:
        """Like `run`, but begin on this thread if no other one makes such a call.

        Concurrent calls are faster on the loop, where they share messages. `run_on_loop` is called in place of `run` if
        the loop is needed.
        """
        run_on_loop = run_on_loop or self.run
        running = self._running
        if running is None or self._stopped or not running.has_direct_calls or running.get_ident() == running.thread_id:
            return run_on_loop(work, None)
        calls = self._single_calls
        is_alone = False
        try:
            calls[work] = None
            is_alone = len(calls) == 1
            return self._begin_here(work, run_on_loop) if is_alone else run_on_loop(work, None)
        finally:  # it calls no function, so no signal handler runs in it
            if is_alone:
                self._runtime.operation_ids.direct_first = NO_NUMBER
            del calls[work]

    def _begin_here[T](self, work: Coroutine[Any, Any, T], run_on_loop: RunOnLoop[T]) -> T:
        """Run a coroutine until it returns. If it suspends itself instead, the loop continues it."""
        direct_calls = self._runtime.direct_calls
        context = copy_context()
        try:
            direct_calls.thread = get_ident()
            awaited = context.run(work.send, None)
        except StopIteration as returned:
            result: T = returned.value
            return result
        except KvError as error:
            raise _error_for_caller(error) from error.__cause__
        finally:
            direct_calls.thread = 0
        assert awaited is None, "a direct call moves to the loop before it waits for a future"
        return run_on_loop(work, context)

    def run[T](self, work: Coroutine[Any, Any, T], context: Context | None = None) -> T:
        """Run a coroutine on the loop and return its result; Ctrl-C cancels it.

        It gets the caller's context variables, or the `context` in which it has begun.
        """
        try:
            running = self._running if self._running is not None and not self._stopped else self._started()
            if running.get_ident() == running.thread_id:
                raise RuntimeError("a synchronous client cannot be used on its own event loop")
        except BaseException as error:
            _refuse(work, context, error)

        call = _CoroutineCall(work, running.new_signal(), context)
        try:
            running.run_call(call)  # a signal handler may raise here
        except BaseException:
            self.post(call.cancel)
            raise

        if not call.has_started:
            _refuse(work, context, _error_for_caller(ClientClosed()))
        try:
            return call.result()
        except KvError as error:
            raise _error_for_caller(error) from error.__cause__

    def post(self, work: Callable[[], None]) -> None:
        """Schedule a short callback on the loop, without waiting for it. No effect after `stop`."""
        with self._lock:
            if self._running is not None and not self._stopped:
                self._running.loop.call_soon_threadsafe(work)

    def _refuse_calls(self) -> _RunningLoop | None:
        with self._lock:
            self._stopped = True
            return self._running

    def stop(self) -> None:
        """Close the client, then end the thread. Idempotent; from any thread."""
        if (running := self._refuse_calls()) is not None:
            running.stop()

    def on_fork(self) -> None:
        """Let the next call start a new loop: the thread is gone, and the old loop shares sockets with the parent."""
        self._lock = Lock()
        if self._finalizer is not None:
            self._finalizer.detach()
        self._running = self._finalizer = None
        self._single_calls = {}


_threads: "WeakSet[LoopThread]" = WeakSet()
_running: set[_RunningLoop] = set()
"""Includes the loops of clients that were collected during the exit, when finalizers no longer run."""
_is_exiting = False


def _abandon_loops() -> None:
    never_finalize(list(_running))
    _running.clear()


call_in_forked_child(_abandon_loops)


def stop_all() -> None:
    """Close all clients, because the interpreter ends. See `kvstore/__init__.py` for when.

    No loop may outlive the interpreter: a timer of uvloop that fires afterwards crashes the process.
    """
    global _is_exiting
    _is_exiting = True
    for thread in list(_threads):
        thread._refuse_calls()
    loops = list(_running)
    for running in loops:
        running.begin_stop()
    for running in loops:
        running.stop()


def _error_for_caller(error: KvError) -> BaseException:
    """Return what a failed call raises.

    During the exit, a daemon thread gets SystemExit, which ends it silently. With the error it would print a traceback,
    or retry in a loop. Python aborts if such a thread is writing to stderr at the end.
    """
    return SystemExit() if _is_exiting and current_thread().daemon else without_internals(error)


def _refuse(work: Coroutine[Any, Any, Any], context: Context | None, error: BaseException) -> NoReturn:
    """End a coroutine that the loop will not run. If it has sent a write in `context`, it raises OutcomeUnknown."""
    if context is not None:
        with suppress(StopIteration):
            context.run(work.throw, error)
    work.close()
    raise error


async def _end(last: Last) -> None:
    """Close the client, and stop the loop after its other tasks: those of gRPC end a little after their channel."""
    loop = asyncio.get_running_loop()
    try:
        await last()
        rest = asyncio.all_tasks() - {asyncio.current_task()}
        if rest:
            _, rest = await asyncio.wait(rest, timeout=REST_S_MAX)
        for task in rest:  # a thread may wait for it, for example for a backup that pauses
            task.cancel()
        if rest:
            await asyncio.wait(rest, timeout=REST_S_MAX)
    finally:
        loop.call_soon(loop.stop)


if TYPE_CHECKING:
    from kvstore.layers.coordination.lock import AsyncLock
    from kvstore.layers.mirrors.mirror import AsyncMirror


class Handle:
    """An asynchronous object, and the thread whose event loop runs its coroutines."""

    _inner: Any

    def __init__(self, inner: Any, thread: Runner) -> None:
        self._inner = inner
        self._thread = thread

    def __repr__(self) -> str:
        return repr(self._inner).replace("Async", "", 1)


def acquire_lock(lock: "AsyncLock", thread: Runner, blocking: bool, timeout: Duration | None) -> int:
    """Acquire a lock. Releases it if an exception, such as KeyboardInterrupt, arrives after it was acquired."""
    own = lock._new_acquisition()
    try:
        return thread.run(lock._acquire(own, blocking, timeout))
    except BaseException:
        thread.post(lambda: lock._abandon(own))
        raise


def close_mirror(mirror: "AsyncMirror[Any]", thread: Runner) -> None:
    """Close a mirror without waiting for the loop. The very next read is refused all the same."""
    mirror._refuse_reads()
    thread.post(mirror.close)
