"""TaskScope: all that a client does without a caller, and the order in which closing the client ends it.

1. *Last calls* run while the client still accepts calls. They delete the keys of leases, and return jobs.
2. The client refuses further calls. *Releases* stop timers, and give back what other clients may be waiting for.
3. *Clean-ups*, such as the requests of those releases, get a moment to end while the connections are open.
4. The connections close, which ends the tasks that wait for a call. A task that still runs later is cancelled.
"""

import logging
from asyncio import AbstractEventLoop, Future, Task, TimerHandle, current_task, timeout, wait
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from contextvars import copy_context
from math import inf
from typing import Any, Final

from kvstore.client.basics.callers import open_scopes
from kvstore.client.basics.deadlines import block_deadline

CLEANUP_TIMEOUT_S: Final = 1.0
"""Seconds for which closing waits for the last calls, and then for the clean-ups."""
JOIN_TIMEOUT_S: Final = 5.0
"""Seconds for which it waits for the other tasks. Some of them close connections, which must not be cut short."""

type Work = Coroutine[Any, Any, None]
type LastCall = Callable[[], Work]
"""Gives back something that the client holds in the cluster. It raises no KvError."""
type Release = Callable[[], None]

log = logging.getLogger("kvstore.client")


def cancel_all(futures: Iterable[Future[Any]]) -> None:
    """Cancel the futures; their results are not needed any more."""
    for future in futures:
        if not future.cancel() and not future.cancelled():
            future.exception()  # retrieved, so that the event loop does not log it


class TaskScope:
    """The background work of one client. Use it only on the client's event loop, which `loop` returns."""

    def __init__(self, loop: Callable[[], AbstractEventLoop]) -> None:
        self._loop = loop
        self.forget_all()

    def forget_all(self) -> None:
        """Drop all work without ending it. In a forked child it belongs to the parent."""
        self._tasks: set[Task[None]] = set()
        self._last_calls: dict[LastCall, None] = {}
        self._running_last_calls: set[Task[None]] = set()
        self._releases: dict[Release, None] = {}
        self._cleanups: set[Future[Any]] = set()

    # --- starting work ------------------------------------------------------------------------------------------------

    def start(self, work: Work) -> Task[None]:
        """Run a task. Its errors are logged, because no caller awaits it.

        It should end when its calls raise ClientClosed, or be cancelled by a release. Otherwise it delays the closing.
        """
        # The `timeout` block and the transaction around the caller do not apply to it.
        context = copy_context()
        context.run(block_deadline.set, inf)
        context.run(open_scopes.set, ())

        task = self._loop().create_task(work, context=context)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)
        return task

    def start_cleanup(self, work: Work) -> Task[None]:
        """Run the clean-up of a cancelled call."""
        task = self.start(work)
        self.await_on_close(task)
        return task

    def start_last_call(self, call: LastCall) -> Task[None]:
        """Run a last call now."""
        task = self.start(call())
        self._running_last_calls.add(task)
        task.add_done_callback(self._running_last_calls.discard)
        return task

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> TimerHandle:
        """Set a timer. Its owner cancels it, if necessary in a release."""
        return self._loop().call_later(delay_s, callback)

    def _on_task_done(self, task: Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and task.exception() is not None:
            log.warning("a background task failed", exc_info=task.exception())

    # --- work for the end of the client -------------------------------------------------------------------------------

    def add_last_call(self, call: LastCall) -> None:
        """Closing begins the last calls in the reverse order of their addition."""
        self._last_calls[call] = None

    def remove_last_call(self, call: LastCall) -> bool:
        """Return whether the call was still to be made."""
        return self._last_calls.pop(call, False) is None

    def add_release(self, release: Release) -> None:
        self._releases[release] = None

    def remove_release(self, release: Release) -> bool:
        """Return whether the release was registered."""
        return self._releases.pop(release, False) is None

    def await_on_close(self, future: Future[Any]) -> None:
        """Treat a task or a response as a clean-up, even if the call that awaits it is cancelled."""
        self._cleanups.add(future)
        future.add_done_callback(self._on_cleanup_done)

    def _on_cleanup_done(self, future: Future[Any]) -> None:
        self._cleanups.discard(future)
        if not future.cancelled():
            future.exception()  # so that asyncio does not log it as never retrieved

    # --- the steps of closing -----------------------------------------------------------------------------------------

    async def make_last_calls(self) -> None:
        while self._last_calls:
            call, _ = self._last_calls.popitem()
            self.start_last_call(call)
        if self._running_last_calls:
            await wait(self._running_last_calls, timeout=CLEANUP_TIMEOUT_S)

    async def release_all(self, clock: Callable[[], float]) -> None:
        """Call the releases, and wait for the clean-ups, which may start further ones."""
        for release in list(self._releases):
            release()

        deadline = clock() + CLEANUP_TIMEOUT_S
        while self._cleanups and (left_s := deadline - clock()) > 0:
            await wait(self._cleanups, timeout=left_s)

    async def join(self) -> None:
        """Wait for the end of all tasks, and cancel those that have not noticed the end of the client."""
        closer = current_task()  # it may be one of them
        try:
            with suppress(TimeoutError):
                async with timeout(JOIN_TIMEOUT_S):
                    while others := self._tasks - {closer}:  # a task that ends may start a clean-up
                        await wait(others)
        finally:
            for task in self._tasks - {closer}:
                task.cancel()
