"""Adds an exported CRDT to the value of its key, in leaderless and multi-leader mode.

The rule is the same in both. A key without a value gets the exported one. A value that equals the exported one, or
descends from it, stays. Any other is merged with it if the exported dots can be kept, and otherwise the import is
refused: under new dots, two exports of one counter would add up.

A multileader partition can keep no dots from elsewhere, because its vector stands for the contexts of all keys. A
leaderless key can keep all but those of leader mode, where every value has the same actor and counts from 1.
"""

from hashlib import blake2s

from kvstore.clocks.causality import Context, descends, joined
from kvstore.clocks.encoding import encode_context
from kvstore.core.errors import InvalidRequest
from kvstore.core.text_format import quoted
from kvstore.crdt.data_types import Dot
from kvstore.crdt.deltas import covering_context, with_single_dot
from kvstore.crdt.maps import Fields, fields_value
from kvstore.crdt.state import State, decode, merged
from kvstore.replication.crdt.ordered_updates import LEADER


def imported_under_dot(key: bytes, present: State, exported: Fields, dot: Dot) -> Fields:
    """Return the value after an import that keeps none of the exported dots. Raises InvalidRequest."""
    if present.is_empty:
        return with_single_dot(exported, dot)
    dots = covering_context(exported)
    is_own = LEADER not in dots and descends(present.seen, dots)
    if is_own or fields_value(exported) == fields_value(present.fields):
        return present.fields
    raise InvalidRequest(
        f"{quoted(key)} has another value, which cannot be merged with this one from another keyspace; nothing was "
        "written. Delete the key first, or import into another keyspace",
        key=key,
    )


def imported_with_history(key: bytes, present: State, data: bytes) -> State:
    """Return the state after an import that keeps the exported dots if it can. Raises InvalidRequest or Corruption."""
    exported = decode(data)
    was_deleted = present.is_empty and not present.seen.keys().isdisjoint(exported.seen)
    if _has_unique_dots(exported) and not was_deleted:
        return merged(present, exported)
    actor = _actor_for(data, present.seen)
    fields = imported_under_dot(key, present, exported.fields, (actor, 1))
    if not present.is_empty:
        return present
    history = {each: counter for each, counter in exported.seen.items() if each != LEADER}
    return State({**joined(present.seen, history), actor: 1}, fields)


def _has_unique_dots(exported: State) -> bool:
    return LEADER not in exported.seen


def _actor_for(data: bytes, seen: Context) -> int:
    """Return an actor for an imported value. Replicas that each execute the same import choose the same one, so that a
    counter does not count twice. After a delete it is another one.
    """
    return derived_actor(encode_context(seen) + data)


def derived_actor(seed: bytes) -> int:
    """Return an actor that depends only on these bytes."""
    return int.from_bytes(blake2s(seed, digest_size=8).digest()) >> 1 | 1
