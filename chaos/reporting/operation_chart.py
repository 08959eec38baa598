"""Chart of operations client by client. The horizontal axis shows their order, not the time.

Around a violation it matters which operation began before which other had ended. Calls take milliseconds and are
seconds apart, so on an axis of time they would be dots. Here each beginning and each end gets a position of its own, in
their order; operations are as wide as their labels, and the instants are written below.
"""

from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass

from chaos.history import Operation, Outcome
from chaos.reporting.axis import pack_rows
from chaos.reporting.example_timeline import format_instants
from chaos.reporting.formatting import format_request, format_result, format_value, shorten
from chaos.reporting.markup import Markup, element, join
from chaos.reporting.violations import ViolationContext

_STEP = 14.0
_BREAK = 30.0
_CHARACTER = 7.3
_ROW = 32.0
_BAR = 24.0
_TOP = 8.0
_BOTTOM = 28.0
_NAME_LENGTH = 15
_LABEL_LENGTH = 34
_INSTANT_WIDTH = 76.0
_LONG = 600.0


@dataclass(frozen=True, slots=True)
class _Placed:
    """An operation with its position in the chart."""

    operation: Operation
    label: str
    left: float
    right: float


def draw_operations(violation: ViolationContext) -> Markup:
    """Draw two charts side by side, so that the clients' names stay visible while the operations scroll."""
    placed, breaks = _place_operations(violation)
    width = max(one.right for one in placed) + 8
    longest = max(len(shorten(str(one.operation.process), _NAME_LENGTH)) for one in placed)
    name_width = longest * _CHARACTER + 12

    top = _TOP
    rows: list[Markup] = []
    names: list[Markup] = []
    for name in _clients(placed, violation):
        # A client gets as many rows as it has operations that overlap.
        own_operations = [one for one in placed if one.operation.process == name]
        places = pack_rows([(one.left, one.right) for one in own_operations], 2.0)
        rows += [
            _bar(one, violation, top + place * _ROW + 4) for one, place in zip(own_operations, places, strict=True)
        ]
        names.append(element("text", shorten(str(name), _NAME_LENGTH), x=name_width - 10, y=top + 20, class_="name"))

        top += (max(places) + 1) * _ROW
        rows.append(element("path", d=f"M0 {top:.1f}H{width:.1f}", class_="rule"))
        names.append(element("path", d=f"M0 {top:.1f}H{name_width:.1f}", class_="rule"))

    behind = [element("path", d=f"M{x:.1f} {_TOP}V{top:.1f}", class_="break") for x in breaks]
    behind += _time_labels(placed, top, violation)
    label = f"{len(placed)} operations by client, in their order. The timeline above has the same information."
    return join(
        _svg_element(names, name_width, top + _BOTTOM, class_="scene clients", aria_hidden="true"),
        _svg_element([*behind, *rows], width, top + _BOTTOM, class_="scene", role="img", aria_label=label),
    )


def _svg_element(parts: Sequence[Markup], width: float, height: float, **attributes: str) -> Markup:
    box = f"0 0 {width:.0f} {height:.0f}"
    return element("svg", *parts, viewBox=box, width=round(width), height=round(height), **attributes)


def _clients(placed: Sequence[_Placed], violation: ViolationContext) -> list[Hashable]:
    """Order clients: those of blamed operations first, those that never got a response last, the others as they
    began.
    """

    def rank(name: Hashable) -> int:
        own_operations = [one.operation for one in placed if one.operation.process == name]
        if any(operation in violation.blamed for operation in own_operations):
            return 0
        return 2 if all(operation.outcome is Outcome.UNKNOWN for operation in own_operations) else 1

    return sorted(dict.fromkeys(one.operation.process for one in placed), key=rank)


def _place_operations(violation: ViolationContext) -> tuple[list[_Placed], list[float]]:
    """Return the positions of operations and of breaks. Each operation is wide enough for its label."""
    operations = violation.operations
    labels = [_label(operation, violation) for operation in operations]
    widths = [len(label) * _CHARACTER + 14 for label in labels]

    events = [(one.invoked_at, 0, place) for place, one in enumerate(operations)]
    events += [(one.returned_at, 1, place) for place, one in enumerate(operations) if one.returned_at is not None]

    x = 0.0
    begins = dict[int, float]()
    ends = dict[int, float]()
    breaks = []
    for _, is_end, place in sorted(events):
        x += _STEP
        if is_end:
            x = ends[place] = max(x, begins[place] + widths[place])
            continue
        if place in violation.left_out:
            breaks.append(x + _BREAK / 2 - _STEP / 2)
            x += _BREAK
        begins[place] = x

    # An operation that never returned reaches the right edge.
    edge = max(x + _STEP, *(begins[place] + width for place, width in enumerate(widths)))
    placed = [
        _Placed(operation, labels[place], begins[place], ends.get(place, edge))
        for place, operation in enumerate(operations)
    ]
    return placed, breaks


def _label(operation: Operation, violation: ViolationContext) -> str:
    sign = f"✗ {violation.names.get(operation, '')} ".replace("  ", " ") if operation in violation.blamed else ""
    if operation.outcome is Outcome.OK and operation.output is None and operation.input is not None:
        return sign + shorten(format_request(operation), _LABEL_LENGTH)
    return sign + shorten(f"{format_request(operation)}: {format_result(operation)}", _LABEL_LENGTH)


def _bar(one: _Placed, violation: ViolationContext, y: float) -> Markup:
    operation = one.operation
    role = "blamed" if operation in violation.blamed else "beside" if operation in violation.concurrent else "call"
    is_open = operation.outcome is Outcome.UNKNOWN
    is_long = one.right - one.left > _LONG  # both ends cannot be visible at once
    return element(
        "g",
        element(
            "title",
            f"{operation.process}: {format_request(operation)}: {format_result(operation)}, "
            f"{format_instants(operation)}",
        ),
        element("rect", x=one.left, y=y, width=one.right - one.left, height=_BAR, rx=3.0),
        element("text", one.label, x=one.left + 7, y=y + 16),
        element("text", one.label, x=one.right - 7, y=y + 16, class_="left") if is_long else None,
        class_=f"{role} {'open' if is_open else 'over'}",
    )


def _time_labels(placed: Sequence[_Placed], top: float, violation: ViolationContext) -> Iterator[Markup]:
    """Yield labels for the beginnings of operations where there is space, blamed ones first."""
    taken: list[float] = []
    for one in sorted(placed, key=lambda one: (one.operation not in violation.blamed, one.left)):
        if all(abs(one.left - other) >= _INSTANT_WIDTH for other in taken):
            taken.append(one.left)
            text = f"{one.operation.invoked_at:.3f} s"
            yield element("path", d=f"M{one.left:.1f} {_TOP}V{top + 5:.1f}", class_="rule")
            yield element("text", text, x=one.left, y=top + 18, class_="tick")


def key_of(violation: ViolationContext) -> str:
    """Return the key of the violation, if it concerns a single one."""
    keys = {operation.key for operation in violation.operations}
    return format_value(keys.pop()) if len(keys) == 1 and None not in keys else ""
