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
    """Its first attempt had an unknown outcome, so two nodes may have executed it. A client replaced only one copy,
    and the other has not met a replica yet that knows of both.
    """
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
    ONLY_COPY = "write lost with its only disk"
    """Its receipt said that it had one copy, because its node was cut off."""
    DAMAGED_ROW = "damaged row"
    """A request that needs a row with a flipped bit was refused, or its key had an older value until its repair."""
    LEDGER_LOST = "ledger entry on a lost disk"
    LEDGER_FULL = "ledger entry refused by a full disk"
    OTHER_PARTITION = "write applied before a cause in another partition"
    WATCH_GAP = "event missed in a reported gap"
    """The watcher got FeedCompacted."""
    SESSION_REFUSED = "session refused during a fault"
    """No reachable replica had what the session had seen. It must be served again after the healing."""


_MEANINGS = {
    Reason.RETRIED_WRITE: "A replaced value came back, because a retry had stored it at a second node.",
    Reason.UNANSWERED_WRITE: "A replaced value came back, because its unanswered write had reached two nodes.",
    Reason.RETRIED_DELETE: "A late copy of a retried delete removed a newer value.",
    Reason.UNREACHED_VERSION: "A value stayed as a sibling of the next write, whose node had not received it yet.",
    Reason.OLDER_DISK: "A read of one replica was stale, because its node had started on an old copy of its disk.",
    Reason.LOST_COPY: "A write had fewer copies than were acknowledged, because a disk was lost or damaged.",
    Reason.ONLY_COPY: "A write was lost with a disk. Its receipt had said that it had no other copy.",
    Reason.DAMAGED_ROW: "A key with a flipped bit was refused or stale until its repair.",
    Reason.LEDGER_LOST: "The record of a discarded concurrent write was lost with its disk.",
    Reason.LEDGER_FULL: "A discarded concurrent write was not recorded, because the disk was full.",
    Reason.OTHER_PARTITION: "A write overtook one to another partition. Order is promised only within a partition.",
    Reason.WATCH_GAP: "A watch missed an event, and reported the gap.",
    Reason.SESSION_REFUSED: "A session's request was refused, because only replicas with older data were in reach.",
}
NOT_PROMISED = "Seen, but outside the guarantees of the mode"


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
    """Return the line that programs read with a verdict.

    >>> excused_line({"damaged row": 2, "retried write returned": 1})
    'excused anomalies: 3 (damaged row 2, retried write returned 1)'
    """
    reasons = ", ".join(f"{reason} {count:,}" for reason, count in sorted(counts.items()))
    return f"excused anomalies: {sum(counts.values()):,}" + (f" ({reasons})" if reasons else "")


def explained(counts: Mapping[str, int]) -> list[str]:
    """Return for each reason how often it happened, and what it means."""
    return [f"{count:,} × {_MEANINGS[Reason(reason)]}" for reason, count in Counter(counts).most_common()]


def excused_text(counts: Mapping[str, int], is_terminal: bool) -> str:
    """Return what is printed with a verdict: sentences at a terminal, and `excused_line` in a pipe."""
    if not is_terminal:
        return excused_line(counts)
    return (
        "\n  ".join((f"{NOT_PROMISED}:", *explained(counts)))
        if counts
        else "Nothing was seen outside the guarantees of the mode."
    )
