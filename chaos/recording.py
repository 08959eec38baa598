"""Recording: the data of one run, from which reports, files and campaigns are made.

Live and simulated runs produce the same data: the requests and responses of clients, the faults with their beginning
and end, and the results of the checkers. All instants are seconds since the run began.
"""

from collections import Counter
from collections.abc import Hashable
from dataclasses import dataclass

from chaos.checkers.excuses import count_by_reason
from chaos.checkers.verdict import Answer, Verdict
from chaos.history import Operation


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultInterval:
    """One fault and its interval. `ended` equals `began` if it was instantaneous; None: it was never reverted."""

    what: str
    """The name under which the fault is counted: `Partition halves`."""
    nodes: tuple[str, ...]
    """The affected nodes; empty: all."""
    began: float
    ended: float | None
    detail: str = ""
    """Description of the fault, with its parameters."""
    rates: str = ""
    """Of a network fault: `loss 20%, reorder within 30 ms`."""

    @property
    def title(self) -> str:
        """Its name with the rates: `Network loss 20%`."""
        return f"{self.what.partition(' ')[0]} {self.rates}" if self.rates else self.what


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckResult:
    """Result of one checker, for one key or all of them."""

    check: str
    """The checked guarantee, as reports name it: `linearizable`, `nothing acknowledged is lost`."""
    verdict: Verdict
    key: Hashable = None
    keyspace: str = ""
    """Set if the run has several keyspaces: reports group the results by it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Recording:
    """Data of one run."""

    world: str
    """`live`: real processes; `sim`: virtual time."""
    mode: str
    """How the keyspace is replicated."""
    workload: str
    seed: int
    again: str
    """The command line that repeats the run."""
    began_at: float
    """Unix time in seconds, by the clock of the recording machine."""
    seconds: float
    """Duration of the run, including the healing and the final reads."""
    nodes: tuple[str, ...]
    history: tuple[Operation, ...]
    faults: tuple[FaultInterval, ...]
    check_results: tuple[CheckResult, ...]
    notes: tuple[str, ...] = ()
    """Further remarks for a reader: faults that could not be injected, the last messages of failed nodes."""
    injected: tuple[tuple[str, int], ...] = ()
    """Each kind of fault that `--nemesis` named, and how often it was injected."""

    @property
    def answer(self) -> Answer:
        """Invalid if any checker found a violation, else unknown if any checker could not decide, or none has
        compared anything.
        """
        if self.check_results and all(result.verdict.is_unchecked for result in self.check_results):
            return Answer.UNKNOWN
        answers = {result.verdict.answer for result in self.check_results}
        return next((answer for answer in (Answer.INVALID, Answer.UNKNOWN) if answer in answers), Answer.VALID)

    @property
    def excused(self) -> Counter[str]:
        """Number of anomalies that the checkers excused, by reason."""
        return count_by_reason(each for result in self.check_results for each in result.verdict.excused)
