"""Times calls and deliveries. One that is unfinished `STALL_S` after its begin and after the healing is a stall.

A call that fails is no stall, unless it began that long after the healing: a quick error is allowed while the cluster
recovers, but not for ever.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Final

from kvstore.core.errors import KvError

STALL_S: Final = 5.0


@dataclass(eq=False, slots=True)
class Wait:
    """A call, or the delivery of a write to its reader."""

    kind: str
    began_at: float


class Stopwatch:
    """The waits of one run. `violations` has the first of each kind after each fault."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._fault = "no fault"
        self._healed_at = clock()
        self._open: dict[Wait, None] = {}
        self.violations: dict[tuple[str, str], str] = {}
        self.completed: Counter[str] = Counter()
        """The waits that have ended without an error, by kind."""
        self.longest_s = 0.0
        """The longest time that one of all waits has taken after a healing."""

    def on_fault(self, description: str) -> None:
        for wait in self._open:
            self._measure(wait, "has not ended after")
        self._fault = description
        self._healed_at = inf

    def on_healed(self) -> None:
        self._healed_at = self._clock()

    def begin(self, kind: str) -> Wait:
        wait = Wait(kind, self._clock())
        self._open[wait] = None
        return wait

    def end(self, wait: Wait, error: KvError | None = None) -> None:
        del self._open[wait]
        self._measure(wait, "took" if error is None else f"raised {error!r} after")
        if error is None:
            self.completed[wait.kind] += 1
        elif wait.began_at > self._healed_at + STALL_S:
            self.report(wait.kind, f"raised {error!r}, {wait.began_at - self._healed_at:.1f} s after the healing")

    def report(self, kind: str, finding: str) -> None:
        self.violations.setdefault((self._fault, kind), f"after {self._fault}: {kind} {finding}")

    @property
    def is_recovered(self) -> bool:
        """Whether all waits have ended that began before the cluster had to be well again."""
        well_at = self._healed_at + STALL_S
        return self._clock() > well_at and all(wait.began_at > well_at for wait in self._open)

    def _measure(self, wait: Wait, outcome: str) -> None:
        waited_s = self._clock() - max(wait.began_at, self._healed_at)
        self.longest_s = max(self.longest_s, waited_s)
        if waited_s > STALL_S:
            self.report(wait.kind, f"{outcome} {waited_s:.1f} s without a fault")
