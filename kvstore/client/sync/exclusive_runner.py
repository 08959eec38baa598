"""The runner of one session or transaction. It keeps two threads from changing that object at the same time."""

import threading
import time
from collections.abc import Callable, Coroutine
from contextvars import Context
from os import getpid
from typing import Any, Final

from kvstore.client.aio.transaction import AsyncTransaction
from kvstore.client.api.session import AsyncSession
from kvstore.client.basics.green_threads import green_library
from kvstore.client.sync.loop_thread import Handle, LoopThread, Runner
from kvstore.client.transactions.attempt import Attempt
from kvstore.core.errors import KvError

_POLL_S: Final = 0.001


def exclusive[T](
    kind: Callable[[Any, Runner], T], inner: AsyncSession[Any] | AsyncTransaction[Any], runner: Runner
) -> T:
    """Wrap a new session or transaction in its synchronous class, with a runner of its own."""
    if isinstance(runner, ExclusiveRunner):
        runner = runner.shared
    if isinstance(runner, LoopThread) and green_library() is None:
        runner = ExclusiveRunner(runner, inner._attempt if isinstance(inner, AsyncTransaction) else None)
    return kind(inner, runner)


def inner_of(tx: Handle | None) -> Any:
    """Unwrap a transaction that is an argument. Other values are passed on, for the method to check."""
    return tx._inner if isinstance(tx, Handle) else tx


def runner_of(tx: Handle | None, default: Runner) -> Runner:
    """Return the runner for a call that changes the transaction, if it is given one."""
    return tx._thread if isinstance(tx, Handle) else default


class ExclusiveRunner:
    """Makes direct calls while all calls of its object are direct, and come from one thread.

    After any other call the object stays on the event loop, where a scan, a watch or a timer may keep using it.

    The owner sets `_busy_process` and then reads `_stays_on_loop`; other threads do the reverse. So one of them always
    notices the other. A lock would stay locked in a forked child.
    """

    def __init__(self, shared: LoopThread, attempt: Attempt | None) -> None:
        self.shared = shared
        self._attempt = attempt
        self._owner = 0
        """The id of the thread that made the first call."""
        self._stays_on_loop = False
        self._busy_process = 0
        """The process id while a call runs on the owner's thread, else 0."""

    def run_direct[T](self, work: Coroutine[Any, Any, T]) -> T:
        thread = threading.get_ident()
        self._owner = self._owner or thread
        if self._owner != thread or self._busy_process:  # the latter in a signal handler
            return self.run(work)

        try:
            self._busy_process = getpid()
            if self._attempt is not None and not self._attempt.takes_no_locks():
                self._stays_on_loop = True
            if self._stays_on_loop:
                return self._leave_thread(work, None)
            return self.shared.run_direct(work, self._leave_thread)
        except BaseException as error:
            if not isinstance(error, KvError):  # after Ctrl-C the loop may still run the call
                self._stays_on_loop = True
            raise
        finally:
            self._busy_process = 0

    def _leave_thread[T](self, work: Coroutine[Any, Any, T], context: Context | None) -> T:
        """Continue the owner's call on the loop. It may take long there, so other threads must not wait for it."""
        self._busy_process = 0
        return self.shared.run(work, context)

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        self._stays_on_loop = True
        while self._busy_process == getpid() and self._owner != threading.get_ident():
            time.sleep(_POLL_S)
        return self.shared.run(work)

    def post(self, work: Callable[[], None]) -> None:
        self.shared.post(work)

    def stop(self) -> None:
        self.shared.stop()
