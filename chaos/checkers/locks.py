"""Checks a lock: its grants, and the writes to a resource that it protects.

The resource follows the rule of `AsyncLock`: it remembers the largest fence, and refuses smaller ones. The checker
relies neither on the resource nor on the lock.
"""

from bisect import insort
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise

from chaos.checkers.verdict import Checked, verdict_of
from chaos.recording import CheckResult
from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.core.ids import Millis

FENCES = "fences grow"
ONE_HOLDER = "a lock has one holder"
LATE_WRITES = "late holders write nothing"


class Resource:
    """A resource that refuses writes of a holder after a later holder has written."""

    def __init__(self) -> None:
        self._largest = 0

    def write(self, fence: int) -> bool:
        """Return whether the write is accepted."""
        if self._is_stale(fence):
            return False
        self._largest = fence
        return True

    def _is_stale(self, fence: int) -> bool:
        return fence < self._largest


@dataclass(slots=True)
class Grant:
    """One client's possession of the lock."""

    holder: str
    fence: int
    expires_at: Millis
    """When it expires, by the time of the log, as far as the holder knows: a renewal without a response may have
    extended it.
    """
    release_requested: bool = False
    """Whether the holder has requested the release: from then on the lock may be free at any time."""


@dataclass(slots=True)
class LockChecker:
    """Knows every grant that a client received, and every write that the resource accepted."""

    latest: int = 0
    """The largest fence that a client received."""
    findings: dict[str, list[str]] = field(default_factory=lambda: {FENCES: [], ONE_HOLDER: [], LATE_WRITES: []})
    """By check."""
    _writes: int = 0
    _written: int = 0
    """The largest fence of an accepted write."""
    _grants: list[Grant] = field(default_factory=list)
    """Sorted by fence."""

    def granted(self, grant: Grant, latest: int) -> None:
        """Record a grant; `latest` was the largest fence when the lock was requested."""
        if grant.fence <= latest:
            self.findings[FENCES].append(f"{grant.holder} gets fence {grant.fence} after {latest} was granted")
        self.latest = max(self.latest, grant.fence)
        insort(self._grants, grant, key=lambda each: each.fence)
        self._check_overlap(grant)

    def renewed(self, grant: Grant, ends: Millis) -> None:
        """Record a renewal until this time. No other client may have the lock already."""
        grant.expires_at = ends
        self._check_overlap(grant)

    def _check_overlap(self, grant: Grant) -> None:
        """Check that the grant does not overlap with the ones before and after it."""
        place = self._grants.index(grant)
        for one, other in pairwise(self._grants[max(place - 1, 0) : place + 2]):
            if not one.release_requested and wall_of(Timestamp(other.fence)) < one.expires_at:
                early_ms = one.expires_at - wall_of(Timestamp(other.fence))
                text = f"{other.holder} gets the lock {early_ms} ms before {one.holder} loses it"
                self.findings[ONE_HOLDER].append(text)

    def wrote(self, holder: str, fence: int) -> None:
        """Record that the resource accepted a write. No later holder may have written before."""
        if fence < self._written:
            self.findings[LATE_WRITES].append(f"{holder} writes with fence {fence}, after {self._written}")
        self._writes += 1
        self._written = max(self._written, fence)

    def results(self) -> Iterator[CheckResult]:
        """Yield the result of each check."""
        for check, findings in self.findings.items():
            checked = Checked(self._writes, "write") if check == LATE_WRITES else Checked(len(self._grants), "grant")
            yield CheckResult(check=check, verdict=verdict_of(tuple(findings), checked=checked))
