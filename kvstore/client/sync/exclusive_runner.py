"""The runner of one session or transaction. It keeps two threads from changing that object at the same time."""

import threading
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from kvstore.client.aio.session import AsyncSession
from kvstore.client.aio.transaction import AsyncTransaction
from kvstore.client.green_threads import green_library
from kvstore.client.sync.loop_thread import LoopThread, Runner
from kvstore.client.transactions.attempt import Attempt
from kvstore.core.errors import KvError

T = TypeVar("T")


def exclusive(kind: Callable[[Any, Runner], T], inner: AsyncSession[Any] | AsyncTransaction[Any], runner: Runner) -> T:
    """Wrap a new session or transaction in its synchronous class, with a runner of its own."""
    if isinstance(runner, ExclusiveRunner):
        runner = runner.shared
    if isinstance(runner, LoopThread) and green_library() is None:
        runner = ExclusiveRunner(runner, inner._attempt if isinstance(inner, AsyncTransaction) else None)
    return kind(inner, runner)


class ExclusiveRunner:
    """Makes direct calls while all calls of its object are direct, and come from one thread.

    After any other call the object stays on the event loop, where a scan, a watch or a timer may keep using it.
    """

    def __init__(self, shared: LoopThread, attempt: Attempt | None) -> None:
        self.shared = shared
        self._attempt = attempt
        self._owner = 0
        """The id of the thread that made the first call."""
        self._stays_on_loop = False
        self._direct_call = threading.RLock()
        """Held during a direct call. The event loop never waits for it."""

    def run_direct(self, work: Coroutine[Any, Any, T]) -> T:
        with self._direct_call:
            if self._may_begin_here():
                try:
                    return self.shared.run_direct(work)
                except BaseException as error:
                    if not isinstance(error, KvError):  # after Ctrl-C the loop may still run the call
                        self._stays_on_loop = True
                    raise
        return self.run(work)

    def _may_begin_here(self) -> bool:
        self._owner = self._owner or threading.get_ident()
        if self._owner != threading.get_ident() or self._stays_on_loop:
            return False
        return self._attempt is None or self._attempt.takes_no_locks()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        self._stays_on_loop = True
        with self._direct_call:
            pass  # the direct call of another thread has ended
        return self.shared.run(work)

    def post(self, work: Callable[[], None]) -> None:
        self.shared.post(work)

    def stop(self) -> None:
        self.shared.stop()
