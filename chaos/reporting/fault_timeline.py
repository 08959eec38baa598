"""Timeline of faults: a lane for each node, with a bar for each fault. The numbers refer to the table of faults."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from chaos.recording import FaultInterval, Recording
from chaos.reporting.axis import CHARACTER_WIDTH, TimeAxis, pack_rows
from chaos.reporting.formatting import affected_nodes, format_interval, shorten
from chaos.reporting.markup import Markup, element, join

ALL_NODES = "all"
_ROW, _GAP, _PADDING = 18.0, 3.0, 4.0
_MIN_WIDTH = 3.0
"""Minimum width in pixels, so that instantaneous faults are visible."""
_NAME_LENGTH = 7

Numbered = tuple[int, FaultInterval]


@dataclass(frozen=True, slots=True)
class Lane:
    """The faults of one node; overlapping ones are in different rows."""

    name: str
    bands: tuple[Numbered, ...]
    rows: tuple[int, ...]

    @property
    def height(self) -> float:
        """In pixels."""
        return (max(self.rows, default=0) + 1) * (_ROW + _GAP) - _GAP + 2 * _PADDING


def lanes_of(recording: Recording, axis: TimeAxis) -> tuple[Lane, ...]:
    """Return one lane for each node, and one for faults that affected all of them."""
    by_node = {name: list[Numbered]() for name in (ALL_NODES, *recording.nodes)}
    for number, band in enumerate(recording.faults, start=1):
        for name in band.nodes or (ALL_NODES,):
            by_node.setdefault(name, []).append((number, band))
    if not by_node[ALL_NODES]:
        del by_node[ALL_NODES]
    lanes = []
    for name, bands in by_node.items():
        ordered = sorted(bands, key=lambda numbered: numbered[1].began)
        edges = [_edges(band, axis) for _, band in ordered]
        lanes.append(Lane(name, tuple(ordered), tuple(pack_rows(edges, 1.0))))
    return tuple(lanes)


def draw_lanes(lanes: Sequence[Lane], axis: TimeAxis, top: float) -> Markup:
    """Draw all lanes below each other."""
    parts: list[Markup] = []
    for lane in lanes:
        middle = top + lane.height / 2 + 4
        parts.append(element("text", shorten(lane.name, _NAME_LENGTH), x=axis.left - 8, y=middle, class_="name"))
        parts.append(element("path", d=f"M{axis.left:.0f} {top:.1f}H{axis.right:.0f}", class_="rule"))
        parts.extend(_bars(lane, axis, top + _PADDING))
        top += lane.height
    parts.append(element("path", d=f"M{axis.left:.0f} {top:.1f}H{axis.right:.0f}", class_="rule"))
    return join(*parts)


def _bars(lane: Lane, axis: TimeAxis, top: float) -> Iterator[Markup]:
    for (number, band), row in zip(lane.bands, lane.rows, strict=True):
        left, right = _edges(band, axis)
        y = top + row * (_ROW + _GAP)
        label = _label(number, band, right - left - 6)
        yield element(
            "g",
            element("title", f"{number}. {band.what}, {affected_nodes(band)}: {format_interval(band)}"),
            element("rect", x=left, y=y, width=right - left, height=_ROW, rx=2.0),
            element("text", label, x=left + 4, y=y + 13) if label else None,
            class_="fault open" if band.ended is None else "fault",
        )


def _edges(band: FaultInterval, axis: TimeAxis) -> tuple[float, float]:
    left = axis.x(band.began)
    right = axis.right if band.ended is None else axis.x(band.ended)
    return min(left, axis.right - _MIN_WIDTH), max(right, min(left, axis.right - _MIN_WIDTH) + _MIN_WIDTH)


def _label(number: int, band: FaultInterval, room: float) -> str:
    """Return number and name of a fault, or the number alone, or nothing, depending on the space."""
    fits = (text for text in (f"{number} {band.what}", str(number)) if len(text) * CHARACTER_WIDTH <= room)
    return next(fits, "")
