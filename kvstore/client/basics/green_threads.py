"""The client's event loop in a process whose threads gevent or eventlet has replaced by greenlets.

uvloop waits in C, which would stop all greenlets. So the client runs asyncio's own loop in a greenlet, with the
selector of the library. If only sockets are patched, the loop has its native thread, and callers wait at a socket.
"""

import _thread
import asyncio
import os
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from importlib import import_module
from typing import Any, Final

_SELECTORS: Final = {"gevent": "gevent.selectors", "eventlet": "eventlet.green.selectors"}


def green_library() -> str | None:
    """Return the name of the library that has patched the threads of this process, if any."""
    if (gevent := sys.modules.get("gevent.monkey")) and gevent.is_module_patched("threading"):
        return "gevent"
    if (eventlet := sys.modules.get("eventlet.patcher")) and eventlet.is_monkey_patched("thread"):
        return "eventlet"
    return None


def has_green_sockets() -> bool:
    """Return whether a greenlet that waits at a socket lets the others run."""
    return socket.socket.__module__.partition(".")[0] in _SELECTORS


class SocketSignal:
    """Lets a greenlet wait once for a native thread, like a lock that is held at first."""

    def __init__(self) -> None:
        self._reader, self._writer = socket.socketpair()
        self._closing = threading.Lock()

    def acquire(self) -> None:
        try:
            self._reader.settimeout(None)
            self._reader.recv(1)
        finally:
            with self._closing:
                self._reader.close()
                self._writer.close()

    def release(self) -> None:
        with self._closing, suppress(OSError):  # the greenlet has stopped waiting
            self._writer.send(b".")


class GreenLoopThread:
    """A greenlet that runs an event loop until it stops, and then calls `on_end`.

    Unlike a patched `Thread`, it starts without a switch. The caller may hold a lock from before the patch, on which
    another greenlet would block the process.
    """

    def __init__(self, library: str, on_end: Callable[[], None]) -> None:
        self.loop = asyncio.SelectorEventLoop(_selector_of(library))
        self.loop.set_default_executor(QueuelessExecutor())
        self.ident: int | None = None
        self._on_end = on_end
        self._ended = threading.Event()

    def start(self) -> None:
        self.ident = _thread.start_new_thread(self._run, ())

    def join(self, timeout: float | None = None) -> None:
        self._ended.wait(timeout)

    def _run(self) -> None:
        try:
            with suppress(_Forked), _own_asyncio_state():
                self._run_until_stopped()
                self._on_end()
        finally:
            self._ended.set()

    def _run_until_stopped(self) -> None:
        """Signal handlers run in any greenlet. Pass what they raise to the main one, as the hub does."""
        main = import_module("greenlet").getcurrent()
        while main.parent is not None:
            main = main.parent
        while True:
            try:
                return self.loop.run_forever()
            except (KeyboardInterrupt, SystemExit) as error:
                _thread.start_new_thread(main.throw, (error,))


class _Forked(BaseException):
    """Ends a loop in a forked child. Greenlets survive a fork, and it would read the replies to its parent."""


def _selector_of(library: str) -> Any:
    selector = import_module(_SELECTORS[library]).DefaultSelector()
    select = selector.select
    process = os.getpid()

    def select_unless_forked(timeout: float | None = None) -> Any:
        ready = select(timeout)
        if os.getpid() != process:
            raise _Forked
        return ready

    selector.select = select_unless_forked
    return selector


class QueuelessExecutor(ThreadPoolExecutor):
    """Runs each function in a new greenlet or thread. The queue of the base class may be one for the other kind."""

    def submit[T](self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        future = Future[T]()
        process = os.getpid()

        def run() -> None:
            if os.getpid() == process and future.set_running_or_notify_cancel():
                try:
                    future.set_result(function(*args, **kwargs))
                except Exception as error:
                    future.set_exception(error)

        _thread.start_new_thread(run, ())
        return future


class _StateSwitcher:
    """A trace function of greenlet that gives some greenlets their own running loop and hooks for generators.

    Python stores these for each native thread. A second client could not start its loop, and Django would refuse
    queries, because they seem to come from a coroutine.
    """

    def __init__(self, previous: Callable[[str, Any], None] | None) -> None:
        self._previous = previous
        self.inactive: dict[object, tuple[asyncio.AbstractEventLoop | None, Any]] = {}
        """For each such greenlet: its state while it waits, and that of the others while it runs."""

    def __call__(self, event: str, origin_and_target: tuple[object, object]) -> None:
        for each in origin_and_target:
            if each in self.inactive:
                self.swap(each)
        if self._previous is not None:
            self._previous(event, origin_and_target)

    def swap(self, owner: object) -> None:
        loop, hooks = self.inactive[owner]
        self.inactive[owner] = asyncio._get_running_loop(), sys.get_asyncgen_hooks()  # noqa: SLF001
        asyncio._set_running_loop(loop)  # noqa: SLF001
        sys.set_asyncgen_hooks(*hooks)


@contextmanager
def _own_asyncio_state() -> Iterator[None]:
    greenlet = import_module("greenlet")
    switcher = greenlet.gettrace()
    if not isinstance(switcher, _StateSwitcher):
        switcher = _StateSwitcher(switcher)
        greenlet.settrace(switcher)
    current = greenlet.getcurrent()
    switcher.inactive[current] = None, (None, None)
    switcher.swap(current)
    try:
        yield
    finally:
        switcher.swap(current)
        del switcher.inactive[current]
