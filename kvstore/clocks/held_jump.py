"""Holds back a forward jump of the wall clock, which would end values and locks for good.

The node cannot tell whether such a jump is right. A clock that was behind is corrected in the same way, and the
monotonic clock of a virtual machine does not count a pause. So its time goes on with the monotonic clock, and the
clocks of its callers decide (`node/peers/jump_evidence.py`):

1. A write of a caller that has the earlier time disputes the jump, which is then held without a limit. So does any call
   whose time is nearer to the earlier one, once the hold is too old for a request that has waited during a pause of the
   node.
2. A read or write of a caller whose time is nearer to the later one ends the hold before it is handled. Otherwise the
   read would find expired values, and the write would lose the time of the jump later.
3. A jump that no caller has disputed is followed after `HOLD_MS`, so that readers do not find expired values for long.
   A write or transaction without a clock cannot wait that long, and would lose the jump if it got the earlier time. It
   waits until the jump is `WRITE_WAIT_MS` old, and then ends the hold unless a caller has disputed it.

The hold also ends when the clock returns. Nothing is stored: a restart cannot tell a jump from the time it was down.
"""

from math import inf
from typing import Final

from kvstore.core.ids import Instant, Millis

HOLD_MS: Final = 60_000
WRITE_WAIT_MS: Final = 3_000
"""With the delay of a retry, this is less than the usual timeouts, so a right jump fails no call."""


class HeldJump:
    """The jump that one node has not followed, if there is one.

    >>> jump = HeldJump(ahead_ms_max=10_000)
    >>> [jump.begin_step(Instant(*now)).wall for now in [(0, 500), (1, 90_501), (2, 502), (3, 90_503)]]
    [500, 501, 502, 503]
    >>> jump.begin_step(Instant(60_003, 150_503)).wall
    150503
    """

    def __init__(self, ahead_ms_max: float) -> None:
        self._ahead_ms_max = ahead_ms_max
        self.held_ms = 0
        """How far the time of this step is behind the wall clock."""
        self.is_disputed = False
        self._offset = inf
        """The node's time minus the monotonic clock."""
        self._held_since = Millis(0)

    def begin_step(self, now: Instant) -> Instant:
        """Return the time for a step."""
        offset = now.wall - now.monotonic
        if offset - self._offset > self._ahead_ms_max:
            if not self.held_ms:
                self._held_since = now.monotonic
            if self.is_disputed or now.monotonic - self._held_since < HOLD_MS:
                self.held_ms = offset - int(self._offset)
                return Instant(now.monotonic, Millis(now.wall - self.held_ms))

        self._offset = offset
        self.held_ms = 0
        self.is_disputed = False
        return now

    def dispute(self) -> None:
        self.is_disputed = True

    def have_writes_waited(self, now: Instant) -> bool:
        return now.monotonic - self._held_since >= WRITE_WAIT_MS

    def disputed_time(self, now: Instant) -> Millis:
        """Return the time outside a step, without a jump that is disputed."""
        return Millis(min(now.wall, now.monotonic + int(self._offset))) if self.is_disputed else now.wall

    def is_older_than_waiting_requests(self, now: Instant) -> bool:
        """Return whether the requests that were sent before or during a pause of the node have had time to arrive."""
        return now.monotonic - self._held_since > 2 * self._ahead_ms_max

    def follow(self, held: Instant) -> Instant:
        """End the hold. Return the time that replaces the one from `begin_step`."""
        self._offset = inf
        return self.begin_step(Instant(held.monotonic, Millis(held.wall + self.held_ms)))

    @property
    def tolerance_ms(self) -> float:
        """By how much another clock may differ from the held time, and still agree with it."""
        return min(self._ahead_ms_max, self.held_ms / 2)
