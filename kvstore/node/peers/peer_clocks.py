"""The wall clocks of the peers, which replace this node's while it is far from most of them.

`Liveness` passes on the time in each heartbeat, and the node takes the time for each step from `begin_step`.

Timestamps never go back, and expired values never return. So not even one step may use a clock that is far ahead, and
each step is checked: a peer's clock is kept as its offset from this node's monotonic clock, which stays valid when the
wall clock jumps and while the peer is down.

Values that are written with a clock that is behind expire early on the other nodes. But a jump forward cannot be
undone, so a clock that is behind is replaced only by a time that a majority of the whole cluster has reached. A
jump that remains after these corrections is that of a single node or of a majority (`clocks/held_jump.py`).
"""

from bisect import bisect_right
from collections.abc import Collection
from math import inf
from typing import Final, NamedTuple

from kvstore.clocks.held_jump import HeldJump
from kvstore.core.ids import Instant, Millis, NodeId
from kvstore.node.step.effects import NodeHeartbeat
from kvstore.replication.quorum import majority

DELAY_MS_MAX: Final = 1_000
"""A heartbeat whose time is further behind than this is late, or the peer's clock was set back."""
SET_BACK_AFTER_MS: Final = 30_000
"""After this time with only such heartbeats, the clock counts as set back."""
BEHIND_MS_MAX: Final = 2 * DELAY_MS_MAX
"""A clock that is further behind a majority is replaced. The known offsets may be too large by `DELAY_MS_MAX`."""
JUMP_MS_MIN: Final = 100
"""A smaller change of a peer's offset can wait for this node's next heartbeat."""
CUT_OFF_AHEAD_MS_MAX: Final = 24 * 3_600_000
"""Without any peer, a smaller jump may be right: a virtual machine's monotonic clock does not count a pause."""


class _LateClock(NamedTuple):
    """Since when the heartbeats of a peer have been late, and the offset in the last one."""

    since: Millis
    offset: int


class _LastHeartbeat(NamedTuple):
    """What the next heartbeat of a peer is compared with."""

    boot: int
    booted_at: int
    """The peer's wall clock minus its monotonic clock. This changes when its wall clock is set."""
    arrived_at: Millis


class PeerClocks:
    """The offsets of the peers' clocks, and the correction of this node's."""

    def __init__(self, ahead_ms_max: int, *, holds_jumps: bool = True) -> None:
        self.jump = HeldJump(ahead_ms_max if holds_jumps else inf)
        self.correction_ms = 0
        """What was taken off the wall clock in this step, apart from a jump that is held."""
        self.is_checked = False
        """Whether the time of this step was compared with that of a peer that is up, or there are no peers."""
        self._can_check = False
        self._has_majority = False
        """Whether a majority of the cluster confirms a correction. If not, the peers' clocks may be the wrong ones."""
        self._ahead_ms_max = self._limit_ms = ahead_ms_max
        self._behind_ms_max = min(BEHIND_MS_MAX, ahead_ms_max)
        self._was_ahead = False
        """Whether the clock was replaced when the last heartbeat arrived."""
        self._offsets: dict[NodeId, int] = {}
        self._chosen_from: dict[NodeId, int] = {}
        """The offsets at the last `choose_reference`. Heartbeats that have waited raise an offset in small steps."""
        self._jumped_at = -inf
        """When an offset has last jumped."""
        self._peer_jumped_at: dict[NodeId, Millis] = {}
        self._last_heartbeats: dict[NodeId, _LastHeartbeat] = {}
        self._late: dict[NodeId, _LateClock] = {}
        self._majority = 1
        self._reference = inf
        """The smallest offset that most known ones do not exceed."""
        self._majority_offset = -inf
        """The largest offset that the clocks of a majority of the cluster reach."""

    @property
    def is_replaced_by_majority(self) -> bool:
        return self._has_majority and self.correction_ms > 0

    @property
    def total_correction_ms(self) -> int:
        """How far the time of this step is behind the wall clock."""
        return self.correction_ms + self.jump.held_ms

    def add_missed_time(self, peer: NodeId, heartbeat: NodeHeartbeat, now: Millis) -> None:
        """Add to the offsets of the other peers the time for which this node's clocks have stood still.

        No monotonic clock jumps ahead, so one peer's shows a pause, and the time is corrected while others are down. A
        link that has become quicker looks the same. So no offset is raised beyond the time that this peer uses.
        """
        booted_at = heartbeat.wall - heartbeat.monotonic
        last = self._last_heartbeats.get(peer)
        self._last_heartbeats[peer] = _LastHeartbeat(heartbeat.boot, booted_at, now)
        if last is None or last.boot != heartbeat.boot:
            return  # a new process may run on another machine, whose monotonic clock has any value

        offset = heartbeat.wall - now
        set_forward_ms = max(0, booted_at - last.booted_at)
        missed_ms = offset - self._offsets[peer] - set_forward_ms
        if missed_ms > 0:
            in_use = offset - heartbeat.correction_ms
            for other, known in self._offsets.items():
                has_shown_pause = self._peer_jumped_at.get(other, -inf) > last.arrived_at - DELAY_MS_MAX
                if other != peer and known < in_use and not has_shown_pause:
                    self._offsets[other] = min(known + missed_ms, in_use)

    def on_heartbeat(self, peer: NodeId, wall: Millis, now: Millis) -> bool:
        """Record a peer's time. Return whether `choose_reference` has to run at once, before its next regular call."""
        offset = wall - now
        self._was_ahead = self.correction_ms > 0
        is_first = peer not in self._offsets
        known = self._offsets.get(peer, offset)

        if offset >= known - DELAY_MS_MAX:
            offset = max(offset, known)  # a heartbeat can only be delayed, so the largest offset is the most accurate
        else:
            since = self._late[peer].since if peer in self._late else now
            self._late[peer] = _LateClock(since, offset)
            if now - since < SET_BACK_AFTER_MS:
                return not self._can_check

        self._offsets[peer] = offset
        self._late.pop(peer, None)
        has_jumped = abs(offset - self._chosen_from.get(peer, known)) > JUMP_MS_MIN
        if has_jumped:
            self._jumped_at = self._peer_jumped_at[peer] = now
        return is_first or has_jumped or not self._can_check

    def choose_reference(self, peers: Collection[NodeId], up: Collection[NodeId]) -> None:
        """Choose the clock that this node's is compared with.

        Peers that are down count only in favour of this clock, because theirs may have been set since. If all are down,
        they still count against a clock that was ahead before, or is ahead by more than a day.
        """
        self._chosen_from = self._offsets.copy()
        known = sorted(self._offsets[peer] for peer in peers if peer in self._offsets)
        recent = sorted(self._offsets[peer] for peer in up if peer in self._offsets)
        self._can_check = bool(recent) or not peers

        # The larger median counts, so peers that are down can only raise the reference.
        medians = [offsets[len(offsets) // 2] for offsets in (known, recent) if offsets]
        reference = max(medians, default=inf)

        self._majority = needed = majority(len(peers) + 1)
        confirming = bisect_right(known, reference)
        self._has_majority = confirming >= needed
        self._reference = reference if recent or self._has_majority else inf
        self._majority_offset = known[-needed] if len(known) >= needed else -inf

        self._limit_ms = self._ahead_ms_max if recent or self._was_ahead else CUT_OFF_AHEAD_MS_MAX

    def is_catching_up(self, now: Instant, within_ms: int) -> bool:
        """Return whether this node has just found its clock behind. The heartbeats that showed it may be old."""
        if now.monotonic - self._jumped_at >= within_ms:
            return False
        own_offset = now.wall + self.total_correction_ms - now.monotonic
        return self._majority_offset - own_offset > self._behind_ms_max

    def is_time_outdated(self, now: Instant, caller_wall: int) -> bool:
        """Return whether most clocks seem to have been set far back, while this step still has the later time.

        A caller that has the later time, too, shows that the clocks are the wrong ones.
        """
        earliest_right = now.wall - self._ahead_ms_max
        if not self._late or caller_wall >= earliest_right:
            return False

        waiting = (each for each in self._late.values() if now.monotonic - each.since <= SET_BACK_AFTER_MS)
        walls = [now.wall + self.total_correction_ms, *(now.monotonic + each.offset for each in waiting)]
        return sum(wall < earliest_right for wall in walls) >= self._majority

    def corrected(self, now: Instant) -> Instant:
        """Return the time with the wall clock of the peers, if this node's is far ahead or behind."""
        offset = now.wall - now.monotonic
        if offset - self._reference > self._limit_ms:
            return Instant(now.monotonic, Millis(now.monotonic + int(self._reference)))
        if self._majority_offset - offset > self._behind_ms_max:
            return Instant(now.monotonic, Millis(now.monotonic + int(self._majority_offset)))
        return now

    def begin_step(self, now: Instant) -> Instant:
        """Return the time for a step, and record its correction."""
        corrected = self.corrected(now)
        self.correction_ms = now.wall - corrected.wall
        self.is_checked = self._can_check
        return self.jump.begin_step(corrected)
