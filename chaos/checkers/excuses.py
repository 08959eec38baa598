"""Excuses: anomalies that a check has found, and that do not fail a run because they are inherent in the mode.

Each excuse covers one write, key or node. Every verdict counts them by reason, so that none can hide a fault unseen.
"""

import enum
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from chaos.history import Operation, Outcome


class Reason(enum.StrEnum):
    """Why an anomaly is excused."""

    RETRIED_WRITE = "retried write returned"
    """Its first attempt had an unknown outcome, so two nodes may have executed it. A client replaced only one copy."""
    UNANSWERED_WRITE = "unanswered write returned"
    """The same for a write that ended with an unknown outcome."""
    RETRIED_DELETE = "retried delete removed a later write"
    """A late copy of a delete without a context, or with last writer wins that of any delete or expiring value."""
    UNREACHED_VERSION = "returned version stayed as a sibling"
    """The next write did not find it: their quorums need not overlap, or its coordinator ran an earlier revision."""
    OLDER_DISK = "R=1 read from an older disk"
    """The node had just started on an older copy of its disk, and no peer had exposed it yet."""
    LOST_COPY = "acknowledged copy on a lost or damaged disk"
    """A quorum is complete only with a disk that was lost, damaged or in recovery during the request."""
    DAMAGED_ROW = "damaged row"
    """A request that needs a row with a flipped bit was refused, or its key had an older value until its repair."""
    LEDGER_LOST = "ledger entry on a lost disk"
    LEDGER_FULL = "ledger entry refused by a full disk"
    OTHER_PARTITION = "write applied before a cause in another partition"
    WATCH_GAP = "event missed in a reported gap"
    """The watcher got FeedCompacted."""
    SESSION_REFUSED = "session refused during a fault"
    """No reachable replica had what the session had seen. It must be served again after the healing."""


class Excused(NamedTuple):
    """One excused anomaly. If several checks or reads find the same one, it counts once."""

    reason: Reason
    subject: str
    """The write, key or node that it concerns."""


def returned_write(write: Operation) -> Excused:
    """Return the excuse for a write that may exist twice, and is present after it was replaced or removed."""
    return Excused(Reason.RETRIED_WRITE if write.known_outcome is Outcome.OK else Reason.UNANSWERED_WRITE, str(write))


def count_by_reason(excused: Iterable[Excused]) -> Counter[str]:
    """Return the number of different anomalies for each reason."""
    return Counter(each.reason.value for each in sorted(set(excused)))


def excused_line(counts: Mapping[str, int]) -> str:
    """Return the line that is printed with a verdict.

    >>> excused_line({"damaged row": 2, "retried write returned": 1})
    'excused anomalies: 3 (damaged row 2, retried write returned 1)'
    """
    reasons = ", ".join(f"{reason} {count:,}" for reason, count in sorted(counts.items()))
    return f"excused anomalies: {sum(counts.values()):,}" + (f" ({reasons})" if reasons else "")
