"""The time of leader mode: the wall clock, or a time that runs on from the logs while they are far ahead of it.

Values expire by the timestamps of their log, which never go back. After a clock that was ahead is corrected, they would
stand still until it has caught up. So the time runs on from them with the monotonic clock, a twentieth slower, until
the wall clock reaches it.

Timestamps pass between nodes, so a node whose time lagged would leap later, and end its values early. Three rules keep
the nodes together:

1. Heartbeats carry the time, and each node takes the latest one that a majority of the cluster has reached. So a
   minority whose clocks are behind, or whose logs are ahead, neither starts a run nor moves the others.
2. Leaders log it every `LOG_INTERVAL_MS`, so that it survives a restart of all nodes.
3. It stops `UNLOGGED_MS_MAX` after a node has last seen a log advance. A node that is cut off or paused would otherwise
   get ahead of others that have restarted from their logs.
"""

from collections.abc import Collection
from math import inf
from typing import Final

from kvstore.core.ids import Instant, Millis, NodeId

SLEW_DIVISOR: Final = 20
LOG_INTERVAL_MS: Final = 1_000
UNLOGGED_MS_MAX: Final = 2_000
IN_LOG_TIME: Final = 1 << 48
"""In place of the time on a caller's clock: its dates are in the time of the logs. It is later than any timestamp."""


class RunningTime:
    """One node's view of that time.

    >>> time = RunningTime(ahead_ms_max=10_000, heartbeat_ms=100)
    >>> time.configure(is_enabled=True, majority=1, peers_up=())
    >>> time.on_logged(Millis(60_000), Instant(0, 60_000))
    >>> [time.advance(Instant(elapsed, elapsed)) for elapsed in (0, 20_000, 2_000_000)]
    [60000, 59000, 0]
    """

    def __init__(self, ahead_ms_max: int, heartbeat_ms: int) -> None:
        self.ahead_ms_max = ahead_ms_max
        self._heartbeat_ms = heartbeat_ms
        self._is_enabled = False
        self._majority = 1
        self._peer_times: dict[NodeId, Millis] = {}
        """What the peers that are up have reported, unless that was 0."""
        self._unlogged_ms_max = inf
        self.is_running = False
        """Whether the time is ahead of the wall clock."""
        self.logged = Millis(0)
        """The latest time in any log of this node."""
        self._logged_at = Millis(0)
        """The monotonic time at which that has last advanced."""
        self._start = Instant(Millis(0), Millis(0))
        """The moment and the time from which it runs."""

    def configure(self, *, is_enabled: bool, majority: int, peers_up: Collection[NodeId]) -> None:
        """Set whether all nodes of the cluster keep this time, how many of them are a majority, and which count."""
        self._is_enabled = is_enabled
        self._majority = majority
        self._unlogged_ms_max = inf if majority == 1 else UNLOGGED_MS_MAX + self._heartbeat_ms  # logged at heartbeats
        if self._peer_times:
            self._peer_times = {peer: time for peer, time in self._peer_times.items() if peer in peers_up}

    def advance(self, now: Instant) -> int:
        """Start, follow or end the run. Return how far the time is ahead of the wall clock."""
        if not (self.is_running or self._peer_times or self.logged - now.wall > self.ahead_ms_max):
            return 0

        agreed = self._time_of_majority(now)
        if self.is_running:
            if agreed > self._time_at(now):
                self._start = Instant(now.monotonic, agreed)
        elif agreed - now.wall > self.ahead_ms_max and self._is_enabled:
            self.is_running = True
            self._start = Instant(now.monotonic, max(agreed, self.logged))
            self._logged_at = now.monotonic  # the leaders only begin to log the time now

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
            if time - now.wall > self.ahead_ms_max and time > self._time_at(now):
                self._start = Instant(now.monotonic, time)
            elif now.monotonic - self._logged_at > self._unlogged_ms_max:
                self._start = Instant(now.monotonic, self._time_at(now))  # it continues where it has stopped
        self.logged = time
        self._logged_at = now.monotonic

    def report(self, now: Instant) -> Millis:
        """Return the time that runs, or from which this node asks for a run; 0 if its wall clock will do."""
        if self.is_running:
            return self._time_at(now)
        return self.logged if self.logged - now.wall > self.ahead_ms_max else Millis(0)

    def on_report(self, peer: NodeId, time: Millis) -> None:
        if time:
            self._peer_times[peer] = time
        else:
            self._peer_times.pop(peer, None)

    def _time_of_majority(self, now: Instant) -> Millis:
        times = sorted([self.report(now), *self._peer_times.values()])
        return times[-self._majority] if len(times) >= self._majority else Millis(0)

    def _time_at(self, now: Instant) -> Millis:
        until = min(now.monotonic, self._logged_at + self._unlogged_ms_max)
        elapsed_ms = max(0, int(until) - self._start.monotonic)
        return Millis(self._start.wall + elapsed_ms * (SLEW_DIVISOR - 1) // SLEW_DIVISOR)
