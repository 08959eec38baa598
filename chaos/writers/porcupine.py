"""The two log formats that Porcupine's tests read: one register as Jepsen logs it, and strings by key.

Their parsers accept only digits as values of registers, and start registers as nil. So the first lines write 0, our
initial value. Strings start as "" in both.
"""

from collections.abc import Hashable, Iterable, Iterator, Sequence

from chaos.history import Operation, Outcome
from chaos.writers.events import START, CallEvent, NotExpressible, plain_registers, to_edn, to_events

_STRING_KINDS = ("get", "put", "append")


def has_strings(operations: Iterable[Operation]) -> bool:
    """Return whether the values are strings that grow; the log of these holds all keys."""
    return any(operation.kind == "append" for operation in operations)


def string_lines(operations: Sequence[Operation], start: Hashable = None) -> Iterator[str]:
    """Yield the log of strings by key. Raise NotExpressible."""
    for operation in operations:
        if operation.kind not in _STRING_KINDS:
            raise NotExpressible(f"strings support get, put and append, not {operation.kind!r}: {operation}")
    relevant = (one for one in operations if one.outcome is Outcome.OK or _may_have_written(one))
    for event in to_events(relevant):
        one = event.operation
        type_ = ":ok" if event.is_return else ":invoke"
        value = (one.output or "" if event.is_return else None) if one.kind == "get" else one.input
        fields = f":key {to_edn(str(one.key))}, :value {to_edn(value)}"
        yield f"{{:process {event.process}, :type {type_}, :f :{one.kind}, {fields}}}"


def _may_have_written(operation: Operation) -> bool:
    return operation.outcome is Outcome.UNKNOWN and operation.kind != "get"


def register_lines(operations: Sequence[Operation], start: Hashable = None) -> Iterator[str]:
    """Yield the log of one register. Raise NotExpressible."""
    for type_ in ("invoke", "ok"):
        yield _line(0, type_, "write", str(START))
    for event in to_events(plain_registers(operations, start)):
        yield _register_line(event)


def _register_line(event: CallEvent) -> str:
    operation = event.operation
    type_ = "ok" if event.is_return else "invoke"
    if operation.kind == "cas" and event.is_return and operation.output is False:
        type_ = "fail"  # it ran, and found another value
    value = (operation.output if event.is_return else None) if operation.kind == "read" else operation.input
    return _line(event.process, type_, operation.kind, to_edn(value))


def _line(process: int, type_: str, kind: str, value: str) -> str:
    return f"INFO  jepsen.util - {process}\t:{type_}\t:{kind}\t{value}"
