"""Recording files: JSON lines with the facts of a run, then its faults, its check results and its operations.

The operations have the format of every history (`chaos.history`), so that `kvstore chaos check` reads these files
too:

    ``{"recording": 1, "world": "live", "mode": "leader", "workload": "register", "seed": 7, "excused": {}, …}``
    ``{"fault": "Crash", "nodes": ["n1"], "began": 2.5, "ended": 4.0, "detail": "kill -9"}``
    ``{"judgement": "linearizable", "key": null, "answer": "valid", "findings": [], "steps": 812}``
    ``{"process": "c1", "kind": "put", …}``
"""

import json
from collections.abc import Hashable, Iterable, Iterator
from pathlib import Path
from typing import Any

import msgspec

from chaos.checkers.excuses import Excused, Reason
from chaos.checkers.isolation.check import IsolationVerdict
from chaos.checkers.isolation.versions import Anomaly
from chaos.checkers.verdict import Answer, Checked, Counterexample, Verdict
from chaos.history import Operation, decoded, encoded, fields_of, to_json_lines
from chaos.readers.json_lines import operation_from
from chaos.readers.reading import MalformedHistory
from chaos.recording import CheckResult, FaultInterval, Recording

FORMAT = 1
_FACTS = ("world", "mode", "workload", "seed", "again", "began_at", "seconds")
Fields = dict[str, Any]


def save(recording: Recording, path: Path) -> None:
    """Write a recording to a file, replacing the file if it exists."""
    with path.open("w", encoding="utf-8") as file:
        file.writelines(f"{line}\n" for line in lines_of(recording))


def load(path: Path) -> Recording:
    """Read a recording from a file. Raises MalformedHistory, with the line, if the file is not a complete recording."""
    with path.open(encoding="utf-8") as file:
        return recording_from(file)


def is_recording(line: str) -> bool:
    """Return whether a file that begins with this line is a recording, not just a history."""
    return line.startswith('{"recording":')


def lines_of(recording: Recording) -> Iterator[str]:
    """Yield the lines of the file, without newlines."""
    facts = {name: getattr(recording, name) for name in _FACTS}
    facts["injected"] = dict(recording.injected)
    facts["excused"] = dict(recording.excused)
    yield json.dumps({"recording": FORMAT, **facts, "nodes": recording.nodes, "notes": recording.notes})
    for interval in recording.faults:
        fields = {"fault": interval.what, "nodes": interval.nodes, "began": interval.began, "ended": interval.ended}
        yield json.dumps(fields | {"detail": interval.detail} | ({"rates": interval.rates} if interval.rates else {}))
    for result in recording.check_results:
        fields = {"judgement": result.check, "key": encoded(result.key)}
        fields |= {"keyspace": result.keyspace} if result.keyspace else {}
        yield json.dumps(fields | _verdict_fields(result.verdict))
    yield from to_json_lines(recording.history)


def recording_from(lines: Iterable[str]) -> Recording:
    """Parse the lines that `lines_of` produced. Raises MalformedHistory."""
    facts: Fields = {}
    faults: list[FaultInterval] = []
    results: list[CheckResult] = []
    history: list[Operation] = []

    for number, line in enumerate(lines, start=1):
        try:
            fields = json.loads(line)
            if number == 1:
                facts = _facts(fields)
            elif "fault" in fields:
                faults.append(_interval(fields))
            elif "judgement" in fields:
                results.append(_check_result(fields))
            else:
                history.append(operation_from(fields))
        except (ValueError, TypeError, KeyError, RecursionError) as error:
            raise MalformedHistory(number, f"not a line of a recording: {error}") from error

    if not facts:
        raise MalformedHistory(1, "the file is empty")
    return Recording(**facts, history=tuple(history), faults=tuple(faults), check_results=tuple(results))


def _facts(fields: object) -> Fields:
    if not isinstance(fields, dict) or fields.get("recording") != FORMAT:
        raise ValueError(f"a recording begins with its facts, in format {FORMAT}")
    names = {name: fields[name] for name in _FACTS}
    names["injected"] = tuple(dict(fields.get("injected", {})).items())
    return names | {"nodes": tuple(fields["nodes"]), "notes": tuple(fields["notes"])}


def _interval(fields: Fields) -> FaultInterval:
    return FaultInterval(
        what=fields["fault"],
        nodes=tuple(fields["nodes"]),
        began=fields["began"],
        ended=fields["ended"],
        detail=fields["detail"],
        rates=fields.get("rates", ""),
    )


def _check_result(fields: Fields) -> CheckResult:
    return CheckResult(
        check=fields["judgement"],
        verdict=_verdict(fields),
        key=decoded(fields["key"]),
        keyspace=fields.get("keyspace", ""),
    )


# --- verdicts ---------------------------------------------------------------------------------------------------------


def _verdict_fields(verdict: Verdict) -> Fields:
    fields: Fields = {"answer": verdict.answer.value, "findings": verdict.findings, "steps": verdict.steps}
    if verdict.excused:
        fields["excused"] = sorted(verdict.excused)
    if verdict.lost_writes is not None:
        fields["lost_writes"] = verdict.lost_writes
    if verdict.checked is not None:
        fields["checked"] = [verdict.checked.count, verdict.checked.noun]
    if isinstance(verdict, IsolationVerdict):
        fields["anomalies"] = [[anomaly.name, anomaly.description] for anomaly in verdict.anomalies]
    if (counterexample := verdict.counterexample) is not None:
        fields["story"] = {
            "key": encoded(counterexample.key),
            "placed": [fields_of(operation) for operation in counterexample.placed],
            "states": [_state_fields(state) for state in counterexample.states],
            "stuck": fields_of(counterexample.stuck),
            "concurrent": [fields_of(operation) for operation in counterexample.concurrent],
        }
    return fields


def _verdict(fields: Fields) -> Verdict:
    counterexample = fields.get("story")
    common = (
        Answer(fields["answer"]),
        tuple(fields["findings"]),
        _counterexample(counterexample) if counterexample else None,
        fields["steps"],
    )
    checked = Checked(*msgspec.convert(fields["checked"], tuple[int, str])) if "checked" in fields else None
    if "anomalies" not in fields:
        excused = frozenset(Excused(Reason(reason), subject) for reason, subject in fields.get("excused", ()))
        return Verdict(*common, excused=excused, lost_writes=fields.get("lost_writes"), checked=checked)
    anomalies = tuple(Anomaly(name, tuple(lines)) for name, lines in fields["anomalies"])
    return IsolationVerdict(*common, anomalies=anomalies, checked=checked)


def _counterexample(fields: Fields) -> Counterexample:
    return Counterexample(
        key=decoded(fields["key"]),
        placed=tuple(map(operation_from, fields["placed"])),
        states=tuple(map(_state, fields["states"])),
        stuck=operation_from(fields["stuck"]),
        concurrent=tuple(map(operation_from, fields["concurrent"])),
    )


def _state_fields(state: Hashable) -> object:
    """Return a state of a model as JSON. Unlike the fields of operations, it may be a set."""
    return {"set": sorted(map(encoded, state), key=json.dumps)} if isinstance(state, frozenset) else encoded(state)


def _state(value: Any) -> Hashable:
    if isinstance(value, dict) and value.keys() == {"set"}:
        return frozenset(map(decoded, value["set"]))
    return decoded(value)
