"""The parts of the page below its verdict: checks, violations, and tables."""

from collections.abc import Iterable, Sequence

from chaos.availability import FaultImpact, recovery_times
from chaos.checkers.excuses import excused_line
from chaos.checkers.verdict import Answer
from chaos.history import Outcome
from chaos.recording import CheckResult, Recording
from chaos.reporting.charts import LATENCY_PARTS, OUTCOMES
from chaos.reporting.formatting import (
    SIGNS,
    affected_nodes,
    duration,
    fault_free_sentence,
    format_interval,
    format_recovery,
    format_request,
    format_result,
    seconds_text,
    share,
    shorten,
    violation_title,
)
from chaos.reporting.markup import Markup, element
from chaos.reporting.operation_chart import draw_operations, format_instants, key_of
from chaos.reporting.statistics import Figures, OutcomeCounts
from chaos.reporting.violations import ViolationContext
from kvstore.benchmark.latencies import quantile

_FINDINGS_MAX = 10
_FINDING_LENGTH = 600
_FAULTS_OPEN_MAX = 25
"""More faults than these are summed up by kind."""
_FAULTS_MAX = 2_000
_ROLES = {"blamed": "✗", "beside": "open at the same time", "": ""}


def section(title: str, *content: Markup | None, kind: str | None = None) -> Markup:
    """Return a section of the page."""
    return element("section", element("h2", title), *content, class_=kind)


def checks_section(recording: Recording) -> Markup:
    """Return the list of checks with their results."""
    if not recording.check_results:
        return section("Checks", element("p", "Nothing was checked."))
    groups: dict[str, list[CheckResult]] = {}
    for result in recording.check_results:
        groups.setdefault(result.keyspace, []).append(result)
    content: list[Markup] = []
    for keyspace, results in groups.items():
        content += [element("h3", f"Keyspace {keyspace}")] if keyspace else []
        content.append(element("ul", *map(_check_item, results), class_="checks"))
    return section("Checks", *content, element("p", excused_line(recording.excused)))


def _check_item(result: CheckResult) -> Markup:
    answer, findings = result.verdict.answer, result.verdict.findings
    more = len(findings) - _FINDINGS_MAX
    word = {Answer.VALID: "holds", Answer.INVALID: "VIOLATED", Answer.UNKNOWN: "unknown"}[answer]
    return element(
        "li",
        element("span", SIGNS[answer], class_="sign", aria_hidden="true"),
        element("span", element("strong", result.check), " ", element("span", word, class_="answer")),
        *(element("p", shorten(finding, _FINDING_LENGTH)) for finding in findings[:_FINDINGS_MAX]),
        element("p", f"… and {more:,} more") if more > 0 else None,
        class_=answer.value,
    )


# --- a violation ------------------------------------------------------------------------------------------------------


def violation(found: ViolationContext) -> Markup:
    """Explain a violation in sentences, as a chart, and as a table."""
    key = key_of(found)
    rows = []
    for operation in found.operations:
        role = "blamed" if operation in found.blamed else "beside" if operation in found.concurrent else ""
        mark = f"{_ROLES[role]} {found.names.get(operation, '')}".rstrip()
        cells = (
            str(operation.process),
            format_request(operation),
            format_result(operation),
            format_instants(operation),
            mark,
        )
        rows.append(element("tr", *(element("td", cell) for cell in cells), class_=role or None))
    legend = element(
        "p",
        element(
            "span",
            element("i", class_="key blamed"),
            "✗ part of the violation" if found.steps or not found.concurrent else "✗ fits into no order",
        ),
        element("span", element("i", class_="key beside"), "open at the same time") if found.concurrent else None,
        element("span", element("i", class_="key open"), "never answered")
        if any(operation.outcome is Outcome.UNKNOWN for operation in found.operations)
        else None,
        element("span", element("i", class_="key break"), "other operations left out") if found.left_out else None,
        class_="legend",
    )
    return section(
        f"Why: {violation_title(found.check)}",
        element("p", " ".join(found.sentences), class_="explanation"),
        element("ul", *(element("li", shorten(step, _FINDING_LENGTH)) for step in found.steps), class_="steps")
        if found.steps
        else None,
        legend,
        element(
            "div",
            draw_operations(found),
            class_="scroll moving",
            tabindex="0",
            role="region",
            aria_label="operations by client",
        ),
        _details(
            f"The same as a table{f', key {key}' if key else ''}",
            _table(("client", "request", "result", "from–to", ""), rows),
        ),
        kind="violation",
    )


# --- tables -----------------------------------------------------------------------------------------------------------


def faults(figures: Figures) -> Markup:
    """Return the table of faults and their effect on clients."""
    recoveries = figures.recoveries
    if not recoveries:
        return section("Faults", element("p", "None."))
    head = ("", "fault", "nodes", "when", "lasted", "answered", "longest wait for a write", "served again after")
    rows = [_row(_fault(number, each), names=3, labels=head) for number, each in enumerate(recoveries[:_FAULTS_MAX], 1)]
    table = _table(head, rows, names=3, kind="cards")
    note = element(
        "p",
        "Answered: share of the requests made during the fault. Longest wait: until a partition to which clients tried "
        "to write accepted a write. Served again: from the end of the fault until all did"
        + (
            "."
            if all(recovery.has_no_overlap for recovery in recoveries)
            else "; in brackets where other faults overlapped."
        ),
        class_="small",
    )
    quiet = element("p", fault_free_sentence(figures.fault_free), class_="calm")
    if len(recoveries) <= _FAULTS_OPEN_MAX:
        return section("Faults, one by one", table, quiet, note)
    return section(
        "Faults", _faults_by_kind(recoveries), quiet, note, _details(f"All {len(recoveries):,}, one by one", table)
    )


def _faults_by_kind(recoveries: Sequence[FaultImpact]) -> Markup:
    """Return a table that sums up many faults by kind: typical and worst values."""
    head = ("fault", "times", "longest wait for a write", "served again after: p50", "p99", "max")
    kinds: dict[str, list[FaultImpact]] = {}
    for recovery in recoveries:
        kinds.setdefault(recovery.interval.what, []).append(recovery)
    rows = []
    for name, some in (*sorted(kinds.items()), ("all", list(recoveries))):
        times = recovery_times(some)
        typical = (quantile(times, part) if times else None for part in (0.5, 0.99, 1.0))
        silence = duration(max(each.longest_outage for each in some))
        rows.append(_row((name, f"{len(some):,}", silence, *map(duration, typical)), labels=head))
    return _table(head, rows, names=1, kind="cards")


def _fault(number: int, recovery: FaultImpact) -> tuple[str, ...]:
    band = recovery.interval
    lasted = (
        "to the end" if band.ended is None else "" if band.ended == band.began else duration(band.ended - band.began)
    )
    return (
        str(number),
        band.what,
        affected_nodes(band),
        format_interval(band),
        lasted,
        share(recovery.served_share),
        duration(recovery.longest_outage),
        format_recovery(recovery),
    )


def operations(figures: Figures) -> Markup:
    """Return the table of operations by kind."""
    rows = [_row((kind, *_tally(tally))) for kind, tally in (*figures.kinds, ("all", figures.total))]
    return section("Operations", _table(("", *_TALLY_HEAD), rows, names=1))


def intervals(figures: Figures) -> Markup:
    """Return the chart's numbers as a table, for exact values and for screen readers."""
    rows = [
        _row((f"{seconds_text(place * figures.step)} s", *_tally(tally)))
        for place, tally in enumerate(figures.intervals)
    ]
    return _details("The figures of this picture", _table(("from", *_TALLY_HEAD), rows, names=1))


_TALLY_HEAD = (*(name for name, _ in OUTCOMES), *(name for name, _ in reversed(LATENCY_PARTS)))


def _tally(tally: OutcomeCounts) -> tuple[str, ...]:
    latency = tally.latency
    waits = ("–" if latency is None else duration(part(latency)) for _, part in reversed(LATENCY_PARTS))
    return (*(f"{count(tally):,}" for _, count in OUTCOMES), *waits)


def _details(title: str, content: Markup) -> Markup:
    return element("details", element("summary", title), content)


def _row(cells: Sequence[str], names: int = 1, labels: Sequence[str] = ()) -> Markup:
    """Return a row whose first `names` cells are names. On a narrow page a row with labels becomes a card that shows
    them.
    """
    return element(
        "tr",
        *(
            element(
                "td",
                cell,
                class_="number" if place >= names else None,
                data_label=labels[place] if labels and place >= names else None,
            )
            for place, cell in enumerate(cells)
        ),
    )


def _table(head: Sequence[str], rows: Iterable[Markup], names: int | None = None, kind: str | None = None) -> Markup:
    """Return a table. The first `names` columns hold names (by default all); the others hold numbers, aligned to the
    right.
    """
    places = len(head) if names is None else names
    titles = (
        element("th" if name else "td", name, scope="col" if name else None, class_=None if i < places else "number")
        for i, name in enumerate(head)
    )
    table = element("table", element("thead", element("tr", *titles)), element("tbody", *rows), class_=kind)
    return element("div", table, class_="scroll")
