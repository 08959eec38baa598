"""Our own recordings: JSON lines of operations or events, as `chaos.history` describes and writes them.

The same objects are accepted in an array and indented, as other programs rewrite them.

Other facts of a run (`chaos.recording_files`) may stand between them, and are skipped here.
"""

import json
import re
from collections.abc import Hashable, Iterator
from dataclasses import replace

from chaos.history import Instant, Operation, Outcome, decoded
from chaos.readers.reading import MalformedHistory, ParsedHistory

_BETWEEN = re.compile(r"[\s,\[\]]*")


def documents(text: str) -> Iterator[tuple[int, object]]:
    """Each value, and the line where it begins. Raises MalformedHistory where the text is no JSON, or is cut."""
    decoder = json.JSONDecoder()
    line = 1
    counted = 0
    offset = _after_space(text, 0)
    while offset < len(text):
        line = line + text.count("\n", counted, offset)
        counted = offset
        try:
            value, end = decoder.raw_decode(text, offset)
        except json.JSONDecodeError as error:
            raise MalformedHistory(line, f"not JSON: {error.msg}") from error
        except (ValueError, RecursionError) as error:
            raise MalformedHistory(line, "a number is too long, or the nesting too deep") from error
        yield line, value
        offset = _after_space(text, end)
    if text.lstrip().startswith("[") and not text.rstrip().endswith("]"):
        raise MalformedHistory(text.count("\n") + 1, "the array is never closed: the file is cut short")


def _after_space(text: str, offset: int) -> int:
    between = _BETWEEN.match(text, offset)
    assert between is not None, "it matches nothing, too"
    return between.end()


_OPERATION_FIELDS = {"process", "kind", "key", "input", "output", "invoked_at", "returned_at", "outcome"}
_INVOKE_FIELDS = {"event", "id", "process", "kind", "key", "input", "at"}
_COMPLETION_FIELDS = {"event", "id", "at"}
_OTHER_RECORDS = {"recording", "fault", "judgement"}


def read(text: str) -> ParsedHistory:
    """Read operations and events. Raise MalformedHistory also for gaps, which our own recordings never have.

    The last line may be cut short without a newline, as a killed recorder leaves it. It is then skipped, with a note.
    """
    operations: list[Operation] = []
    lines: list[int] = []
    open_operations: dict[object, int] = {}
    notes: tuple[str, ...] = ()
    cut = _cut_line(text)
    for number, fields in documents(text.removesuffix(cut)):
        try:
            _add_line(fields, operations, lines, open_operations, number)
        except (ValueError, TypeError, RecursionError) as error:
            raise MalformedHistory(number, str(error)) from error
    if cut:
        notes = (f"the last line (line {text.count(chr(10)) + 1}) is cut short, ignored",)
    lacks_operation = bool(cut) and not cut.startswith('{"event"')
    return ParsedHistory(
        "JSON lines", tuple(operations), tuple(lines), None, notes, not lacks_operation, lacks_operation
    )


def _cut_line(text: str) -> str:
    """The last line if it is the beginning of an object, else nothing."""
    last = text.rpartition("\n")[2]
    if not last.startswith("{") or text.lstrip().startswith("["):
        return ""
    try:
        json.loads(last)
    except (ValueError, RecursionError) as error:
        return last if isinstance(error, json.JSONDecodeError) else ""
    return ""


def _add_line(
    fields: object,
    operations: list[Operation],
    lines: list[int],
    open_operations: dict[object, int],
    number: int,
) -> None:
    if not isinstance(fields, dict):
        raise ValueError("an operation or event is a JSON object")
    if "event" not in fields:
        if _OTHER_RECORDS.isdisjoint(fields):
            operations.append(operation_from(fields))
            lines.append(number)
    elif fields["event"] == "invoke":
        _require(fields, _INVOKE_FIELDS)
        open_operations[_id(fields)] = len(operations)
        at = _instant(fields["at"])
        invocation = decoded(fields["process"]), str(fields["kind"]), decoded(fields["key"]), decoded(fields["input"])
        operations.append(Operation(*invocation, None, at, None, Outcome.UNKNOWN, is_final=fields.get("final") is True))
        lines.append(number)
    else:
        _require(fields, _COMPLETION_FIELDS)
        index = open_operations.pop(_id(fields), None)
        if index is None:
            raise ValueError(f"operation {fields['id']} is not open")
        operations[index] = _completed(operations[index], fields)


def operation_from(fields: dict[str, object]) -> Operation:
    """Return the operation that `chaos.history.fields_of` encoded. Raise ValueError if the fields are invalid."""
    _require(fields, _OPERATION_FIELDS)
    returned_at = fields["returned_at"]
    return Operation(
        decoded(fields["process"]),
        str(fields["kind"]),
        decoded(fields["key"]),
        decoded(fields["input"]),
        decoded(fields["output"]),
        _instant(fields["invoked_at"]),
        None if returned_at is None else _instant(returned_at),
        Outcome(fields["outcome"]),
        decoded(fields.get("receipt")),
        fields.get("final") is True,
    )


def _completed(operation: Operation, fields: dict[str, object]) -> Operation:
    outcome = Outcome(fields["event"])
    returned_at = None if outcome is Outcome.UNKNOWN else _instant(fields["at"])
    output = decoded(fields.get("output"))
    receipt = decoded(fields.get("receipt"))
    return replace(operation, output=output, returned_at=returned_at, outcome=outcome, receipt=receipt)


def _require(fields: dict[str, object], wanted: set[str]) -> None:
    missing = sorted(wanted - fields.keys())
    if missing:
        raise ValueError(f"missing {', '.join(missing)}")


def _id(fields: dict[str, object]) -> Hashable:
    return decoded(fields["id"])


def _instant(value: object) -> Instant:
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise ValueError(f"a time is a number, not {value!r}")
    return value
