"""Texts that the page and the terminal share: durations, counts, foreign values, and the verdict in one line."""

import re
from collections.abc import Hashable, Iterable

from chaos.availability import FaultFreePeriod, FaultImpact, is_read, recovery_times
from chaos.checkers.verdict import Answer
from chaos.history import REFUSED, Operation, Outcome
from chaos.recording import CheckResult, FaultInterval, Recording
from chaos.reporting.statistics import Figures
from kvstore.benchmark.latencies import quantile

VALUE_WIDTH = 40
"""Maximum characters of a value; the middle of a longer one is left out."""
LINE_WIDTH = 280
_ADJECTIVES = re.compile(r"(\w+[ -])?(linearizable|serializable|consistent|convergent|durable)")
"""Names of checks that are adjectives for the history; other names are sentences."""
_TIMED_GAP_S = 0.5
"""Seconds of waiting from which the time of the wait is shown, too."""
_RECOVERY_S = 5.0
"""Seconds after a fault in which its nodes may still catch up."""
SIGNS = {Answer.VALID: "✓", Answer.INVALID: "✗", Answer.UNKNOWN: "?"}


def duration(seconds: float | None) -> str:
    """Format a duration: `0.4 ms`, `62 ms`, `3.25 s`, `1 h 02 min`; a dash if it is unknown."""
    if seconds is None:
        return "–"
    if seconds < 0.9995:
        milliseconds = seconds * 1000
        return f"{milliseconds:.1f} ms" if 0 < milliseconds < 9.95 else f"{milliseconds:.0f} ms"
    if seconds < 99.95:
        return f"{seconds:.2f} s" if seconds < 9.995 else f"{seconds:.1f} s"
    minutes, rest = divmod(round(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours} h {minutes:02} min" if hours else f"{minutes} min {rest:02} s"


def seconds_text(seconds: float) -> str:
    """Format an instant on an axis: `12`, `12.5`."""
    return f"{seconds:.3f}".rstrip("0").rstrip(".")


def share(part: float | None) -> str:
    """Format a share: `99.95 %`. It is never rounded up to 100 % nor down to 0 %."""
    if part is None:
        return "–"
    if part in (0.0, 1.0):
        return f"{part:.0%}".replace("%", " %")
    return f"{min(max(part * 100, 0.01), 99.99):.2f} %"


def counted(number: int, thing: str) -> str:
    """Format a count: `1 fault`, `1,200 faults`."""
    return f"{number:,} {thing}{'' if number == 1 else 's'}"


def shorten(text: str, width: int) -> str:
    """Return the text, without its middle if it is too long."""
    half = (width - 1) // 2
    return text if len(text) <= width else f"{text[:half]}…{text[-half:]}"


def format_value(value: Hashable, width: int = VALUE_WIDTH) -> str:
    """Format a foreign key or value: quoted, escaped, and shortened."""
    return shorten("nothing" if value is None else repr(value), width)


def format_request(operation: Operation) -> str:
    """Describe an operation's request: `put 'a'`, `cas 'a' → 'b'`."""
    match operation.kind, operation.input:
        case kind, None:
            return kind
        case "txn", tuple(parts):
            return ", ".join(_part(part) for part in parts)
        case "cas", (expected, new):
            return f"cas {format_value(expected, 24)} → {format_value(new, 24)}"
        case kind, value:
            return f"{kind} {format_value(value)}"


def format_result(operation: Operation) -> str:
    """Describe the result that the client received."""
    if operation.known_outcome is Outcome.UNKNOWN:
        found = {Outcome.OK: " (it happened)", Outcome.FAILED: " (it did not happen)", Outcome.UNKNOWN: ""}
        return f"no answer{found[operation.outcome]}"
    if operation.outcome is Outcome.FAILED:
        return "refused" if operation.receipt == REFUSED else "failed"
    if operation.kind == "txn" and isinstance(operation.output, tuple):
        return ", ".join(_part(part) for part in operation.output if is_read(part)) or "ok"
    if operation.output is None:
        return "nothing" if operation.input is None and operation.kind != "delete" else "ok"
    if operation.kind == "cas":
        return "ok" if operation.output is not False else "refused"
    return format_value(operation.output)


def _part(part: Hashable) -> str:
    """Format one part of a transaction: `r 'x'`, `append 'x' 7`. Of a long list only the end is shown."""
    match part:
        case (str(kind), key, None):
            return f"{kind} {format_value(key, 16)}"
        case (str(kind), key, tuple(elements)):
            last = ", ".join(format_value(element, 8) for element in elements[-3:])
            return f"{kind} {format_value(key, 16)} [{'… ' if len(elements) > 3 else ''}{last}]"
        case (str(kind), key, value):
            return f"{kind} {format_value(key, 16)} {format_value(value, 16)}"
    return format_value(part)


def affected_nodes(band: FaultInterval) -> str:
    """Return the nodes that a fault affected."""
    return ", ".join(band.nodes) or "all"


def format_interval(band: FaultInterval) -> str:
    """Format the interval of a fault."""
    if band.ended is None:
        return f"from {band.began:.1f} s on"
    return f"at {band.began:.1f} s" if band.ended == band.began else f"{band.began:.1f}–{band.ended:.1f} s"


def format_recovery(recovery: FaultImpact) -> str:
    """Format the recovery time after a fault, in brackets if other faults overlapped with it."""
    text = duration(recovery.recovered_after)
    return text if recovery.has_no_overlap or recovery.recovered_after is None else f"({text})"


def recovery_sentence(recoveries: Iterable[FaultImpact]) -> str:
    """Return a sentence on the recovery times after faults without overlap; empty if there were none."""
    times = recovery_times(recoveries)
    if not times:
        return ""
    typical, slow = (duration(quantile(times, part)) for part in (0.5, 0.99))
    text = f"Writes succeeded again {typical} (p50) or {slow} (p99) after a fault ended"
    return f"{text}; {counted(len(times), 'fault')} that did not overlap with others."


def fault_free_sentence(period: FaultFreePeriod) -> str:
    """Return a sentence on the service while no fault was active; empty if no client called then."""
    if period.served_share is None:
        return ""
    when = f", from {period.outage_began:.1f} s on{_cause(period)}" if period.longest_outage >= _TIMED_GAP_S else ""
    longest = f"the longest wait for a write to a partition was {duration(period.longest_outage)}{when}"
    return f"While no fault was on, {share(period.served_share)} were answered; {longest}."


def _cause(period: FaultFreePeriod) -> str:
    """Return what may explain a wait that began while no fault was active."""
    fault = period.previous_fault
    if fault is None or fault.ended is None:
        return " (before the first fault: clients connect, and partitions elect their first leaders)"
    since = period.outage_began - fault.ended
    if since <= _RECOVERY_S:
        return f" ({duration(since)} after the end of {fault.what}: nodes catch up, and partitions elect leaders)"
    return f" ({duration(since)} after the last fault, so it was not the cause: the machine may have been busy)"


def first_finding(result: CheckResult, history: Iterable[Operation] = ()) -> str:
    """Return the first finding of a checker, in one line."""
    findings = result.verdict.findings
    return shorten(as_sentence(findings[0], history).replace("\n", " "), LINE_WIDTH) if findings else ""


def as_sentence(finding: str, history: Iterable[Operation]) -> str:
    """Return a finding with the reads and writes of siblings in words. Other findings stay as they are."""
    text = finding
    for operation in history:
        if (phrase := _phrase(operation)) is not None:
            text = text.replace(str(operation), phrase)
    return finding if text == finding else f"{text[0].upper()}{text[1:]}."


def _phrase(operation: Operation) -> str | None:
    """Describe an operation of `chaos.models.causal_register`."""
    origin = f"by {operation.process} at {operation.invoked_at:.3f} s"
    match operation.kind, operation.input, operation.output:
        case "write" | "delete", (str(name), tuple(), *_), _:
            return f"the {operation.kind} of {name!r} {origin}"
        case "read", int(), tuple(versions) if all(isinstance(each, tuple) and each for each in versions):
            return f"the read {origin} (it found {' and '.join(repr(each[0]) for each in versions) or 'nothing'})"
    return None


def violation_title(condition: str) -> str:
    """Return `not linearizable`, or `violated: nothing acknowledged is lost`."""
    return f"not {condition}" if _ADJECTIVES.fullmatch(condition) else f"violated: {condition}"


def verdict_line(recording: Recording, figures: Figures) -> str:
    """Summarize the run in one line, which begins with `valid`, `INVALID` or `unknown`."""
    parts = [_answer_text(recording, figures)]
    if injected := [f"{name} ×{count}" for name, count in recording.injected if count]:
        parts.append(f"injected: {', '.join(injected)}")
    if missed := [name for name, count in recording.injected if not count]:
        parts.append(f"NOT injected: {', '.join(missed)}")
    return "; ".join(parts)


def _answer_text(recording: Recording, figures: Figures) -> str:
    relevant = [result for result in recording.check_results if result.verdict.answer is recording.answer]
    checks = ", ".join(dict.fromkeys(result.check for result in relevant))
    match recording.answer:
        case Answer.VALID if not relevant:
            return "unknown: nothing was checked"
        case Answer.VALID:
            lost = "" if figures.lost_writes is None else f", {figures.lost_writes:,} lost"
            return f"valid: {counted(figures.acknowledged_writes, 'acknowledged write')}{lost}"
        case Answer.INVALID:
            return f"INVALID: {violation_title(checks)}"
        case Answer.UNKNOWN:
            return f"unknown: {checks}: {first_finding(relevant[0])}".removesuffix(": ")
