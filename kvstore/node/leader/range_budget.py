"""Limits the rows that the unapplied entries of a group read to validate the ranges of commits.

Replicas apply an entry in one step, and a short commit may name a large range. A commit that does not fit waits until
an entry is applied.
"""

from collections.abc import Iterable, Mapping

from kvstore.core.transaction_messages import LogBatch, PrepareRequest

RANGE_ROWS_MAX = 20_000
"""They take some 40 ms. The last commit that is admitted may exceed them."""


def range_rows(batches: Iterable[LogBatch]) -> int:
    return sum([each.range_rows for each in batches if type(each) is PrepareRequest and each.ranges])


def beyond_budget(rows: Mapping[int, int], used_rows: int = 0) -> list[int]:
    """Return the commits that do not fit, in the given order. `rows` has those of each.

    >>> beyond_budget({1: 15_000, 2: 15_000, 3: 0, 4: 1})
    [4]
    """
    late = []
    for commit, count in rows.items():
        if count and used_rows >= RANGE_ROWS_MAX:
            late.append(commit)
        used_rows += count
    return late


class RangeBudget:
    """Admits the commits of a leader in the order of their arrival, whichever partitions they have."""

    def __init__(self) -> None:
        self._waiting: list[int] = []

    def defer(self, rows: Mapping[int, int], used_rows: int) -> set[int]:
        """Return the handles of the commits that have to wait. Those that wait come again after the next entry."""
        turns = dict.fromkeys([*self._waiting, *rows])
        late = beyond_budget({handle: rows[handle] for handle in turns if handle in rows}, used_rows)
        self._waiting = list(turns) if used_rows >= RANGE_ROWS_MAX else late
        return set(late)
