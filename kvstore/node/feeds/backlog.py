"""Limits the work of a step for feed requests.

Each request examines a bounded number of writes, but thousands arrive together after a change of the leader. In one
step they would delay the node's heartbeats, and cause the next change.
"""

from collections import deque
from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from kvstore.core.ids import Millis
from kvstore.node.requests import FeedRequest

STEP_WRITES_MAX = 4_000
"""Writes that a step examines, in some 20 ms. The request that exceeds this is completed."""
REQUEST_WRITES: Final = 10
"""A request itself counts as this many."""


class FeedBacklog:
    """The requests that wait for a later step, in the order of their arrival."""

    def __init__(self) -> None:
        self.deferred: deque[tuple[int, FeedRequest, Millis]] = deque()
        self.examined = 0
        """Writes that this step has examined."""
        self._is_resuming = False

    def defers(self, now: Millis, handle: int, request: FeedRequest) -> bool:
        """Keep a request if it is not its turn, and return whether it was kept."""
        if not self._is_resuming and (self.deferred or self.examined >= STEP_WRITES_MAX):
            self.deferred.append((handle, request, now))
            return True
        self.examined += REQUEST_WRITES
        return False

    def resume(self, now: Millis) -> Iterator[tuple[int, FeedRequest]]:
        """At the end of a step: yield the requests that still fit into it. Their time here counts as waiting."""
        self._is_resuming = True
        while self.deferred and self.examined < STEP_WRITES_MAX:
            handle, request, since = self.deferred.popleft()
            yield handle, replace(request, wait_ms=max(0, request.wait_ms - (now - since)))
        self._is_resuming, self.examined = False, 0
