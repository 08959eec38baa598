"""Selects from thousands of operations the few that explain a violation.

A counterexample (`chaos.checkers.verdict`) contains the operation that does not fit. Checkers without one mention
operations in their findings, in the format of `Operation`, with interval and process; these are looked up in the
history.
"""

import re
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from chaos.checkers.isolation.versions import Anomaly
from chaos.checkers.verdict import Answer, Counterexample
from chaos.history import Operation, Outcome
from chaos.models.register import is_write, written_value
from chaos.recording import CheckResult, Recording
from chaos.reporting.formatting import as_sentence, counted, format_request, format_result, format_value

OPERATIONS_MAX = 18
"""Maximum number of operations in the chart and its table."""
_STATES_MAX = 5
_OPEN_MAX = 4
_REGISTER = frozenset({"get", "read", "put", "write", "delete", "cas"})
_NAMED = re.compile(r"(?:^(T\d+) is )?(\[[^\s\]]+, [^\s\]]+\] process [^:]+:)", re.MULTILINE)
_KEY = re.compile(r"key (.+?)(?::| holds| )")


@dataclass(frozen=True, slots=True)
class ViolationContext:
    """The operations on one key around a violation."""

    check: str
    sentences: tuple[str, ...]
    """The violation in sentences."""
    operations: tuple[Operation, ...]
    """In order of invocation."""
    blamed: frozenset[Operation]
    """The operations that do not fit."""
    concurrent: frozenset[Operation]
    """The operations open at that moment, which could have explained the result and do not."""
    left_out: frozenset[int]
    """Indexes before which other operations are left out."""
    steps: tuple[str, ...] = ()
    """The explanation, step by step."""
    names: Mapping[Operation, str] = field(default_factory=dict)
    """The names of operations in `steps`."""


def violations_of(recording: Recording) -> tuple[ViolationContext, ...]:
    """Return one violation for each failed check, if its operations can be found."""
    violations = []
    for result in recording.check_results:
        if result.verdict.answer is not Answer.INVALID:
            continue
        counterexample = result.verdict.counterexample
        violation = (
            _from_findings(result, recording.history)
            if counterexample is None
            else _from_counterexample(result, counterexample, recording)
        )
        if violation is not None:
            violations.append(violation)
    return tuple(violations)


# --- from a counterexample --------------------------------------------------------------------------------------------


def _from_counterexample(result: CheckResult, counterexample: Counterexample, recording: Recording) -> ViolationContext:
    of_key = [operation for operation in recording.history if operation.key == counterexample.key]
    origin = _origin(counterexample.stuck, of_key)
    writers = [
        writer for state in counterexample.states[:_STATES_MAX] if (writer := _writer(state, of_key)) is not None
    ]
    known = [
        counterexample.stuck,
        *([] if origin is None else [origin]),
        *writers,
        *_latest(counterexample.concurrent),
    ]
    known += [operation for operation in reversed(counterexample.placed) if operation not in known]
    return _build(
        result.check,
        _sentences(counterexample, origin, writers),
        known[:OPERATIONS_MAX],
        of_key,
        blamed=frozenset({counterexample.stuck}),
        beside=frozenset(counterexample.concurrent),
    )


def _latest(operations: Sequence[Operation]) -> list[Operation]:
    """Return the operations that began last. Of those without a response only a few, since they may be long past."""
    latest = sorted(operations, key=lambda operation: -operation.invoked_at)
    answered_ones = [operation for operation in latest if operation.outcome is not Outcome.UNKNOWN]
    open_ones = [operation for operation in latest if operation.outcome is Outcome.UNKNOWN]
    return answered_ones[: OPERATIONS_MAX // 2] + open_ones[:_OPEN_MAX]


def _sentences(
    counterexample: Counterexample, origin: Operation | None, writers: Sequence[Operation]
) -> tuple[str, ...]:
    stuck = counterexample.stuck
    sentences = [
        f"The {format_request(stuck)} of key {format_value(counterexample.key)} by {stuck.process} "
        f"returned {format_result(stuck)}."
    ]
    if origin is not None:
        sentences.append(f"That value was written by {_format_writer(origin)} and had been replaced since.")
    if len(counterexample.states) == 1:
        by = f", written by {_format_writer(writers[0])}" if writers else ""
        sentences.append(f"By then the key could only hold {format_value(counterexample.states[0])}{by}.")
    elif counterexample.states:
        held = " or ".join(format_value(state) for state in counterexample.states[:_STATES_MAX])
        more = len(counterexample.states) - _STATES_MAX
        rest = f" or one of {more} others" if more > 0 else ""
        sentences.append(f"By then the key could only hold {held}{rest}, whatever the order of all operations before.")
    others = len(counterexample.concurrent)
    if others:
        explain = "does not explain it" if others == 1 else "do not explain it either"
        sentences.append(f"{counted(others, 'operation')} open at the same time {explain}.")
    else:
        sentences.append("No other operation was open at that time that could explain it.")
    return tuple(sentences)


def _format_writer(write: Operation) -> str:
    """Return the client that wrote a value, and when the write was certain."""
    known = f"at {write.invoked_at:.3f} s, without a response"
    return f"{write.process} ({known if write.returned_at is None else f'acknowledged at {write.returned_at:.3f} s'})"


def _origin(stuck: Operation, of_key: Sequence[Operation]) -> Operation | None:
    """Return the write of the value that a read returned."""
    return _writer(stuck.output, of_key) if stuck.kind in ("get", "read") else None


def _writer(value: Hashable, of_key: Sequence[Operation]) -> Operation | None:
    """Return the write of a value, if the key is a register and the value was written."""
    if value is None or any(operation.kind not in _REGISTER for operation in of_key):
        return None
    writes = (operation for operation in of_key if is_write(operation) and operation.outcome is not Outcome.FAILED)
    return next((write for write in writes if written_value(write) == value), None)


# --- from findings
# -----------------------------------------------------------------------------------------------------


def _from_findings(result: CheckResult, history: Sequence[Operation]) -> ViolationContext | None:
    findings = result.verdict.findings
    steps = _steps(result)
    names = {head: name or "" for name, head in _NAMED.findall("\n".join(steps or findings))}
    named = [operation for operation in history if _head(operation) in names] if names else []
    key = result.key if result.key is not None else _key_in(findings, history, named)
    of_key = [operation for operation in history if operation.key == key] if key is not None else named
    if not of_key:
        return None
    middle = max((operation.invoked_at for operation in named), default=of_key[-1].invoked_at)
    near = sorted(of_key, key=lambda operation: abs(operation.invoked_at - middle))
    known = [*named[-OPERATIONS_MAX:], *(operation for operation in near if operation not in named)]
    first = tuple(as_sentence(finding, of_key) for finding in findings[:1])
    violation = _build(result.check, first, known[:OPERATIONS_MAX], of_key, blamed=frozenset(named))
    # the chart shows which name stands for which operation
    sentences = tuple(step for step in steps if not _NAMED.match(step))
    return replace(violation, steps=sentences, names={one: names[_head(one)] for one in named if names[_head(one)]})


def _steps(result: CheckResult) -> tuple[str, ...]:
    """Return a transaction checker's explanation of its first anomaly."""
    anomalies: Sequence[Anomaly] = getattr(result.verdict, "anomalies", ())
    return anomalies[0].description[1:] if anomalies else ()


def _head(operation: Operation) -> str:
    """Return the beginning of an operation's text form, up to the process."""
    returned = "…" if operation.returned_at is None else operation.returned_at
    return f"[{operation.invoked_at}, {returned}] process {operation.process}:"


def _key_in(findings: Sequence[str], history: Iterable[Operation], named: Sequence[Operation]) -> Hashable:
    """Return the key of the first finding."""
    if named:
        return named[0].key
    found = _KEY.search(findings[0]) if findings else None
    if found is None:
        return None
    return next((operation.key for operation in history if repr(operation.key) == found[1]), None)


def _build(
    check: str,
    sentences: tuple[str, ...],
    known: Sequence[Operation],
    of_key: Sequence[Operation],
    *,
    blamed: frozenset[Operation],
    beside: frozenset[Operation] = frozenset(),
) -> ViolationContext:
    """Sort the selected operations, and mark where other operations of the key are left out."""
    operations = sorted(dict.fromkeys(known), key=lambda operation: operation.invoked_at)
    places = {operation: place for place, operation in enumerate(of_key)}
    left_out = frozenset(
        place
        for place, operation in enumerate(operations)
        if place and operation in places and places[operation] - places.get(operations[place - 1], -1) > 1
    )
    return ViolationContext(check, sentences, tuple(operations), blamed, beside, left_out)
