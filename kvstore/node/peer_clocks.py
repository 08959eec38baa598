"""The wall clocks of the peers, which replace this node's while it is far ahead of most of them.

Stamps never go back, and expired values never return. So not even one step may use such a clock, and each step is
checked: a peer's clock is kept as its offset from this node's monotonic clock, which stays valid when the wall clock
jumps and while the peer is down.

A clock that is behind is not replaced. It only delays expiry, and wrong peers must not move a correct clock ahead.
"""

from collections.abc import Collection
from math import inf
from typing import Final

from kvstore.core.ids import Instant, Millis, NodeId

DELAY_MS_MAX: Final = 1_000
"""A heartbeat whose time is further behind than this is late, or the peer's clock was set back."""
SET_BACK_AFTER_MS: Final = 30_000
"""After this time with only such heartbeats, the clock counts as set back."""


class PeerClocks:
    """The offsets of the peers' clocks, and the correction of this node's."""

    def __init__(self, ahead_ms_max: int) -> None:
        self.correction_ms = 0
        """What was taken off the wall clock in this step."""
        self._has_majority = False
        """Whether a majority of the cluster confirms a correction. If not, the peers' clocks may be the wrong ones."""
        self._ahead_ms_max = ahead_ms_max
        self._offsets: dict[NodeId, int] = {}
        self._late_since: dict[NodeId, Millis] = {}
        self._reference = inf
        """The smallest offset that most known ones do not exceed."""

    @property
    def is_replaced_by_majority(self) -> bool:
        return self._has_majority and self.correction_ms > 0

    def on_heartbeat(self, peer: NodeId, wall: Millis, now: Millis) -> None:
        offset = wall - now
        known = self._offsets.get(peer, offset)
        if offset >= known - DELAY_MS_MAX:
            offset = max(offset, known)
        elif now - self._late_since.setdefault(peer, now) < SET_BACK_AFTER_MS:
            return
        self._offsets[peer] = offset
        self._late_since.pop(peer, None)

    def choose_reference(self, peers: Collection[NodeId], *, is_any_up: bool) -> None:
        """Choose the clock that this node's is compared with. Without a majority, that needs a peer that is up."""
        offsets = sorted(self._offsets[peer] for peer in peers if peer in self._offsets)
        middle = len(offsets) // 2
        self._has_majority = bool(offsets) and 2 * (middle + 1) > len(peers) + 1
        self._reference = offsets[middle] if offsets and (self._has_majority or is_any_up) else inf

    def corrected(self, now: Instant) -> Instant:
        """Return the time for a step."""
        ahead_ms = now.wall - now.monotonic - self._reference
        if ahead_ms <= self._ahead_ms_max:
            self.correction_ms = 0
            return now
        self.correction_ms = int(ahead_ms)
        return Instant(now.monotonic, Millis(now.wall - self.correction_ms))
