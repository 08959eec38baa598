"""EDN events of one register or one lock in Knossos' format. Its registers start at 0.

There a compare-and-set that found another value counts as failed, so its observation is lost.
"""

from collections.abc import Hashable, Iterator, Sequence

from chaos.history import Operation, Outcome
from chaos.writers.events import CallEvent, plain_registers, to_edn, to_events

_LOCK_KINDS = ("acquire", "release")


def lines(operations: Sequence[Operation], start: Hashable = None) -> Iterator[str]:
    """Yield one event a line. Raise NotExpressible."""
    if any(operation.kind in _LOCK_KINDS for operation in operations):
        history = iter(operations)
    else:
        history = plain_registers(operations, start)
    yield from map(_line, to_events(history))


def _line(event: CallEvent) -> str:
    operation = event.operation
    type_ = ":ok" if event.is_return else ":invoke"
    if event.is_return and (operation.outcome is Outcome.FAILED or operation.output is False):
        type_ = ":fail"
    value = (operation.output if event.is_return else None) if operation.kind == "read" else operation.input
    return f"{{:process {event.process}, :type {type_}, :f :{operation.kind}, :value {to_edn(value)}}}"
