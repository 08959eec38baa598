"""The report on a terminal, with the same facts as the page; plain text in a pipe. The last line is the verdict."""

import heapq
from collections.abc import Iterable, Sequence
from statistics import median

lazy from rich.console import Console
lazy from rich.table import Column, Table

from chaos.availability import FaultImpact
from chaos.checkers.excuses import excused_text
from chaos.checkers.verdict import Answer
from chaos.recording import CheckResult, FaultInterval, Recording
from chaos.reporting.example_timeline import timeline_of
from chaos.reporting.formatting import (
    LINE_WIDTH,
    SIGNS,
    UNCHECKED_SIGN,
    affected_nodes,
    counted,
    coverage_of,
    duration,
    fault_free_sentence,
    first_finding,
    format_recovery,
    recovery_sentence,
    share,
    shorten,
    verdict_line,
    verdict_sentence,
    violation_title,
)
from chaos.reporting.leaders import leaders_sentence, leaderships_of
from chaos.reporting.statistics import Figures, statistics_of
from chaos.reporting.violations import ViolationContext, count_of, violations_of

STYLES = {Answer.VALID: "green", Answer.INVALID: "bold red", Answer.UNKNOWN: "yellow"}
_ROW_STYLES = {"blamed": "red", "fault": "yellow"}
_FAULTS_MAX = 20
_NOTES_MAX = 12
_CELLS_MAX = 80
_BLOCKS = " ▁▂▃▄▅▆▇█"
_NAMES = 2
"""Number of columns of the fault table that hold names; the others hold numbers."""


def print_report(recording: Recording, console: Console) -> None:
    """Print the summary, in colours if the console has them. Of many faults, show those with the longest waits."""
    figures = statistics_of(recording)
    if console.is_terminal:
        _print(console, verdict_sentence(recording), STYLES[recording.answer])
    _print(console, _headline(recording), "bold")
    _print(console, _counts(figures))
    _print_timeline(console, recording, figures)

    for result in recording.check_results:
        _print(console, _format_check(result), None if result.verdict.is_unchecked else STYLES[result.verdict.answer])
    _print(console, excused_text(recording.excused, console.is_terminal))
    for violation in violations_of(recording):
        _print_violation(console, violation, recording.nodes)

    if figures.recoveries:
        _print(console)
        _print_faults(console, figures.recoveries)
        for sentence in filter(None, (recovery_sentence(figures.recoveries), fault_free_sentence(figures.fault_free))):
            _print(console, sentence)
        if leaders := leaders_sentence(leaderships_of(recording.history)):
            _print(console, leaders)

    if recording.notes:
        _print(console)
    for note in recording.notes[:_NOTES_MAX]:
        _print(console, f"note: {note}")
    if len(recording.notes) > _NOTES_MAX:
        _print(console, f"… and {counted(len(recording.notes) - _NOTES_MAX, 'more note')}, on the page")

    _print(console)
    _print(console, f"again: {recording.again}")
    _print(console, verdict_line(recording, figures), STYLES[recording.answer])


def _print(console: Console, line: str = "", style: str | None = None) -> None:
    """Print a line without breaking it: programs that read a pipe need whole lines, and a terminal wraps by itself."""
    console.print(line, style=style, markup=False, highlight=False, emoji=False, soft_wrap=True)


def _headline(recording: Recording) -> str:
    nodes = counted(len(recording.nodes), "node") if recording.nodes else ""
    seed = f"seed {recording.seed}" if recording.world else ""
    facts = (recording.mode, recording.workload, seed, nodes, recording.world)
    return " · ".join((*filter(None, facts), duration(recording.seconds)))


def _counts(figures: Figures) -> str:
    total = figures.total
    outcomes = f"{total.ok:,} ok, {total.failed:,} failed, {total.unknown:,} unknown"
    waits = "" if total.latency is None else f"; p50 {duration(total.latency.p50)}, p99 {duration(total.latency.p99)}"
    return f"{counted(total.all, 'operation')}: {outcomes}{waits}"


def _print_timeline(console: Console, recording: Recording, figures: Figures) -> None:
    """Draw the acknowledged operations over time as bars, and below them the intervals with faults."""
    if not figures.total.ok:
        return
    cells = min(_CELLS_MAX, max(10, console.width - 12))
    cell = recording.seconds / cells
    answered = [0] * cells
    for operation in recording.history:
        if operation.is_answered:
            answered[min(cells - 1, int(operation.invoked_at / cell))] += 1
    typical = median(filter(None, answered))
    most = min(max(answered), round(4 * typical))  # the last reads come all at once, and would dwarf the rest
    bars = "".join(_BLOCKS[-(-min(count, most) * (len(_BLOCKS) - 1) // most)] for count in answered)
    on = "".join(
        "▔" if any(_is_active(band, place * cell, (place + 1) * cell) for band in recording.faults) else " "
        for place in range(cells)
    )
    _print(console)
    _print(console, f"answered {bars}")
    _print(console, f"faults   {on}".rstrip())
    _print(console)


def _is_active(band: FaultInterval, since: float, until: float) -> bool:
    return band.began < until and (band.ended is None or band.ended >= since)


def _format_check(result: CheckResult) -> str:
    verdict = result.verdict
    if verdict.is_unchecked:
        return f"{UNCHECKED_SIGN} {result.check}: not checked: {coverage_of(verdict)}"

    answer = verdict.answer
    detail = count_of(verdict) if answer is Answer.INVALID else first_finding(result)
    line = f"{SIGNS[answer]} {result.check}: {answer.value}" + (f": {detail}" if detail else "")
    return f"{line} ({coverage_of(verdict)})" if verdict.checked and verdict.checked.count else line


def _print_violation(console: Console, violation: ViolationContext, nodes: Sequence[str]) -> None:
    _print(console)
    _print(console, f"{violation_title(violation.check)}, for example:", "bold")
    for sentence in (*violation.sentences, *violation.steps):
        _print(console, shorten(sentence, LINE_WIDTH))

    rows = timeline_of(violation, nodes)
    time_width = max((len(row.time) for row in rows), default=0)
    client_width = max((len(row.client) for row in rows), default=0)
    for row in rows:
        sign = "✗" if row.role == "blamed" else " "
        line = f"{sign} {row.time:{time_width}}  {row.client:{client_width}}  {row.event}  {row.clock}"
        _print(console, shorten(line.rstrip(), LINE_WIDTH), _ROW_STYLES.get(row.role))


def _print_faults(console: Console, recoveries: Sequence[FaultImpact]) -> None:
    head = ("fault", "nodes", "at", "lasted", "answered", "longest wait", "healed, served after")
    worst = heapq.nlargest(_FAULTS_MAX, recoveries, key=lambda recovery: recovery.longest_outage)
    rows = [_fault_row(recovery) for recovery in recoveries if recovery in worst]
    if console.is_terminal:
        _print_table(console, head, rows)
    else:
        _print(console, "\n".join(_aligned([head, *rows])))
    if len(recoveries) > _FAULTS_MAX:
        _print(console, f"… and {len(recoveries) - _FAULTS_MAX} more with shorter waits")


def _print_table(console: Console, head: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Print a table that fits the terminal: its cells wrap between words."""
    columns = (Column(name, justify="left" if place < _NAMES else "right") for place, name in enumerate(head))
    table = Table(*columns, box=None, pad_edge=False)
    for row in rows:
        table.add_row(*(console.render_str(cell, markup=False, highlight=False, emoji=False) for cell in row))
    console.print(table)


def _fault_row(recovery: FaultImpact) -> tuple[str, ...]:
    band = recovery.interval
    lasted = "to the end" if band.ended is None else duration(band.ended - band.began)
    return (
        shorten(band.title, 32),
        shorten(affected_nodes(band), 20),
        f"{band.began:.1f} s",
        lasted,
        share(recovery.served_share),
        duration(recovery.longest_outage),
        format_recovery(recovery),
    )


def _aligned(rows: Iterable[tuple[str, ...]]) -> Iterable[str]:
    """Align columns of names to the left, columns of numbers to the right."""
    columns = [
        [cell.ljust(width) if place < _NAMES else cell.rjust(width) for cell in column]
        for place, column in enumerate(zip(*rows, strict=True))
        for width in [max(map(len, column))]
    ]
    for cells in zip(*columns, strict=True):
        yield "  ".join(cells).rstrip()
