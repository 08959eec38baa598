"""Axes of charts: map instants and values to pixels, and choose their ticks."""

import math
from collections.abc import Iterator
from dataclasses import dataclass

from chaos.reporting.statistics import step_for

CHARACTER_WIDTH = 6.6
"""Pixels of a character in the small font of charts; an upper estimate."""
_TICK_WIDTH = 70
_MINUTES_FROM_S = 600.0
"""Seconds from which a run is labelled in minutes."""


@dataclass(frozen=True, slots=True)
class TimeAxis:
    """The time axis that all parts of a chart share, so that simultaneous events are aligned vertically."""

    seconds: float
    left: float
    """In pixels, like all positions here."""
    right: float

    def x(self, at: float) -> float:
        """Return the position of an instant; instants outside of the run are placed at its edge."""
        inside = min(max(at, 0.0), self.seconds)
        return self.left + (self.right - self.left) * inside / self.seconds

    def ticks(self) -> Iterator[tuple[float, str]]:
        """Yield round instants and their labels, as many as fit."""
        unit, name = (60.0, "min") if self.seconds > _MINUTES_FROM_S else (1.0, "s")
        step = step_for(self.seconds / unit, max(1, int((self.right - self.left) / _TICK_WIDTH)))
        for number in range(int(self.seconds / unit / step + 1e-9) + 1):
            yield number * step * unit, f"{number * step:g} {name}"


@dataclass(frozen=True, slots=True)
class LogAxis:
    """A logarithmic axis from bottom to top, on which short and long waits are equally readable."""

    low: float
    high: float
    top: float
    bottom: float

    @classmethod
    def around(cls, smallest: float, largest: float, top: float, bottom: float) -> "LogAxis":
        """Return an axis of whole decades that contains these values above 0."""
        low = math.floor(math.log10(smallest))
        high = math.ceil(math.log10(largest))
        return cls(low, max(high, low + 1), top, bottom)

    def y(self, value: float) -> float:
        """Return the position of a value above 0."""
        return self.bottom - (self.bottom - self.top) * (math.log10(value) - self.low) / (self.high - self.low)

    def ticks(self) -> Iterator[float]:
        """Yield the decades."""
        yield from (10.0**power for power in range(int(self.low), int(self.high) + 1))


def pack_rows(spans: list[tuple[float, float]], gap: float = 0.0) -> list[int]:
    """Return a row for each span, so that no two spans in a row overlap. Uses few rows, filling the first ones
    first. The spans must be sorted.
    """
    ends: list[float] = []
    rows = []
    for begin, end in spans:
        row = next((row for row, taken in enumerate(ends) if taken + gap <= begin), len(ends))
        if row == len(ends):
            ends.append(end)
        ends[row] = end
        rows.append(row)
    return rows
