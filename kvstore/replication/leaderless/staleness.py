"""Measurements of a leaderless keyspace: how stale replicas were in quorum reads, and which keys have many siblings.

`Staleness` counts the keys for which a replica lacked a write, and how old that write was. The age is the time from the
write, by the coordinator's clock of the write, to the read, by the reader's clock. This is the t of probabilistically
bounded staleness (Bailis et al. 2012), as far as the clocks agree. The counts of the past hour are kept by minute.

`SiblingCounter` finds keys whose writers do not send back the context that they read.
"""

from collections import deque
from typing import Final

import msgspec

from kvstore.clocks.causality import Versions, covers
from kvstore.clocks.encoding import decode
from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.core.ids import Instant, Millis
from kvstore.replication.leaderless.settings import SIBLINGS_WARNED

BOUNDS_MS: Final = (10, 100, 1_000, 10_000, 60_000, 600_000, 3_600_000)
MORE: Final = "more"
_MINUTE_MS: Final = 60_000
_MINUTES: Final = 60
RECORDED_KEYS_MAX: Final = 1_000
"""Maximum number of keys that are recorded since the start. The first ones are enough to find the cause."""


class StalenessCounts(msgspec.Struct):
    """Counts of the reads in some period."""

    reads: int = 0
    """Keys that were read from two replicas or more."""
    stale: int = 0
    """Keys for which at least one of these replicas lacked a write that another one had."""
    ages: dict[str, int] = msgspec.field(default_factory=dict)
    """Histogram of the stale keys by age: each bound of `BOUNDS_MS` in milliseconds, with the number of keys up to
    it and above the bound before; "more": above all bounds.
    """
    oldest_ms: int = 0

    def add(self, other: "StalenessCounts") -> None:
        """Add the counts of another period."""
        self.reads += other.reads
        self.stale += other.stale
        for bound, count in other.ages.items():
            self.ages[bound] = self.ages.get(bound, 0) + count
        self.oldest_ms = max(self.oldest_ms, other.oldest_ms)


class Staleness:
    """The counts of the past hour."""

    __slots__ = ("_minutes",)

    def __init__(self) -> None:
        self._minutes: deque[tuple[int, StalenessCounts]] = deque()

    def read(self, now: Millis, keys: int) -> None:
        """Record that `keys` keys were read from two replicas or more."""
        self._minute_at(now).reads += keys

    def compare(self, now: Instant, versions: Versions, behind: list[bytes]) -> None:
        """Record the age of the oldest write in `versions` that one of these answers lacks."""
        contexts = [decode(answer).context if answer else {} for answer in behind]
        missing_timestamps = [
            each.timestamp for each in versions.siblings for context in contexts if not covers(context, each.dot)
        ]
        if missing_timestamps:
            self.stale(now.monotonic, now.wall - wall_of(Timestamp(min(missing_timestamps))))

    def stale(self, now: Millis, age_ms: int) -> None:
        """Record that a replica lacked a write of this age for one of these keys."""
        minute = self._minute_at(now)
        age_ms = max(0, age_ms)
        minute.stale += 1
        bound = str(next((bound for bound in BOUNDS_MS if age_ms <= bound), MORE))
        minute.ages[bound] = minute.ages.get(bound, 0) + 1
        minute.oldest_ms = max(minute.oldest_ms, age_ms)

    def last_hour(self, now: Millis) -> StalenessCounts:
        """Return the sum of the past hour, in whole minutes."""
        self._drop_old_minutes(now)
        total = StalenessCounts()
        for _, minute in self._minutes:
            total.add(minute)
        return total

    def _minute_at(self, now: Millis) -> StalenessCounts:
        number = now // _MINUTE_MS
        if not self._minutes or self._minutes[-1][0] != number:
            self._drop_old_minutes(now)
            self._minutes.append((number, StalenessCounts()))
        return self._minutes[-1][1]

    def _drop_old_minutes(self, now: Millis) -> None:
        while self._minutes and self._minutes[0][0] <= now // _MINUTE_MS - _MINUTES:
            self._minutes.popleft()


class SiblingCounter:
    """Observes every change of a record."""

    __slots__ = ("keys", "most_siblings")

    def __init__(self) -> None:
        self.most_siblings = 0
        """The largest number of siblings of one key since the start."""
        self.keys: dict[bytes, int] = {}
        """Keys that reached `SIBLINGS_WARNED` siblings, each once, with the number at that time."""

    def observe(self, key: bytes, siblings: int) -> None:
        """Record the present number of siblings of a key."""
        if siblings > self.most_siblings:
            self.most_siblings = siblings
        if siblings >= SIBLINGS_WARNED and key not in self.keys and len(self.keys) < RECORDED_KEYS_MAX:
            self.keys[key] = siblings
