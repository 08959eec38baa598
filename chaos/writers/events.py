"""Converts operations to a sequence of events, the only notion of time in the formats of other checkers.

In our histories two operations that touch at one instant are concurrent, so invocations at an instant come before
returns. A process that returns and calls again at the same instant would then have two open calls. The first such
process at an instant may do both between the other invocations and returns, which changes nothing. Any further one
continues under a new number, and so does a process whose call never returned.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from chaos.history import Instant, Operation


@dataclass(frozen=True, slots=True)
class CallEvent:
    """The invocation or the return of a call."""

    process: int
    operation: Operation
    is_return: bool


@dataclass(slots=True)
class _Moment:
    """The events of one instant, as indexes of operations."""

    invoked: list[int] = field(default_factory=list)
    returned: list[int] = field(default_factory=list)


def to_events(operations: Iterable[Operation]) -> Iterator[CallEvent]:
    """Yield every invocation, and the return of every operation of known outcome. Processes are numbered from 0."""
    history = tuple(operations)
    moments: defaultdict[Instant, _Moment] = defaultdict(_Moment)
    for index, operation in enumerate(history):
        moments[operation.invoked_at].invoked.append(index)
        if operation.returned_at is not None:
            moments[operation.returned_at].returned.append(index)
    processes = _Processes(history)
    for instant in sorted(moments):
        yield from _events_at(processes, moments[instant])


def _events_at(processes: "_Processes", moment: _Moment) -> Iterator[CallEvent]:
    returning = set(moment.returned)
    going_on: tuple[int, int] | None = None
    for index in moment.invoked:
        before = processes.open_call(index)
        if before in returning and going_on is None:
            going_on = before, index
        else:
            yield processes.invoke(index)
    if going_on is not None:
        returning.remove(going_on[0])
        yield processes.complete(going_on[0])
        yield processes.invoke(going_on[1])
    yield from (processes.complete(index) for index in moment.returned if index in returning)


class _Processes:
    """Assigns numbers to processes, so that each number has at most one open call."""

    def __init__(self, history: Sequence[Operation]) -> None:
        self._history = history
        self._numbers: dict[Hashable, int] = {}
        self._open: dict[int, int] = {}
        self._called_by: dict[int, int] = {}
        self._next_number = 0

    def open_call(self, index: int) -> int | None:
        """Return the open call of the process that invokes this operation."""
        number = self._numbers.get(self._history[index].process)
        return None if number is None else self._open.get(number)

    def invoke(self, index: int) -> CallEvent:
        process = self._history[index].process
        if process not in self._numbers or self.open_call(index) is not None:
            self._numbers[process] = self._next_number
            self._next_number += 1
        number = self._called_by[index] = self._numbers[process]
        self._open[number] = index
        return CallEvent(number, self._history[index], is_return=False)

    def complete(self, index: int) -> CallEvent:
        number = self._called_by.pop(index)
        del self._open[number]
        return CallEvent(number, self._history[index], is_return=True)
