"""Lets errors name the fields and calls of `kv.proto`. Nodes and the caller's client advise those of Python."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kvstore.core.errors import InvalidRequest, KvError

_PHRASES: Final = {
    'ask for level="causal"': 'set isolation to "causal"',
    "the level causal is for": "the isolation causal is for",
    "leave the level out": "leave isolation empty",
    "a write with a level needs": "a write with an isolation needs",
    "update them, as counter(key).add(1) or set(key).add(element) do": "change them with Update or Increment",
    "call expire for a ttl": "call Expire for a ttl",
    "ask for a number of replicas, quorum or all": "set write_quorum, ACKS_MAJORITY or ACKS_ALL",
    "ask for a number of replicas, one, quorum or all": "set read_quorum instead of level",
    "keeps no hints: ask for one, quorum or all": "keeps no hints: leave sloppy out",
    "ask for read=one, or set no level": "leave level and read_quorum out",
    "delete_range takes a prefix, start and end, or everything=True": "set one of prefix, start and end, or everything",
    "ask for all keys with everything=True": "set everything for all keys",
    "a value gets a ttl, gets a time of expiry, or keeps its expiry": "ttl_ms and expires_ms exclude each other",
}
_UNKNOWN_ISOLATION: Final = re.compile(r"^level(?= .* does not exist)")


def reworded(error: KvError) -> KvError:
    """Change the message of an error in place, and return the error."""
    if isinstance(error, InvalidRequest):
        message = _UNKNOWN_ISOLATION.sub("isolation", str(error))
        for python, proto in _PHRASES.items():
            message = message.replace(python, proto)
        error.args = (message,)
    return error


@contextmanager
def rewording_errors() -> Iterator[None]:
    try:
        yield
    except KvError as error:
        reworded(error)
        raise
