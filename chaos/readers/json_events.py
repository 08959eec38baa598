"""Jepsen's events as JSON objects, in one array or one after the other, under the rules of `edn_events`.

``{"type": "invoke", "f": "txn", "process": 0, "value": [["w", "x", 2]]}``
"""

from collections.abc import Hashable

from chaos.readers.edn import hashable
from chaos.readers.edn_events import add_event, interpret
from chaos.readers.json_lines import documents
from chaos.readers.reading import MalformedHistory, Pairing, ParsedHistory


def read(text: str) -> ParsedHistory:
    """Read all events. Raise MalformedHistory."""
    pairing = Pairing(interpret)
    for line, event in documents(text):
        if not isinstance(event, dict):
            raise MalformedHistory(line, f"an event is an object, not {event!r:.60}")
        named: dict[Hashable, object] = {f":{name}": _to_tuples(value) for name, value in event.items()}
        if "type" in event:
            named[":type"] = f":{event['type']}"
        add_event(pairing, named, line)
    return pairing.reading("JSON events", start=0)


def _to_tuples(value: object) -> object:
    """Convert lists to tuples at all levels, as the EDN reader does."""
    if isinstance(value, list):
        return tuple(_to_tuples(item) for item in value)
    return hashable({key: _to_tuples(item) for key, item in value.items()}) if isinstance(value, dict) else value
