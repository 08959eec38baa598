"""The time of leader mode: the wall clock, or a time that runs on from the logs while they are far ahead of it.

Values expire by the timestamps of their log, which never go back. After a clock that was ahead is corrected, they would
stand still until it has caught up. So the time runs on from them with the monotonic clock, a twentieth slower, until
the wall clock reaches it.

Timestamps pass between nodes, so a node whose time lagged would leap later, and end its values early. Three rules keep
the nodes together:

1. Heartbeats carry the time, and each node takes the latest.
2. Leaders log it every `LOG_INTERVAL_MS`, so that it survives a restart of all nodes.
3. It stops `UNLOGGED_MS_MAX` after a node has last seen a log advance. A node that is cut off or paused would otherwise
   get ahead of others that have restarted from their logs.
"""

from math import inf
from typing import Final

from kvstore.core.ids import Instant, Millis

SLEW_DIVISOR: Final = 20
LOG_INTERVAL_MS: Final = 1_000
UNLOGGED_MS_MAX: Final = 2_000


class RunningTime:
    """One node's view of that time.

    >>> time = RunningTime(ahead_ms_max=10_000, heartbeat_ms=100)
    >>> time.configure(is_enabled=True, is_alone=True)
    >>> time.on_logged(Millis(60_000), Instant(0, 60_000))
    >>> [time.begin_step(Instant(elapsed, elapsed)) for elapsed in (0, 20_000, 2_000_000)]
    [60000, 59000, 0]
    """

    def __init__(self, ahead_ms_max: int, heartbeat_ms: int) -> None:
        self._ahead_ms_max = ahead_ms_max
        self._is_enabled = False
        self._heartbeat_ms = heartbeat_ms
        self._unlogged_ms_max = inf
        self.is_running = False
        """Whether the time is ahead of the wall clock."""
        self.logged = Millis(0)
        """The latest time in any log of this node."""
        self._logged_at = Millis(0)
        """The monotonic time at which that was the present."""
        self._start = Instant(Millis(0), Millis(0))
        """The moment and the time from which it runs."""

    def configure(self, *, is_enabled: bool, is_alone: bool) -> None:
        """Set whether all nodes of the cluster keep this time, and whether this is the only one."""
        self._is_enabled = is_enabled
        self._unlogged_ms_max = inf if is_alone else UNLOGGED_MS_MAX + self._heartbeat_ms  # logged at heartbeats

    def begin_step(self, now: Instant) -> int:
        """Return how far the time is ahead of the wall clock, and start or end its run."""
        if self.logged - now.wall > self._ahead_ms_max and not self.is_running and self._is_enabled:
            self._run_from(self._logged_time_at(now), now)
        elif not self.is_running:
            if self.logged > now.wall:
                self._logged_at = now.monotonic  # the logs stand still, and must not make up for that later
            return 0

        ahead_ms = self.distance_ms(now)
        self.is_running = ahead_ms > 0
        return ahead_ms

    def distance_ms(self, now: Instant) -> int:
        """Return how far the time is ahead of the wall clock, without any change."""
        return max(0, self._time_at(now) - now.wall) if self.is_running else 0

    def on_logged(self, time: Millis, now: Instant) -> None:
        """Record that a log has advanced to a time after `logged`."""
        if self.is_running:
            # A stamp that is just ahead may come from a peer's wall clock, and would keep the run from ending.
            if time - now.wall > self._ahead_ms_max and time > self._time_at(now):
                self._start = Instant(now.monotonic, time)
            elif now.monotonic - self._logged_at > self._unlogged_ms_max:
                self._start = Instant(now.monotonic, self._time_at(now))  # it continues where it has stopped
        self.logged = time
        self._logged_at = now.monotonic

    def for_peer(self, now: Instant, peer_wall: int) -> Millis:
        """Return the time for a heartbeat; 0 if the wall clock of the peer will do.

        If clocks are corrected one by one, a peer may need the time while this node's wall clock still has it.
        """
        if self.is_running:
            return self._time_at(now)
        if self.logged - peer_wall > self._ahead_ms_max and self._is_enabled:
            return min(now.wall, self._logged_time_at(now))
        return Millis(0)

    def on_heartbeat(self, time: Millis, now: Instant) -> None:
        """Take a peer's time if it is later."""
        if not self.is_running:
            if time > now.wall:
                self._run_from(time, now)
        elif time > self._time_at(now):
            self._start = Instant(now.monotonic, time)

    def _run_from(self, time: Millis, now: Instant) -> None:
        self.is_running = True
        self._start = Instant(now.monotonic, time)
        self._logged_at = now.monotonic  # the leaders only begin to log the time now

    def _logged_time_at(self, now: Instant) -> Millis:
        """Return what the clock that stamped the latest entry would show now."""
        return Millis(self.logged + now.monotonic - self._logged_at)

    def _time_at(self, now: Instant) -> Millis:
        until = min(now.monotonic, self._logged_at + self._unlogged_ms_max)
        elapsed_ms = max(0, int(until) - self._start.monotonic)
        return Millis(self._start.wall + elapsed_ms * (SLEW_DIVISOR - 1) // SLEW_DIVISOR)
