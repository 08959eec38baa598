"""EDN events of transactions in Elle's format: reads with appends to lists, or with writes of registers."""

from collections.abc import Hashable, Iterator, Sequence

from chaos.checkers.isolation.transactions import APPEND, WRITE, parts_of
from chaos.history import Operation, Outcome
from chaos.writers.events import CallEvent, NotExpressible, to_edn, to_events


def lines(operations: Sequence[Operation], start: Hashable = None) -> Iterator[str]:
    """Yield one event a line. Raise NotExpressible."""
    writing = APPEND if any(_has_appends(operation.input) for operation in operations) else WRITE
    for index, event in enumerate(to_events(operations)):
        yield _line(index, event, writing)


def _has_appends(request: Hashable) -> bool:
    return isinstance(request, tuple) and any(isinstance(part, tuple) and "append" in str(part[0]) for part in request)


def _line(index: int, event: CallEvent, writing: str) -> str:
    operation = event.operation
    try:
        parts = parts_of(operation, writing)
    except ValueError as error:
        raise NotExpressible(f"elle checks transactions of kind txn: {error}") from error
    type_ = ":invoke"
    if event.is_return:
        type_ = ":ok" if operation.outcome is Outcome.OK else ":fail"
    is_answer = event.is_return and operation.outcome is Outcome.OK
    parts_text = " ".join(
        f"[:{kind} {to_edn(key)} {to_edn(value if is_answer or kind == writing else None)}]"
        for kind, key, value in parts
    )
    return f"{{:index {index}, :type {type_}, :process {event.process}, :f :txn, :value [{parts_text}]}}"
