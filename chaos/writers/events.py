"""What the formats of other checkers share: a sequence of events, registers with small numbers, and EDN text.

*Events.* Their order is the only notion of time that these checkers have. In our histories two operations that touch at
one instant are concurrent, so invocations at an instant come before returns. A process that returns and calls again at
the same instant would then have two open calls. The first such process at an instant may do both between the other
invocations and returns, which changes nothing. Any further one continues under a new number, and so does a process
whose call never returned.

*Registers.* Some checkers know only small numbers as values of registers, and neither deletes nor absent keys. Values
are numbered in the order in which they appear. 0 is the initial value of the register, which also stands for an absent
key.

*EDN.* `chaos.readers.edn` reads the text that this module writes.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace

from chaos.history import Instant, Operation, Outcome
from chaos.models.register import is_write, written_value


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


_ESCAPES = str.maketrans({"\\": "\\\\", '"': '\\"', "\n": "\\n", "\t": "\\t", "\r": "\\r"})


def to_edn(value: Hashable) -> str:
    """Return a scalar, or a tuple of scalars as a vector. Bytes are written as hexadecimal strings. Raise TypeError.

    >>> to_edn(("k", 1, None, (True, b"x")))
    '["k" 1 nil [true "78"]]'
    """
    match value:
        case None:
            return "nil"
        case bool():
            return str(value).lower()
        case int() | float():
            return repr(value)
        case str():
            return f'"{value.translate(_ESCAPES)}"'
        case bytes():
            return f'"{value.hex()}"'
        case tuple():
            return f"[{' '.join(map(to_edn, value))}]"
    raise TypeError(f"only scalars and tuples can be written as EDN, not {type(value).__name__}")


START = 0


class NotExpressible(ValueError):
    """The format cannot express this history. The message says what to do."""


def plain_registers(operations: Iterable[Operation], start: Hashable = None) -> Iterator[Operation]:
    """Yield reads, writes and compare-and-sets of numbers; `start` becomes 0. Raise NotExpressible.

    Operations without information are left out: reads without a result, and operations that did not happen.
    """
    given: dict[Hashable, int] = {start: START}

    def number_of(value: Hashable) -> int:
        return given.setdefault(value, len(given))

    for operation in operations:
        if operation.outcome is Outcome.FAILED:
            continue
        if operation.kind in ("get", "read"):
            if operation.outcome is Outcome.OK:
                yield replace(operation, kind="read", output=number_of(operation.output))
        elif operation.kind == "cas" and isinstance(operation.input, tuple):
            expected, new = operation.input
            yield replace(operation, input=(number_of(expected), number_of(new)))
        elif is_write(operation):
            yield replace(operation, kind="write", input=number_of(written_value(operation)))
        else:
            raise NotExpressible(f"a register supports get, put, delete and cas, not {operation.kind!r}: {operation}")
