"""Lets the writes of many busy connections share one log entry.

A connection with one command at a time sends its next write after the reply to the last one. Without a delay, the
writes that wait when a batch is answered leave at once, and those of the answered connections form the next batch. So
there are always at least two batches, and an entry costs the nodes as much as dozens of writes in it.
"""

from asyncio import TimerHandle
from collections.abc import Callable
from typing import Final

from kvstore.server.runtime import NodeRuntime

CONNECTIONS_MIN: Final = 8
DELAY_S_MAX: Final = 0.005


class CommitDelay:
    """Holds back the requests of one client while connections that were just answered are expected to write again."""

    def __init__(self, runtime: NodeRuntime) -> None:
        self._loop = runtime.loop
        self._steps = runtime.metrics.steps
        self._step = -1
        self._expected: set[object] = set()
        self._timer: TimerHandle | None = None
        self._waiting: dict[Callable[[], None], None] = {}

    def holds_back(self, resume: Callable[[], None]) -> bool:
        """Return whether requests have to wait. If so, `resume` is called at the end of the delay."""
        if self._timer is None:
            return False
        self._waiting[resume] = None
        return True

    def expect(self, connection: object, write_s: float) -> None:
        """Expect another write of a connection whose last one took this long. The delay lasts half as long at most."""
        if self._timer is None and self._step != self._steps.value:  # only the replies of one step count together
            self._step = self._steps.value
            self._expected.clear()
        self._expected.add(connection)
        if self._timer is None and len(self._expected) >= CONNECTIONS_MIN:
            self._timer = self._loop.call_later(min(write_s / 2, DELAY_S_MAX), self._end)

    def on_command(self, connection: object, writes: bool) -> None:
        """End the delay if all expected connections have written, or if a command only reads."""
        if self._timer is not None:
            self._expected.discard(connection)
            if not (writes and self._expected):
                self._end()

    def _end(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._expected.clear()
        waiting = self._waiting
        self._waiting = {}
        self._timer = None
        for resume in waiting:
            self._loop.call_soon(resume)
