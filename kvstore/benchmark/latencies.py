"""Exact percentiles of latencies."""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import accumulate
from math import ceil


def quantile(ranked: Sequence[float], share: float) -> float:
    """Return the smallest of some sorted values that at least this share of them does not exceed.

    >>> quantile(range(1, 101), 0.99)
    99
    """
    return ranked[_nearest_rank(share, len(ranked)) - 1]


def _nearest_rank(share: float, count: int) -> int:
    # Ranks count from 1. Rounding first keeps 0.99 * 100 from landing just above 99.
    return max(1, ceil(round(share * count, 6)))


class Latencies:
    """Latencies as integers in one unit, which the caller chooses. Equal ones share a counter.

    >>> seen = Latencies(range(1, 101))
    >>> seen.percentile(0.5), seen.percentile(0.99), seen.percentile(1.0)
    (50, 99, 100)
    """

    def __init__(self, latencies: Iterable[int] = ()) -> None:
        self._counts = Counter(latencies)
        self._total = self._counts.total()

    def __len__(self) -> int:
        return self._total

    def add(self, latency: int) -> None:
        self._counts[latency] = self._counts.get(latency, 0) + 1
        self._total += 1

    def merge(self, other: "Latencies") -> None:
        self._counts.update(other._counts)
        self._total += other._total

    def percentile(self, share: float) -> int:
        """Return the smallest latency that at least `share` (0 < share <= 1) of all do not exceed: the nearest rank.

        Returns 0 if there are no latencies.
        """
        if not 0.0 < share <= 1.0:
            raise ValueError(f"a share must be above 0 and at most 1, not {share}")
        if not self._total:
            return 0
        ranked = sorted(self._counts)
        last_ranks = list(accumulate(self._counts[latency] for latency in ranked))
        return ranked[bisect_left(last_ranks, _nearest_rank(share, self._total))]
