"""Delays leaderless and multi-leader writes whose caller has a much later time, until the peers could report theirs.

The clocks of a virtual machine may stand still while it is paused. Its node learns the time only from the next
heartbeats (`peer_clocks.py`). A value that it wrote before would lose the pause from its ttl, and lose against the
writes that were made during the pause.

The caller's time cannot replace the node's, because the caller's clock may be the wrong one. So the write is refused,
and the client repeats it. By the end of the wait, the node has the time of its peers, or it reaches none of them.
A caller that is still ahead then does not wait again: its clock is remembered by its offset from the monotonic clock,
which the next pause changes.
"""

from typing import Final

from kvstore.clocks.running_time import IN_LOG_TIME
from kvstore.core.errors import NotReady
from kvstore.core.ids import Instant, Millis

CLOCKS_MAX: Final = 1_024
"""Of more clocks that are ahead by different times, the first one is forgotten."""


class CallerClocks:
    """The clocks of callers that were far ahead of this node's time."""

    def __init__(self, ahead_ms_max: int, wait_ms: int) -> None:
        self._ahead_ms_max = ahead_ms_max
        self._wait_ms = wait_ms
        self._first_seen_at: dict[int, Millis] = {}
        """By their offsets, in units of `ahead_ms_max`."""

    def check(self, caller_wall: int, now: Instant) -> None:
        """Raise NotReady if the caller's time may show that this node was paused."""
        ahead_ms = caller_wall - now.wall
        if ahead_ms <= self._ahead_ms_max or caller_wall == IN_LOG_TIME:
            return

        offset = (caller_wall - now.monotonic) // self._ahead_ms_max
        first_seen_at = self._first_seen_at.setdefault(offset, now.monotonic)
        if len(self._first_seen_at) > CLOCKS_MAX:
            del self._first_seen_at[next(iter(self._first_seen_at))]

        if now.monotonic - first_seen_at < self._wait_ms:
            raise NotReady(
                f"the client's clock is {ahead_ms // 1000:,} s ahead of the node's, which is comparing its time with "
                "its peers; nothing was written: try again, and synchronise the clocks"
            )
