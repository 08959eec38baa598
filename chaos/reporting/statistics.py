"""Statistics of a run: counts, operations by interval of time, and latencies."""

from collections.abc import Iterable
from dataclasses import dataclass

from chaos.availability import FaultFreePeriod, FaultImpact, fault_free_period, is_acknowledged_write, recoveries
from chaos.checkers.verdict import Answer
from chaos.history import Operation, Outcome
from chaos.recording import Recording
from kvstore.benchmark.latencies import quantile

INTERVALS_MAX = 120
"""Maximum number of bars that stay readable side by side."""
_STEPS = (1, 2, 5)


@dataclass(frozen=True, slots=True)
class Latency:
    """Latencies of calls, in seconds."""

    p50: float
    p99: float
    longest: float


@dataclass(frozen=True, slots=True)
class OutcomeCounts:
    """Counts of some operations by the outcome that their clients saw, with the latency of acknowledged ones, if
    any.
    """

    ok: int
    failed: int
    unknown: int
    latency: Latency | None

    @property
    def all(self) -> int:
        """The number of operations."""
        return self.ok + self.failed + self.unknown


@dataclass(frozen=True, slots=True)
class Figures:
    """The statistics of a recording."""

    total: OutcomeCounts
    acknowledged_writes: int
    """Writes that were acknowledged to a client."""
    lost_writes: int | None
    """Number of lost writes found; None if it is not known."""
    step: float
    """Seconds of one interval."""
    intervals: tuple[OutcomeCounts, ...]
    """Operations by the time they began."""
    kinds: tuple[tuple[str, OutcomeCounts], ...]
    """The most frequent first."""
    recoveries: tuple[FaultImpact, ...]
    fault_free: FaultFreePeriod


def statistics_of(recording: Recording) -> Figures:
    """Compute the statistics. Each kind takes one pass over the history: about a second for 200,000 operations."""
    history = recording.history
    step = step_for(recording.seconds, INTERVALS_MAX)
    intervals: list[list[Operation]] = [[] for _ in range(max(1, -int(-recording.seconds // step)))]
    kinds: dict[str, list[Operation]] = {}
    for operation in history:
        place = int(operation.invoked_at / step + 1e-9)
        intervals[min(max(place, 0), len(intervals) - 1)].append(operation)
        kinds.setdefault(operation.kind, []).append(operation)
    by_number = sorted(kinds.items(), key=lambda item: (-len(item[1]), item[0]))
    return Figures(
        total=tally(history),
        acknowledged_writes=sum(map(is_acknowledged_write, history)),
        lost_writes=_lost(recording),
        step=step,
        intervals=tuple(map(tally, intervals)),
        kinds=tuple((kind, tally(operations)) for kind, operations in by_number),
        recoveries=recoveries(recording),
        fault_free=fault_free_period(recording),
    )


def step_for(span: float, count_max: int) -> float:
    """Return the smallest of 1, 2, 5, 10 … (and 0.5, 0.2, 0.1 …) that divides a span into at most `count_max` parts."""
    power = -3
    while True:
        for factor in _STEPS:
            step = factor * 10.0**power
            if span <= step * count_max:
                return step
        power += 1


def tally(operations: Iterable[Operation]) -> OutcomeCounts:
    """Count operations by outcome, and compute their latencies."""
    counts = dict.fromkeys(Outcome, 0)
    waits = []
    for operation in operations:
        counts[operation.known_outcome] += 1
        if operation.known_outcome is Outcome.OK and operation.returned_at is not None:
            waits.append(operation.returned_at - operation.invoked_at)
    waits.sort()
    latency = Latency(quantile(waits, 0.5), quantile(waits, 0.99), waits[-1]) if waits else None
    return OutcomeCounts(counts[Outcome.OK], counts[Outcome.FAILED], counts[Outcome.UNKNOWN], latency)


def _lost(recording: Recording) -> int | None:
    """Return the number of lost writes; None if no check looked for them, or one could not count them."""
    verdicts = [result.verdict for result in recording.check_results if "lost" in result.check]
    if all(verdict.is_unchecked for verdict in verdicts):
        return None
    if any(verdict.answer is not Answer.VALID and verdict.lost_writes is None for verdict in verdicts):
        return None
    return sum(verdict.lost_writes or 0 for verdict in verdicts)
