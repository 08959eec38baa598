"""Limits the work of a step for feed requests, and for pages that no Raft leader queues.

Each such request is bounded, but thousands may arrive together, as after a change of the leader. In one step they would
delay the node's heartbeats, and cause the next change.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from kvstore.core.ids import Millis
from kvstore.node.requests import FeedRequest, PageRequest


class _Deferred(NamedTuple):
    handle: int
    request: FeedRequest | PageRequest
    since: Millis


class Backlog:
    """The requests of one kind that wait for a later step, in the order of their arrival."""

    def __init__(self) -> None:
        self.deferred: deque[_Deferred] = deque()
        self._is_resuming = False

    def defers(self, now: Millis, handle: int, request: FeedRequest | PageRequest, *, is_step_full: bool) -> bool:
        """Keep a request if it is not its turn, and return whether it was kept."""
        if self._is_resuming or not (self.deferred or is_step_full):
            return False
        self.deferred.append(_Deferred(handle, request, now))
        return True

    def resume(self, now: Millis, has_room: Callable[[], bool]) -> Iterator[tuple[int, FeedRequest | PageRequest]]:
        """Yield requests while the step has room for them. The time of a feed request here counts as waiting."""
        self._is_resuming = True
        while self.deferred and has_room():
            handle, request, since = self.deferred.popleft()
            if isinstance(request, FeedRequest):
                request = replace(request, wait_ms=max(0, request.wait_ms - (now - since)))
            yield handle, request
        self._is_resuming = False
