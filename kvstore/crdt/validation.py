"""Checks a whole CRDT that a client brings, as in an import: it must be a state that updates can produce.

`state.decode` checks only the form, because it runs for every stored value. Merges rely on more.
"""

from math import isfinite

from kvstore.clocks.causality import Context
from kvstore.core.errors import Corruption
from kvstore.crdt.data_types import Leaf
from kvstore.crdt.maps import Fields
from kvstore.crdt.state import State, decode
from kvstore.crdt.updates import METADATA_TYPES, Type


def checked_state(data: bytes) -> State:
    """Decode and check a state. Raises Corruption."""
    state = decode(data)
    check_actors(state)
    _check_fields(state.fields, state.seen)
    return state


def check_actors(state: State) -> None:
    """Check that a merge keeps all actors of the state; the result could not be encoded otherwise."""
    if min(state.seen, default=1) <= 0:
        raise Corruption("a damaged CRDT: the number of a writer is out of range")


def _check_fields(fields: Fields, seen: Context) -> None:
    for kind, store in fields.items():
        if kind == Type.EXPIRY:
            raise Corruption("a damaged CRDT: it contains an expiry, which a put takes as its ttl")
        if kind in METADATA_TYPES:
            raise Corruption("a damaged CRDT: it contains the metadata of a replica")
        if kind == Type.MAP:
            for below in store.values():
                if not below:
                    raise Corruption("a damaged CRDT: a field of a map has no value")
                _check_fields(below, seen)
        else:
            for leaf in store.values() if kind == Type.SET else [store]:
                _check_leaf(leaf, seen)


def _check_leaf(leaf: Leaf, seen: Context) -> None:
    for (actor, counter), payload in leaf.items():
        if not 0 < counter <= seen[actor]:
            raise Corruption("a damaged CRDT: its context does not cover one of its updates")
        if isinstance(payload, float) and not isfinite(payload):
            raise Corruption("a damaged CRDT: a maximum or minimum is no finite number")
