"""Finds the figures of a month that keep growing."""

from collections import Counter
from collections.abc import Sequence
from itertools import pairwise
from statistics import median_low
from typing import Final, NamedTuple

from chaos.month.census import Figure

PERIODS: Final = 3
RISE_MIN: Final = 1.1
"""From one period to the next. A figure that grows evenly from the first day on rises by more than a third."""
NOISE: Final = {"rows": 8, "items": 8, "bytes": 4_096}
"""A smaller rise means nothing: a replica more on a node can cause it, or a log that is about to be cut."""


class Trend(NamedTuple):
    """A figure, and its median in each period. Unlike the mean, that ignores what piles up during an outage."""

    figure: Figure
    medians: tuple[int, ...]

    @property
    def keeps_growing(self) -> bool:
        noise = NOISE[self.figure.unit]
        return all(later >= max(RISE_MIN * earlier, earlier + noise) for earlier, later in pairwise(self.medians))

    def __str__(self) -> str:
        return f"{self.figure}: {' -> '.join(f'{each:,}' for each in self.medians)}"


def trends_of(samples: Sequence[Counter[Figure]]) -> list[Trend]:
    """Divide the samples into periods, and return the trend of each figure."""
    bounds = [len(samples) * nth // PERIODS for nth in range(PERIODS + 1)]
    periods = [samples[start:end] for start, end in pairwise(bounds)]
    figures = sorted({figure for sample in samples for figure in sample})
    return [
        Trend(figure, tuple(median_low(sample[figure] for sample in period) for period in periods))
        for figure in figures
    ]
