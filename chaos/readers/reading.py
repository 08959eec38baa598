"""The result and the error of all readers, and the conversion of events to operations."""

from collections import Counter
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field, replace

from chaos.history import Operation, Outcome


class MalformedHistory(ValueError):
    """The file is not a history. The message names the line, counted from 1."""

    def __init__(self, line: int, problem: str) -> None:
        super().__init__(f"line {line}: {problem}")
        self.line = line


@dataclass(frozen=True, slots=True)
class ParsedHistory:
    """A history as read. If the source has no usable clock, the times are the positions of the events in the file."""

    source: str
    operations: tuple[Operation, ...] = ()
    lines: tuple[int, ...] = ()  # line of each operation's invocation
    initial_value: Hashable = None  # the initial value of registers in this source
    notes: tuple[str, ...] = ()  # what was skipped, and why
    is_complete: bool = False  # whether it contains every write, so that one of them wrote each value read
    lacks_operation: bool = False  # a cut line contained an operation, so a value read may have no origin here


# Maps a completion (kind, input, completion type, its value) to outcome and output.
Rule = Callable[[str, Hashable, str, Hashable], tuple[Outcome, Hashable]]


@dataclass(slots=True)
class Pairing:
    """Joins each completion to the open invocation of its process.

    Recordings made during faults have gaps. Those that cannot mislead are skipped with a note: a completion without an
    invocation (the operation was completed before, or never began), and an invocation by a process that has an open one
    (which then stays open).
    """

    interpret: Rule
    _operations: list[Operation] = field(default_factory=list)
    _lines: list[int] = field(default_factory=list)
    _open: dict[Hashable, int] = field(default_factory=dict)
    _events: int = 0
    _skipped: Counter[str] = field(default_factory=Counter)
    _first_line: dict[str, int] = field(default_factory=dict)

    def is_busy(self, process: Hashable) -> bool:
        """Return whether the process has an open operation."""
        return process in self._open

    def invoke(self, process: Hashable, kind: str, key: Hashable, value: Hashable, line: int) -> None:
        """Add the invocation of an operation."""
        if process in self._open:
            self.skip("invocations by a process with an open operation, which stays open", line)
        self._events += 1
        self._open[process] = len(self._operations)
        self._operations.append(Operation(process, kind, key, value, None, self._events, None, Outcome.UNKNOWN))
        self._lines.append(line)

    def complete(self, process: Hashable, kind: str, type_: str, value: Hashable, line: int) -> None:
        """Add the completion of an operation; type_ is ok, fail or info."""
        index = self._open.pop(process, None)
        if index is None:
            self.skip("completions without an open operation, ignored", line)
            return
        begun = self._operations[index]
        if begun.kind != kind:
            raise MalformedHistory(
                line,
                f"process {process} completes {kind} but its open operation (line {self._lines[index]}) "
                f"is {begun.kind}",
            )
        self._events += 1
        try:
            outcome, output = self.interpret(kind, begun.input, type_, value)
        except ValueError as error:
            raise MalformedHistory(line, str(error)) from error
        returned_at = None if outcome is Outcome.UNKNOWN else self._events
        self._operations[index] = replace(begun, output=output, returned_at=returned_at, outcome=outcome)

    def skip(self, what: str, line: int) -> None:
        """Count an event that has no information about the object."""
        self._skipped[what] += 1
        self._first_line.setdefault(what, line)

    def reading(self, source: str, start: Hashable) -> ParsedHistory:
        """Return the history."""
        notes = tuple(f"{count} {what} (first: line {self._first_line[what]})" for what, count in self._skipped.items())
        return ParsedHistory(source, tuple(self._operations), tuple(self._lines), start, notes)
