"""Deferred commits: a busy leader ships its log every few milliseconds, instead of after each fsync.

A message with one small write costs its receiver a step, an fsync and a reply, nearly as much as one with twenty.
Batching them gives 16 synchronous workers a fifth more puts. The same gained nothing in leaderless mode.

A leader is *busy* when writes of several clients have queued up, so a single client never makes it busy. It still ships
at once whenever a client waits for that: if a write needs the disks of other leaders, and if another leader asks for
this one's vector, which it does when a request there depends on writes that it lacks.

Safety does not depend on this module: a deferred message is like one that the network delays.
"""

from collections.abc import Set
from typing import Final

from kvstore.core.ids import NEVER, Index, Instant, Millis

BUSY_INTERVALS: Final = 3
"""A leader stays busy for this many intervals after writes have queued up."""


class DeferredCommits:
    """The end of a leader's log that is not shipped yet. With an interval of 0 nothing is deferred."""

    def __init__(self, interval_ms: int) -> None:
        self._interval_ms = interval_ms
        self._busy_until = Millis(0)
        self._after: Index | None = None
        """The entries after this one are deferred; None: no entry is."""
        self.due_at = NEVER
        """When they have to be shipped."""

    def before_writes(self, now: Instant, clients: Set[int], last: Index) -> None:
        """Defer the entries after `last`, if the leader is busy. The next one has writes of these clients."""
        if len(clients) > 1:
            self._busy_until = Millis(now.monotonic + BUSY_INTERVALS * self._interval_ms)
        if self._after is None and now.monotonic < self._busy_until:
            self._after = last
            # Intervals follow the wall clock, so that partitions share frames, and senders share a receiver's fsync.
            self.due_at = Millis(now.monotonic + self._interval_ms - now.wall % self._interval_ms)

    def last_to_send(self, persisted: Index) -> Index:
        """Return the last entry that may be shipped now, if the log is on disk up to `persisted`."""
        return persisted if self._after is None else min(persisted, self._after)

    def expire(self) -> None:
        """Make the deferred entries due in the present step."""
        if self._after is not None:
            self.due_at = Millis(0)

    def release_if_due(self, now: Millis) -> bool:
        """Return whether deferred entries may be shipped from now on."""
        if now < self.due_at:
            return False
        self._after = None
        self.due_at = NEVER
        return True

    def disable(self) -> None:
        """Make the deferred entries due, and defer no more, because the node stops."""
        self._interval_ms = 0
        self._busy_until = Millis(0)
        self.expire()
