"""kvstore explain: the guarantees that a keyspace's settings provide or do not, and the measured staleness of
replicas.
"""

import textwrap
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from kvstore.cli.context import Context
from kvstore.cli.formats import format_count
from kvstore.cli.registry import Argument, Command, Example, Kind, Parsed
from kvstore.cli.results import Line, Report, Result, Table

if TYPE_CHECKING:
    from kvstore.replication.leaderless.staleness import Measured

ABOUT_COLUMNS = 14
TEXT_COLUMNS = 100


def explain(context: Context, parsed: Parsed) -> Result:
    name = parsed.text("name") or context.connection.keyspace_name(context.settings)
    found = context.client.explain(name)
    columns = min(TEXT_COLUMNS, context.terminal.width)
    blocks: list[Line | Table] = [Line(str(found.info), "strong"), Line()]
    for guarantee in found.promises:
        mark, style = ("✓", "") if guarantee.holds else ("!", "warn")
        blocks += [Line(line, style) for line in _paragraph(f"{mark} {guarantee.about}", guarantee.text, columns)]
    if found.info.mode == "leaderless":
        blocks += [Line(), *(Line(line) for line in _staleness_lines(found.measured, columns))]
    document: dict[str, Any] = {
        "keyspace": found.info.name,
        "settings": str(found.info),
        "promises": [{"about": each.about, "holds": each.holds, "text": each.text} for each in found.promises],
    }
    if found.info.mode == "leaderless":
        measured = found.measured
        document["last_hour"] = {
            "reads": measured.reads,
            "stale": measured.stale,
            "ages_ms": measured.ages,
            "oldest_ms": measured.oldest_ms,
        }
    return Report(blocks=blocks, document=document)


def _paragraph(title: str, text: str, columns: int) -> Iterator[str]:
    """Yield a title, and the text in its own column."""
    lines = textwrap.wrap(text, max(30, columns - ABOUT_COLUMNS - 4))
    for nth, line in enumerate(lines):
        yield f"  {(title if nth == 0 else '').ljust(ABOUT_COLUMNS + 2)}{line}"


def _staleness_lines(measured: "Measured", columns: int) -> Iterator[str]:
    """Yield the staleness measured by quorum reads."""
    if not measured.reads:
        yield from _paragraph(
            "  last hour", "Not measured: no read has queried two or more replicas (see --read quorum).", columns
        )
        return
    share = f"{measured.stale / measured.reads:.2%}"
    text = f"{format_count(measured.reads, 'key')} read from two or more replicas; "
    text += f"{measured.stale:,} of the reads ({share}) found a stale replica"
    if measured.stale:
        text += f". The missing writes were up to {_span(measured.oldest_ms)} old: {', '.join(_spread(measured))}"
    yield from _paragraph("  last hour", f"{text}.", columns)


def _spread(measured: "Measured") -> Iterator[str]:
    from kvstore.replication.leaderless.staleness import BOUNDS_MS, MORE

    for bound in [*map(str, BOUNDS_MS), MORE]:
        count = measured.ages.get(bound, 0)
        if count:
            yield f"{count:,} " + ("older" if bound == MORE else f"up to {_span(int(bound))}")


def _span(ms: int) -> str:
    """
    >>> _span(10), _span(1_500), _span(600_000), _span(3_600_000)
    ('10 ms', '1.5 s', '10 min', '60 min')
    """
    if ms < 1_000:
        return f"{ms} ms"
    return f"{ms / 1_000:.3g} s" if ms < 60_000 else f"{ms / 60_000:.3g} min"


COMMANDS = (
    Command(
        ("explain",),
        "explain which guarantees a keyspace gives with its settings",
        explain,
        section="inspection and repair",
        arguments=(
            Argument(
                "name",
                Kind.KEYSPACE,
                metavar="KEYSPACE",
                required=False,
                help="the keyspace (default: the current one)",
            ),
        ),
        examples=(Example("explain carts"), Example("explain carts -o json | jq .last_hour")),
        about="✓ marks a guarantee, ! a limitation. For a leaderless keyspace it also shows how often reads from two\n"
        "or more replicas found a stale replica in the last hour, and the age of the writes that were missing\n"
        "there.",
    ),
)
