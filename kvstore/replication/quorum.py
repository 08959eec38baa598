"""Majority arithmetic: the value that a majority has reached, and the state of a vote."""

from collections.abc import Sequence
from enum import Enum

EVERYTHING = (1 << 63) - 1
"""What an empty group has reached: it agrees to everything (as in etcd, useful for joint quorums)."""


class VoteResult(Enum):
    """The state of a vote."""

    PENDING = "not decided yet"
    WON = "a majority voted yes"
    LOST = "a majority can no longer vote yes"


def majority(voters: int) -> int:
    """Return the smallest number of voters that is more than half.

    >>> [majority(n) for n in (1, 2, 3, 4, 5)]
    [1, 2, 2, 3, 3]
    """
    return voters // 2 + 1


def reached_by_majority(values: Sequence[int]) -> int:
    """Return the largest number that a majority has reached, given one value per voter (unknown: 0).

    The k-th largest of n, k the majority, is the one at (n - 1) // 2 in rising order.

    >>> reached_by_majority([12, 5, 4])
    5
    >>> reached_by_majority([12, 0])
    0
    """
    return sorted(values)[(len(values) - 1) // 2] if values else EVERYTHING


def verdict(yes: int, no: int, voters: int) -> VoteResult:
    """Return the state of a vote with these numbers of answers."""
    assert 0 <= yes + no <= voters, f"{yes} voted yes and {no} no, of {voters}"
    needed = majority(voters) if voters else 0
    if yes >= needed:
        return VoteResult.WON
    return VoteResult.LOST if voters - no < needed else VoteResult.PENDING
