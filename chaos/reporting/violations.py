"""Selects for each violated check one smallest example: the few operations and faults that explain it.

A counterexample (`chaos.checkers.verdict`) contains the operation that does not fit. Checkers without one name
operations in their findings, which `findings` looks up in the history.
"""

import re
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass

from chaos import availability
from chaos.checkers.isolation.versions import Anomaly
from chaos.checkers.verdict import Answer, Counterexample, Verdict
from chaos.history import Operation, Outcome
from chaos.models.register import is_write, written_value
from chaos.recording import CheckResult, FaultInterval, Recording
from chaos.reporting.examples import Example
from chaos.reporting.findings import FindingReader
from chaos.reporting.formatting import counted, format_request, format_result, format_value
from chaos.reporting.missing_writes import explain_missing_write
from chaos.reporting.replaced_writes import explain_replaced_write

OPERATIONS_MAX = 8
"""Maximum number of operations in an example, unless more are blamed."""
_FAULTS_MAX = 4
_STATES_MAX = 3
_CONTEXT_MAX = 3
_COMPARED_MAX = 2_000
"""The smallest example is chosen among this many findings."""
_SHORT_CYCLE = 3
_REGISTER = frozenset({"get", "read", "put", "write", "delete", "cas"})
_MEMBER = re.compile(r"(T\d+) is (\[.*)")
_LINK = re.compile(r"(T\d+) before (T\d+) \(\w+\): (.*)")
_NUMBERED = re.compile(r"\bT(\d+)\b( \()?")
"""A causal transaction. The brackets follow those that the finding is about."""


@dataclass(frozen=True, slots=True)
class ViolationContext:
    """A violated check, and one example."""

    check: str
    count: str
    """How often the check is violated, in words."""
    sentences: tuple[str, ...]
    steps: tuple[str, ...]
    """The links of a cycle of transactions."""
    operations: tuple[Operation, ...]
    """In order of invocation."""
    blamed: frozenset[Operation]
    """The operations that do not fit."""
    concurrent: frozenset[Operation]
    """The operations open at that moment, which could have explained the result and do not."""
    left_out: frozenset[int]
    """Indexes before which other operations of the key are left out."""
    names: Mapping[Operation, str]
    """The names of transactions in the sentences and steps."""
    faults: tuple[FaultInterval, ...]
    """The faults that were active during the operations."""


def violations_of(recording: Recording) -> tuple[ViolationContext, ...]:
    """Return one violation for each failed check, with different examples as far as there are any."""
    failed = [result for result in recording.check_results if result.verdict.answer is Answer.INVALID]
    if not failed:
        return ()
    reader = FindingReader(recording.history)

    violations = []
    shown: set[Operation] = set()
    for result in failed:
        example = _example_of(result.verdict, reader, recording, shown)
        shown.update(example.blamed, example.context)
        violations.append(_with_context(result, example, recording))
    return tuple(violations)


def count_of(verdict: Verdict) -> str:
    """Return how often a check is violated: `75 writes lost`, `3 violations`."""
    if verdict.lost_writes:
        return f"{counted(verdict.lost_writes, 'write')} lost"
    found = counted(len(verdict.findings), "violation")
    # These checkers stop at the first violation of a key, or of a kind.
    is_lower_bound = verdict.counterexample is not None or hasattr(verdict, "anomalies")
    return f"at least {found}" if is_lower_bound else found


def _example_of(verdict: Verdict, reader: FindingReader, recording: Recording, shown: set[Operation]) -> Example:
    anomalies = [anomaly for anomaly in getattr(verdict, "anomalies", ()) if str(anomaly) in verdict.findings]
    if verdict.counterexample is not None:
        return _from_counterexample(verdict.counterexample, recording.history)
    if anomalies:
        return _from_anomalies(anomalies, reader)
    if verdict.findings:
        new = [each for each in verdict.findings[:_COMPARED_MAX] if shown.isdisjoint(reader.operations_in(each))]
        return _from_findings(new or verdict.findings, reader, recording.history)
    return Example([])


def _with_context(result: CheckResult, example: Example, recording: Recording) -> ViolationContext:
    chosen = list(dict.fromkeys((*example.blamed, *example.context, *example.concurrent)))
    chosen = chosen[: max(OPERATIONS_MAX, len(example.blamed))]
    operations = sorted(chosen, key=lambda operation: operation.invoked_at)
    return ViolationContext(
        check=result.check,
        count=count_of(result.verdict),
        sentences=tuple(example.sentences),
        steps=tuple(example.steps),
        operations=tuple(operations),
        blamed=frozenset(example.blamed),
        concurrent=frozenset(example.concurrent) - frozenset(example.context),
        left_out=_gaps(operations, recording.history),
        names=example.names,
        faults=_faults_during(operations, recording.faults),
    )


def _gaps(operations: Sequence[Operation], history: Sequence[Operation]) -> frozenset[int]:
    """Return the indexes of the operations before which others of their key are left out."""
    keys = {operation.key for operation in operations}
    if len(keys) != 1 or None in keys:
        return frozenset()
    places = {operation: place for place, operation in enumerate(each for each in history if each.key in keys)}
    order = [places.get(operation, 0) for operation in operations]
    return frozenset(index for index in range(1, len(order)) if order[index] - order[index - 1] > 1)


def _faults_during(operations: Sequence[Operation], faults: Sequence[FaultInterval]) -> tuple[FaultInterval, ...]:
    if not operations:
        return ()
    since = operations[0].invoked_at
    until = max(operation.returned_at or operation.invoked_at for operation in operations)
    active = [fault for fault in faults if fault.began <= until and (fault.ended is None or fault.ended >= since)]
    return tuple(active[-_FAULTS_MAX:])


# --- from a counterexample --------------------------------------------------------------------------------------------


def _from_counterexample(counterexample: Counterexample, history: Sequence[Operation]) -> Example:
    stuck = counterexample.stuck
    of_key = [operation for operation in history if operation.key == counterexample.key]
    origin = _writer(stuck.output, of_key) if stuck.kind in ("get", "read") else None
    possible = (_writer(state, of_key) for state in counterexample.states[:_STATES_MAX])
    writers = [writer for writer in possible if writer is not None]

    # The last operation that fits shows the state, also if that is the absence of a value.
    latest = counterexample.placed[-1:] if writers else counterexample.placed[-_CONTEXT_MAX:]
    open_writes = [operation for operation in counterexample.concurrent if availability.is_write(operation)]
    open_writes.sort(key=lambda operation: -operation.invoked_at)
    return Example(
        _sentences(counterexample, origin, writers),
        blamed=[stuck],
        context=[*([] if origin is None else [origin]), *writers, *latest],
        concurrent=open_writes[:_CONTEXT_MAX],
    )


def _sentences(counterexample: Counterexample, origin: Operation | None, writers: Sequence[Operation]) -> list[str]:
    stuck = counterexample.stuck
    states = counterexample.states
    key = format_value(counterexample.key)
    sentences = [f"The {format_request(stuck)} of key {key} by {stuck.process} returned {format_result(stuck)}."]
    if origin is not None and stuck.returned_at is not None and origin.invoked_at > stuck.returned_at:
        sentences.append(f"That value was only written later, by {_format_writer(origin)}.")
    elif origin is not None:
        sentences.append(f"That value was written by {_format_writer(origin)} and had been replaced since.")

    if len(states) == 1:
        by = f", written by {_format_writer(writers[0])}" if writers else ""
        sentences.append(f"By then the key could only hold {format_value(states[0])}{by}.")
    elif states:
        held = " or ".join(format_value(state) for state in states[:_STATES_MAX])
        rest = f" or one of {len(states) - _STATES_MAX} others" if len(states) > _STATES_MAX else ""
        sentences.append(f"By then the key could only hold {held}{rest}, whatever the order of all operations before.")

    if others := len(counterexample.concurrent):
        explain = "does not explain it" if others == 1 else "do not explain it either"
        sentences.append(f"{counted(others, 'operation')} open at the same time {explain}.")
    return sentences


def _format_writer(write: Operation) -> str:
    """Return the client that wrote a value, and when the write was certain."""
    known = f"at {write.invoked_at:.3f} s, without a response"
    return f"{write.process} ({known if write.returned_at is None else f'acknowledged at {write.returned_at:.3f} s'})"


def _writer(value: Hashable, of_key: Sequence[Operation]) -> Operation | None:
    """Return the write of a value, if the key is a register and the value was written."""
    if value is None or any(operation.kind not in _REGISTER for operation in of_key):
        return None
    writes = (operation for operation in of_key if is_write(operation) and operation.outcome is not Outcome.FAILED)
    return next((write for write in writes if written_value(write) == value), None)


# --- from the anomalies of transactions -------------------------------------------------------------------------------


def _from_anomalies(anomalies: Sequence[Anomaly], reader: FindingReader) -> Example:
    def difficulty(anomaly: Anomaly) -> float:
        """A short cycle explains itself best, and a long one worst."""
        return sum(_MEMBER.match(line) is not None for line in anomaly.description) or _SHORT_CYCLE + 0.5

    anomaly = min(anomalies, key=difficulty)
    first, *details = anomaly.description
    blamed = reader.operations_in("\n".join(anomaly.description))
    members = [found for line in details if (found := _MEMBER.match(line))]
    if not members:
        sentences = [reader.as_sentence(f"{first} (anomaly {anomaly.name})")]
        return Example(sentences, blamed, steps=[reader.in_words(" ".join(line.split())) for line in details])

    names = {operation: found[1] for found in members for operation in reader.operations_in(found[2])}
    steps = [_link_in_words(line) for line in details if not _MEMBER.match(line)]
    sentence = (
        f"These {first.partition(',')[0]} took effect, but no order of them explains what they read, because each "
        f"must come before the next and the last before the first (anomaly {anomaly.name})."
    )
    return Example([sentence], blamed, steps=steps, names=names)


def _link_in_words(line: str) -> str:
    found = _LINK.match(line)
    if found is None:
        return line
    before, after, reason = found.groups()
    reason = reason.replace("the first", before).replace("the second", after)
    reason = re.sub(r"^(.*) was read before (.*) was written", rf"{before} read \1 without the \2 of {after}", reason)
    return f"{before} must come before {after}: {reason}."


# --- from findings ----------------------------------------------------------------------------------------------------


def _from_findings(findings: Sequence[str], reader: FindingReader, history: Sequence[Operation]) -> Example:
    def size(finding: str) -> tuple[bool, int, float]:
        """Of equally small findings the earliest counts, because later ones may only be its consequences."""
        named = reader.operations_in(finding)
        return not named, len(named), max((operation.invoked_at for operation in named), default=0)

    finding = min(findings[:_COMPARED_MAX], key=size)
    named = reader.operations_in(finding)
    if example := explain_missing_write(finding, named, history) or explain_replaced_write(finding, named, history):
        return example

    sentences = [reader.as_sentence(finding)]
    if not named:
        return _with_numbered_transactions(sentences, finding, history)
    return Example(sentences, named, _before(named[0], history) if len(named) == 1 else [])


def _with_numbered_transactions(sentences: list[str], finding: str, history: Sequence[Operation]) -> Example:
    """Return an example with the reads and commits of the causal transactions that a finding mentions."""
    mentions = _NUMBERED.findall(finding)
    mentioned = {int(number) for number, _ in mentions}
    subjects = {int(number) for number, bracket in mentions if bracket}
    blamed: list[Operation] = []
    context: list[Operation] = []
    names = {}
    for operation in history:
        match operation.kind, operation.input:
            case "read" | "write", (int(number), *_) if number in mentioned:
                names[operation] = f"T{number}"
                is_blamed = number in subjects and (operation.kind == "read") == (len(subjects) == 1)
                (blamed if is_blamed else context).append(operation)
    if names:
        sentences = [*sentences, "Each transaction writes its own number as the value."]
    return Example(sentences, blamed, context, names=names)


def _before(blamed: Operation, history: Sequence[Operation]) -> list[Operation]:
    """Return the previous operation of the same kind and key, and the writes since, the latest first."""
    related = [each for each in history if each.key in (blamed.key, None) and each.outcome is Outcome.OK]
    alike = [each for each in related if (each.kind, each.key) == (blamed.kind, blamed.key)]
    previous = [each for each in alike if (each.returned_at or 0) < blamed.invoked_at][-1:]

    since = previous[0].invoked_at if previous else 0
    until = blamed.returned_at or blamed.invoked_at
    writes = [each for each in related if availability.is_write(each) and since <= (each.returned_at or 0) <= until]
    return [*previous, *reversed(writes)]
