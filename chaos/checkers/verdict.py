"""Verdicts of checkers: valid, invalid with a counterexample, or unknown with the reason."""

import enum
from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field

from chaos.checkers.excuses import Excused
from chaos.history import Operation, Outcome


class Answer(enum.Enum):
    VALID = "valid"
    INVALID = "invalid"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Counterexample:
    """Why a history is not linearizable: the longest prefix that has an order, and the operation that does not fit
    after it.

    `placed` is one order of the longest prefix that has one; `states` are all states the object can be in at that
    point, over all orders. `stuck` returns next and is possible in none of them. `concurrent` are the operations open
    at that moment; they may be placed before `stuck`, but that does not make it possible.
    """

    key: Hashable
    placed: tuple[Operation, ...]
    states: tuple[Hashable, ...]
    stuck: Operation
    concurrent: tuple[Operation, ...]


@dataclass(frozen=True, slots=True)
class Checked:
    """How much a checker has compared."""

    count: int
    noun: str
    """What it counts, in the singular: `read`."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of one checker. `findings` are sentences: the errors found, or why the result is unknown."""

    answer: Answer
    findings: tuple[str, ...] = ()
    counterexample: Counterexample | None = None
    steps: int = 0  # configurations examined: the cost of the check
    excused: frozenset[Excused] = field(default=frozenset(), kw_only=True)
    """The anomalies that it found, and that are inherent in the mode."""
    lost_writes: int | None = field(default=None, kw_only=True)
    """The number of acknowledged writes that are lost, if the checker counts them. One finding may cover many."""
    checked: Checked | None = field(default=None, kw_only=True, compare=False)
    """None if the checker stopped early, and in the recordings of older releases."""

    @property
    def is_unchecked(self) -> bool:
        """Whether it is valid only because there was nothing to compare."""
        return self.answer is Answer.VALID and self.checked is not None and not self.checked.count

    def __str__(self) -> str:
        return self.answer.value + (f": {'; '.join(self.findings)}" if self.findings else "")


def successful(history: Iterable[Operation], kind: str, noun: str = "") -> Checked:
    """Count the successful operations of a kind, for a checker that compares each of them."""
    return Checked(sum(each.kind == kind and each.outcome is Outcome.OK for each in history), noun or kind)


def verdict_of(
    findings: tuple[str, ...],
    excused: Iterable[Excused] = (),
    lost_writes: int | None = None,
    *,
    checked: Checked | None = None,
) -> Verdict:
    """Return the verdict of a checker that always finishes: valid exactly if there are no findings."""
    if not findings:
        return Verdict(Answer.VALID, excused=frozenset(excused), checked=checked)
    return Verdict(Answer.INVALID, findings, excused=frozenset(excused), lost_writes=lost_writes, checked=checked)
