"""Deferred change sets: a busy leader replicates every few milliseconds, instead of after each fsync.

A message with one small write costs its receiver a step, an fsync and a reply, nearly as much as one with twenty. So
while a node is busy, its leaders save each of these:

* The sender ships its log once in each interval, and flags that message.
* The receiver does not acknowledge such a message. A later acknowledgement covers it (`log_shipping.py`).
* A busy receiver applies it together with its next own writes, in their fsync, or at the end of its interval.

A node is *busy* when writes of several clients overlap, so a single client never makes it busy. A leader still ships at
once whenever a client waits for that: if a write needs the disks of other leaders, and if another leader asks for this
one's vector, which it does when a request there depends on writes that it lacks.

Safety does not depend on this module: it acts like a network that delays change sets and loses acknowledgements.
"""

from typing import Final, Protocol

from kvstore.core.ids import NEVER, Index, Instant, Millis

BUSY_INTERVALS: Final = 10
"""A node stays busy for this many intervals after writes have overlapped."""


class HasWrites(Protocol):
    @property
    def has_unpersisted(self) -> bool: ...


class WriteLoad:
    """Detects overlapping writes. All leaders of a node share it, because they share frames and fsyncs."""

    def __init__(self) -> None:
        self.overlapped_at = Millis(-NEVER)
        self._last_client = 0
        self._last_writes: HasWrites | None = None
        """Those of the leader that got the last write."""

    def before_write(self, now: Millis, client: int, writes: HasWrites) -> None:
        """Record that a client adds a write to these."""
        if client != self._last_client and self._last_writes is not None and self._last_writes.has_unpersisted:
            self.overlapped_at = now
        self._last_client = client
        self._last_writes = writes


class DeferredChangeSets:
    """The timer of a leader, and the end of its log that is not shipped yet. With an interval of 0 nothing waits."""

    def __init__(self, interval_ms: int, load: WriteLoad) -> None:
        self._interval_ms = interval_ms
        self.load = load
        self.after: Index | None = None
        """The entries after this one are not shipped yet; None: each is shipped when it is on disk."""
        self.due_at = NEVER
        """When the log is shipped, and received change sets are applied."""
        self.is_awaited = False
        """Whether that is due early, because a client waits for it."""

    def is_busy(self, now: Instant) -> bool:
        return now.monotonic - self.load.overlapped_at < BUSY_INTERVALS * self._interval_ms

    def defer_after(self, now: Instant, last: Index) -> None:
        """Keep the entries after `last` until the end of the interval."""
        if self.after is None:
            self.after = last
            self.start_timer(now)

    def start_timer(self, now: Instant) -> None:
        if self.due_at == NEVER:
            # Intervals follow the wall clock, so that partitions share frames, and senders share a receiver's step.
            self.due_at = Millis(now.monotonic + self._interval_ms - now.wall % self._interval_ms)

    def expire(self) -> None:
        """End the interval in the present step."""
        if self.due_at != NEVER:
            self.due_at = Millis(0)
            self.is_awaited = True

    def end_interval(self) -> None:
        self.after = None
        self.due_at = NEVER
        self.is_awaited = False

    def disable(self) -> None:
        """End the interval, and begin no other, because the node stops."""
        self._interval_ms = 0
        self.expire()
