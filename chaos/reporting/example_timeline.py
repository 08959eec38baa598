"""The timeline of a violation's example: its operations and faults as rows, for the page and the terminal."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from chaos.history import Operation
from chaos.recording import FaultInterval
from chaos.reporting.formatting import client_of, format_event, receipt_fact
from chaos.reporting.missing_writes import clock_of
from chaos.reporting.violations import ViolationContext
from kvstore.clocks.vector_clocks import ActorNames


@dataclass(frozen=True, slots=True)
class TimelineRow:
    """An operation, or the beginning or end of a fault."""

    at: float
    time: str
    client: str
    """With the node that answered it; empty for a fault."""
    event: str
    clock: str = ""
    role: str = ""
    """`blamed`, `beside` (open at the same time), `fault`, or empty."""


def timeline_of(violation: ViolationContext, nodes: Sequence[str]) -> list[TimelineRow]:
    """Return the rows in the order of time."""
    operations = violation.operations
    clocks = {operation: clock for operation in operations if (clock := clock_of(operation)) is not None}
    # One set of names keeps the actors of a restarted node apart in all rows.
    names = ActorNames(tuple(nodes)).among(*(clock.context for clock in clocks.values()))

    rows = []
    for operation in operations:
        shown = str(replace(clocks[operation], names=names)) if operation in clocks else ""
        rows.append(_operation_row(operation, violation, shown))
    until = max((operation.returned_at or operation.invoked_at for operation in operations), default=0)
    for fault in violation.faults:
        rows += _fault_rows(fault, until)
    return sorted(rows, key=lambda row: row.at)


def format_instants(operation: Operation) -> str:
    """Format the interval of an operation: `1.204–1.233 s`; without an end if there was no response."""
    end = "…" if operation.returned_at is None else f"{operation.returned_at:.3f} s"
    return f"{operation.invoked_at:.3f}–{end}"


def _operation_row(operation: Operation, violation: ViolationContext, clock: str) -> TimelineRow:
    node = receipt_fact(operation, "node")
    client = f"{client_of(operation)} at {node}" if node else client_of(operation)

    event = format_event(operation)
    if operation in violation.names:
        event = f"{violation.names[operation]}: {event}"
    role = ""
    if operation in violation.blamed:
        role = "blamed"
    elif operation in violation.concurrent:
        role = "beside"
        event += " (open at the same time)"
    return TimelineRow(operation.invoked_at, format_instants(operation), client, event, clock, role)


def _fault_rows(fault: FaultInterval, until: float) -> Iterator[TimelineRow]:
    what = f"{fault.what} ({', '.join(fault.nodes)})" if fault.nodes else fault.what
    if fault.ended == fault.began:
        events = [(fault.began, f"fault: {what}")]
    else:
        events = [(fault.began, f"fault begins: {what}")]
        if fault.ended is not None and fault.ended <= until:
            events.append((fault.ended, f"fault ends: {what}"))
    for at, event in events:
        yield TimelineRow(at, f"{at:.3f} s", "", event, role="fault")
