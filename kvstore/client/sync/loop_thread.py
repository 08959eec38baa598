"""Where a synchronous client runs its asynchronous one: usually a private event loop on a thread of its own.

`Handle`, the base of the generated classes, pairs an asynchronous object with that thread.
"""

import asyncio
import sys
import threading
from collections.abc import Callable, Coroutine
from threading import Lock, Thread, get_ident
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar
from weakref import WeakSet, finalize

from kvstore.client.rpc.runtime import never_finalize, register_fork_aware
from kvstore.core.errors import ClientClosed, KvError

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
Last = Callable[[], Coroutine[Any, Any, None]]
REST_S_MAX = 1.0
"""So long may what is still under way take to end."""


class Runner(Protocol):
    """What a synchronous client needs of an event loop. Tests have one that needs no thread."""

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine over there and return its result. Context variables go with it."""
        ...

    def post(self, work: Callable[[], None]) -> None:
        """Do something small over there, some time; nothing if it has ended."""
        ...

    def stop(self) -> None:
        """Close the client, and run nothing any more. Idempotent."""
        ...


def fast_loop() -> asyncio.AbstractEventLoop:
    """uvloop's event loop if that is installed, else asyncio's own."""
    try:
        import uvloop
    except ImportError:
        return asyncio.new_event_loop()
    return uvloop.new_event_loop()


def without_internals(error: KvError) -> KvError:
    """Return the error without the frames of the client in which it was raised, so that a traceback shows little more
    than the application's call and the message. `python -X dev` keeps them.
    """
    return error if sys.flags.dev_mode else error.with_traceback(None)


class LoopCall(Protocol[T_co]):
    """Work on the event loop for which another thread waits."""

    @property
    def done(self) -> Lock:
        """Locked until the work has ended."""
        ...

    def start(self) -> None:
        """Start it. Runs on the loop, in the context of the caller."""
        ...

    def cancel(self) -> None:
        """Cancel it. Runs on the loop, after `start`."""
        ...

    def discard(self) -> None:
        """Release what it holds, because it will not be started."""
        ...

    def result(self) -> T_co:
        """Return the result, or raise its error."""
        ...


class _CoroutineCall(Generic[T]):
    """A coroutine as a call.

    `asyncio.run_coroutine_threadsafe` does the same with two futures and a condition, and takes twice as long.
    """

    __slots__ = ("_task", "_work", "done")

    def __init__(self, work: Coroutine[Any, Any, T]) -> None:
        self._work = work
        self._task: asyncio.Task[T] | None = None
        self.done = Lock()
        self.done.acquire()

    def start(self) -> None:
        self._task = asyncio.get_running_loop().create_task(self._work)
        self._task.add_done_callback(self._on_done)

    def _on_done(self, _: "asyncio.Task[T]") -> None:
        self.done.release()

    def cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def discard(self) -> None:
        self._work.close()

    def result(self) -> T:
        assert self._task is not None, "it has ended"
        return self._task.result()


class LoopThread:
    """Starts with the first piece of work, ends with `stop`, or when no view of the client is left that refers to it.

    May be used from any thread but its own. In a forked process it starts again.
    """

    def __init__(self, last: Last) -> None:
        """`last` is run at the end. It must not refer to this."""
        self._last = last
        self._lock = Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: Thread | None = None
        self._thread_id: int | None = None
        self._end: finalize[..., LoopThread] | None = None
        self._stopped = False
        _threads.add(self)
        register_fork_aware(self)

    @property
    def running(self) -> bool:
        return self._loop is not None and not self._stopped

    def _started(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._stopped:
                raise ClientClosed()
            if self._loop is None:
                loop = fast_loop()
                thread = Thread(target=_run, args=(loop,), name="kvstore-client", daemon=True)
                thread.start()
                self._thread, self._thread_id = thread, thread.ident
                self._loop = loop  # last, because `run` reads it without the lock
                self._end = finalize(self, _stop, loop, thread, self._last)
                self._end.atexit = False  # `stop_all` does that, in an order that applications can know
            return self._loop

    def run(self, work: Coroutine[Any, Any, T] | LoopCall[T]) -> T:
        """Run a coroutine or a call on the loop and return its result; Ctrl-C cancels it. It gets the caller's context
        variables.
        """
        call = _CoroutineCall(work) if isinstance(work, Coroutine) else work
        try:
            loop = self._loop if self._loop is not None and not self._stopped else self._started()
            if get_ident() == self._thread_id:
                raise RuntimeError("a synchronous client cannot be used on its own event loop")
        except BaseException:
            call.discard()
            raise
        loop.call_soon_threadsafe(call.start)
        try:
            call.done.acquire()  # a signal handler may raise here
        except BaseException:
            loop.call_soon_threadsafe(call.cancel)
            raise
        try:
            return call.result()
        except KvError as error:
            raise without_internals(error) from error.__cause__

    def post(self, work: Callable[[], None]) -> None:
        """Do something small over there, some time; nothing if it has ended."""
        with self._lock:
            if self._loop is not None and not self._stopped:
                self._loop.call_soon_threadsafe(work)

    def stop(self) -> None:
        """Close the client, then end the thread. Idempotent; from any thread."""
        with self._lock:
            self._stopped = True
            end = self._end
        # Calling `end` would do nothing once the atexit function of `weakref` has run, which may be before `stop_all`.
        if end is not None and (detached := end.detach()) is not None:
            _, _, arguments, _ = detached
            _stop(*arguments)

    def on_fork(self) -> None:
        """The thread is gone, and the loop shares its sockets with the parent: begin with others."""
        self._lock = Lock()
        if self._end is not None:
            self._end.detach()
            never_finalize((self._loop, self._thread))
        self._loop = self._thread = self._thread_id = self._end = None


_threads: "WeakSet[LoopThread]" = WeakSet()


def stop_all() -> None:
    """Close all clients, because the interpreter ends. See `kvstore/__init__.py` for when.

    No loop may outlive the interpreter: a timer of uvloop that fires afterwards crashes the process. Daemon threads
    that are still using a client get an error, and end without a traceback.
    """
    report = threading.excepthook
    threading.excepthook = lambda ended: None if isinstance(ended.exc_value, KvError) else report(ended)
    for thread in list(_threads):
        thread.stop()


def _run(loop: asyncio.AbstractEventLoop) -> None:
    asyncio.set_event_loop(loop)
    try:
        loop.run_forever()
    finally:
        loop.close()


def _stop(loop: asyncio.AbstractEventLoop, thread: Thread, last: Last) -> None:
    ending = asyncio.run_coroutine_threadsafe(_end(last), loop)
    if get_ident() != thread.ident:  # a client may be collected on its own thread; then it ends when this returns
        try:
            ending.result()
        finally:
            thread.join()


async def _end(last: Last) -> None:
    """What gRPC has begun ends a little later than its channel, and must find the loop open."""
    loop = asyncio.get_running_loop()
    try:
        await last()
        rest = asyncio.all_tasks() - {asyncio.current_task()}
        if rest:
            await asyncio.wait(rest, timeout=REST_S_MAX)
    finally:
        loop.call_soon(loop.stop)


if TYPE_CHECKING:
    from kvstore.client.aio.lock import AsyncLock


class Handle:
    """An asynchronous object, and the thread whose event loop runs its coroutines."""

    _inner: Any

    def __init__(self, inner: Any, thread: Runner) -> None:
        self._inner, self._thread = inner, thread

    def __repr__(self) -> str:
        return repr(self._inner).replace("Async", "", 1)


def acquire_lock(lock: "AsyncLock", thread: Runner) -> int:
    """Acquire a lock. Releases it if an exception, such as KeyboardInterrupt, arrives after it was acquired."""
    was_held = lock._is_held
    try:
        return thread.run(lock.acquire())
    except BaseException:
        if not was_held:
            thread.post(lock._release_in_background)
        raise
