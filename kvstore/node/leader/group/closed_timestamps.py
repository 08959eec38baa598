"""Closed timestamps decide when a leader may serve a snapshot read, so that repeated reads return the same result.

Reads ask `can_serve`, and each proposed entry carries `next_to_close`.

A snapshot at timestamp S is final when every write at or before S is applied, and none will come. A leader can ensure
both for its own writes: it first sets its clock beyond S, and it waits for writes in progress. But the next leader's
clock may be behind. So the log has the closed timestamp, up to which leaders may serve snapshots
(`EntryPayload.closed_timestamp`), and a new leader waits until its clock is beyond that before it writes anything. It
must not set the clock forward instead: a write that another node accepts a moment later would get an earlier timestamp,
and a snapshot between the two would have the later write without the earlier one.

The closed timestamp is advanced when a client requests a later snapshot, and a little further, so that the next
requests need not wait. While snapshots are in use, every entry that is written anyway advances it, too. Without
snapshot reads there is no cost. (The term is CockroachDB's.)
"""

from typing import Final

from kvstore.clocks.hybrid_clock import HybridClock, Timestamp, timestamp_at, wall_of
from kvstore.core.ids import Millis, Term

AHEAD_MS: Final = 200
"""How far beyond the present an entry closes. After an election, the first write waits for this long at most."""
WAIT_MS_MAX: Final = 2 * AHEAD_MS
"""If the previous leader's clock was further ahead, the new one sets its clock forward: writes cannot wait for long."""
IN_USE_MS: Final = 2_000


class ClosedTimestamps:
    """Decides for the leader of one group which snapshots it may serve, and what its next entry closes."""

    def __init__(self, clock: HybridClock) -> None:
        self._clock = clock
        self._in_use_until = Millis(0)
        self._proposed = 0
        """The closed timestamp once the entries in progress are applied."""
        self._term = Term(0)
        self.needs_entry = False
        """Whether a read waits for an entry that closes a later timestamp, or outdated rows for a later time."""

    def now(self, wall: Millis, applied: int) -> int:
        """Return a timestamp that is not before any answered write, and before everything that is written later.

        `applied` is the latest timestamp in the state. It may be that of an earlier leader whose clock was ahead of
        this one.
        """
        timestamp = Timestamp(max(self._clock.latest, timestamp_at(wall), applied))
        self._clock.observe(timestamp)
        return timestamp

    def can_serve(self, as_of: int, closed_timestamp: int, wall: Millis) -> bool:
        """Return whether the log, closed up to `closed_timestamp`, allows this snapshot; if not, an entry is needed.

        Raises ClockTooFarAhead.
        """
        self._clock.check(wall, Timestamp(as_of))
        self._clock.observe(Timestamp(as_of))
        self._in_use_until = Millis(wall + IN_USE_MS)
        if as_of <= closed_timestamp:
            return True
        self.needs_entry = self.needs_entry or as_of > self._proposed
        return False

    def wait_ms(self, term: Term, closed_timestamp: int, wall: Millis) -> int:
        """Return how long the leader of this term has to wait before its first entry."""
        return 0 if term == self._term else self.ms_until(closed_timestamp, wall)

    def ms_until(self, closed_timestamp: int, wall: Millis) -> int:
        """Return how long to wait until the clock has passed a timestamp that another leader has closed."""
        if closed_timestamp <= self._clock.latest:
            return 0
        ahead_ms = wall_of(Timestamp(closed_timestamp)) + 1 - wall
        return ahead_ms if 0 < ahead_ms <= WAIT_MS_MAX else 0

    def begin_term(self, term: Term, closed_timestamp: int) -> None:
        """Set the clock beyond the snapshots that earlier leaders may have served, before the first write as leader."""
        if term != self._term:
            self._term = term
            self._proposed = 0
            self.needs_entry = False
            self._clock.observe(Timestamp(closed_timestamp))

    def on_entry_refused(self) -> None:
        """Handle that an entry was refused: its timestamp has to be closed by another one."""
        self._proposed = 0

    def next_to_close(self, wall: Millis) -> int:
        """Return the timestamp that the next entry closes; 0: no later one, because snapshots are not in use."""
        self.needs_entry = False
        if wall >= self._in_use_until:
            return 0
        self._proposed = max(self._proposed, self._clock.latest, timestamp_at(Millis(wall + AHEAD_MS)))
        return self._proposed
