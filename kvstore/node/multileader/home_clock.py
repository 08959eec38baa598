"""The time of an offline leader: its own clock if that agrees with the cluster's, and otherwise the cluster's.

The cluster's time is kept as an offset from the monotonic clock, so it stays right when the wall clock is set. It is
not stored: a clock that was corrected while the database was closed would be corrected twice.
"""

from kvstore.core.ids import Instant, Millis


class HomeClock:
    """The time for the timestamps and the expiry of one partition. Other keyspaces of the database do not use it."""

    def __init__(self) -> None:
        self._offset: int | None = None
        self._tolerance_ms = 0
        self._was_wrong = False
        """Whether the own clock differed when the cluster could last be reached."""

    def follow(self, offset: int, tolerance_ms: int) -> None:
        """Record the cluster's time minus the monotonic clock, and by how much that may be off."""
        self._offset = offset
        self._tolerance_ms = tolerance_ms
        self._was_wrong = True  # until a step has compared the clocks

    def corrected(self, now: Instant, admitted_ms: Millis, *, is_connected: bool) -> Instant:
        """Return the time for a step. `admitted_ms` is a time that the cluster has passed.

        A right clock that jumps while the cluster is away is trusted, as the monotonic one may have missed a pause.
        """
        if self._offset is None:
            return Instant(now.monotonic, max(now.wall, admitted_ms))
        at_home = Millis(now.monotonic + self._offset)
        is_wrong = abs(now.wall - at_home) > self._tolerance_ms
        if is_connected:
            self._was_wrong = is_wrong
        return Instant(now.monotonic, at_home) if is_wrong and self._was_wrong else now
