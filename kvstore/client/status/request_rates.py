"""Request rates and latencies of a node, computed from two samples of its counters (pure)."""

from collections.abc import Mapping
from dataclasses import dataclass, field

Buckets = dict[float, float]
"""Number of values up to each upper bound in seconds."""


@dataclass(slots=True)
class MetricsSample:
    """One node's counters at one moment."""

    at: float
    """Seconds of a monotonic clock."""
    operations: dict[str, float] = field(default_factory=dict)
    calls: dict[str, float] = field(default_factory=dict)
    """One call may carry many operations."""
    seconds: dict[str, Buckets] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Rates:
    """Activity of a node between two samples: operations per second, and quantiles of the call duration (None: no
    calls).
    """

    operations: dict[str, float]
    p50_ms: dict[str, float | None]
    p99_ms: dict[str, float | None]

    @property
    def total(self) -> float:
        return sum(self.operations.values())


def rates(before: MetricsSample, now: MetricsSample) -> Rates:
    """Return the rates between two samples. If a counter has decreased, the node was restarted and counts from zero."""
    spent = max(now.at - before.at, 1e-9)
    counted, base = (now.operations, before.operations) if now.operations else (now.calls, before.calls)
    operations = {name: (value - _previous_count(base, name, value)) / spent for name, value in counted.items()}
    spans = {name: _difference(buckets, before.seconds.get(name, {})) for name, buckets in now.seconds.items()}
    return Rates(
        operations,
        {name: quantile_ms(buckets, 0.50) for name, buckets in spans.items()},
        {name: quantile_ms(buckets, 0.99) for name, buckets in spans.items()},
    )


def _previous_count(before: Mapping[str, float], name: str, value: float) -> float:
    known = before.get(name, 0.0)
    return known if known <= value else 0.0


def _difference(now: Buckets, before: Buckets) -> Buckets:
    restarted = any(before.get(bound, 0.0) > count for bound, count in now.items())
    return dict(now) if restarted else {bound: count - before.get(bound, 0.0) for bound, count in now.items()}


def quantile_ms(buckets: Buckets, share: float) -> float | None:
    """Return the quantile in milliseconds, interpolated in its bucket. The unbounded bucket gives its lower bound."""
    bounds = sorted(buckets)
    total = buckets[bounds[-1]] if bounds else 0.0
    if not total:
        return None

    # The buckets are cumulative. `low` and `below` are the bound and the count of the previous one.
    rank = share * total
    low = 0.0
    below = 0.0
    for bound in bounds:
        count = buckets[bound]
        if count >= rank and count > below:
            high = bound if bound != float("inf") else low
            return 1000 * (low + (high - low) * (rank - below) / (count - below))
        low = bound
        below = count
    return 1000 * low
