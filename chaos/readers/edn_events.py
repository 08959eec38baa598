"""Histories as EDN maps, one event each: knossos files, and porcupine's key-value ones, under the rules of knossos.

``{:process 3, :type :invoke|:ok|:fail|:info, :f :read|:write|:cas|..., :value V}``, with `:key K` where there are
several objects. The maps are in one vector or list, or follow each other directly.

- `:fail` certainly did not happen, whatever the operation was.
- After `:info`, and without a completion, an operation may have happened.
- A completed `:read` with value nil is possible in any state, as in the source's model.
- Processes are integers, perhaps written as text or decimals ("0", 0.0), or names. A keyword (`:nemesis`) and a name
  that has only `:info` events are not clients.
- Registers start at 0 in the source's tests.
- An event whose value is a list of reads and writes (``[[:r :x nil] [:append :y 1]]``) belongs to a transaction,
  whatever its `:f`; elle's files also leave out `:f` or `:process`.
"""

import re
from collections.abc import Hashable

from chaos.history import Outcome
from chaos.readers.edn import EdnDocument, EdnError, hashable
from chaos.readers.reading import MalformedHistory, Pairing, ParsedHistory

_PARTS = ("r", "read", "w", "write", "append")
_INTEGER = re.compile(r"-?[0-9]{1,18}")
_COMPLETIONS = {":ok": "ok", ":fail": "fail", ":info": "info"}


def read(text: str) -> ParsedHistory:
    """Read all events. Raise MalformedHistory."""
    pairing = Pairing(interpret)
    line = 1
    try:
        for line, event in EdnDocument(text).events():
            if not isinstance(event, dict):
                raise MalformedHistory(line, f"an event is a map, not {event!r:.60}")
            add_event(pairing, event, line)
    except EdnError as error:
        raise MalformedHistory(error.line, str(error)) from error
    except RecursionError as error:
        raise MalformedHistory(line, "the nesting is too deep") from error
    return pairing.reading("EDN events", start=0)


def add_event(pairing: Pairing, event: dict[Hashable, object], line: int) -> None:
    """Read one event. Raise MalformedHistory."""
    value = hashable(event.get(":value"))
    is_transaction = _has_parts(value)
    for wanted in (":type",) if is_transaction else (":process", ":type", ":f"):
        if wanted not in event:
            raise MalformedHistory(line, f"an event needs {wanted}")
    process = _process(event.get(":process", 0), line)
    type_ = event[":type"]
    if not _is_client(process) or (isinstance(process, str) and type_ == ":info" and not pairing.is_busy(process)):
        pairing.skip("events of processes that are not clients", line)
        return
    kind = "txn" if is_transaction else str(event[":f"]).removeprefix(":")
    if type_ == ":invoke":
        request = (None, None) if kind == "cas" and value is None else value
        pairing.invoke(process, kind, hashable(event.get(":key")), request, line)
    elif type_ in _COMPLETIONS:
        pairing.complete(process, kind, _COMPLETIONS[str(type_)], value, line)
    else:
        raise MalformedHistory(line, f"an event is an :invoke, :ok, :fail or :info, not {type_}")


def _process(given: object, line: int) -> Hashable:
    """A number, however it is written, or a name. Raises MalformedHistory."""
    if isinstance(given, float):
        if not given.is_integer():
            raise MalformedHistory(line, f"a process is a whole number or a name, not {given}")
        return int(given)
    return int(given) if isinstance(given, str) and _INTEGER.fullmatch(given) else hashable(given)


def _is_client(process: Hashable) -> bool:
    if isinstance(process, str):
        return not process.startswith(":") and process != "nemesis"
    return isinstance(process, int) and not isinstance(process, bool)


def _has_parts(value: Hashable) -> bool:
    return isinstance(value, tuple) and bool(value) and all(_is_part(part) for part in value)


def _is_part(part: Hashable) -> bool:
    return isinstance(part, tuple) and len(part) == 3 and str(part[0]).removeprefix(":") in _PARTS


def interpret(kind: str, request: Hashable, type_: str, value: Hashable) -> tuple[Outcome, Hashable]:
    """Return outcome and output of a completion, by the rules in the module docstring."""
    if type_ == "fail":
        return Outcome.FAILED, None
    if type_ == "info" or (kind == "read" and value is None):
        return Outcome.UNKNOWN, None
    return Outcome.OK, {"cas": True, "write": None}.get(kind, value)
