"""CRDT deltas: the change that one write made, for replicas that receive each write once and in causal order.

    between(before, after)   the removed and the added dots
    changed(fields, delta)   apply the same change to a state that has concurrent changes

A replica that receives a removal has received what is removed, and does not receive it again afterwards. So it needs no
record of removed dots, and a delta is as small as the write. (Baquero, Almeida and Shoker, "Making Operation-based
CRDTs Operation-based", 2014.)
"""

from collections.abc import Callable, Iterator
from itertools import chain
from typing import Final, NamedTuple

import msgspec

from kvstore.clocks.causality import Context
from kvstore.core.errors import Corruption, InvalidRequest, NumberOutOfRange
from kvstore.crdt.branches import Store, differing, with_stores
from kvstore.crdt.data_types import EMPTY_STORE, Dot, Leaf, counter_value, largest, smallest
from kvstore.crdt.maps import Fields, merged_fields, pack_fields, unpack_fields
from kvstore.crdt.updates import METADATA_TYPES, Type

EMPTY_CONTEXT: Final[Context] = {}
"""The context that covers nothing, and so removes nothing in a merge."""


class Delta(NamedTuple):
    """Removed and added dots with their payloads, in their places."""

    removed: Fields
    added: Fields


def between(before: Fields, after: Fields) -> Delta:
    """Return the change from `before` to `after`."""
    return Delta(without(before, after), without(after, before))


def changed(fields: Fields, delta: Delta) -> Fields:
    """Apply a change. Applying it twice has no further effect."""
    return merged_fields(without(fields, delta.removed), EMPTY_CONTEXT, delta.added, EMPTY_CONTEXT)


def without(fields: Fields, other: Fields) -> Fields:
    """Return the fields without the dots that `other` has in the same places.

    >>> without({1: {(7, 1): 5, (8, 1): 2}}, {1: {(7, 1): 5}})
    {1: {(8, 1): 2}}
    """
    if not other:
        return fields
    left = {}
    for kind, store in fields.items():
        rest = _store_without(kind, store, other.get(kind, EMPTY_STORE))
        if rest:
            left[kind] = rest
    return left


def _store_without(kind: int, store: Store, other: Store) -> Store:
    if not other:
        return store
    if kind not in (Type.SET, Type.MAP):
        return _leaf_without(store, other)
    rest_of = without if kind == Type.MAP else _leaf_without
    if len(other) < len(store) // 2:
        return with_stores(store, {name: rest_of(store[name], other[name]) for name in other if name in store})
    rests = ((name, rest_of(store[name], other.get(name, EMPTY_STORE))) for name in differing(store, other))
    return {name: rest for name, rest in rests if rest}


def _leaf_without(leaf: Leaf, other: Leaf) -> Leaf:
    return {dot: held for dot, held in leaf.items() if dot not in other}


def in_empty_places(added: Fields, fields: Fields) -> Fields:
    """Return the added content whose set element or field has no dot in `fields`. Counters and metadata are left out.

    >>> in_empty_places({2: {"milk": {(7, 1): True}, "tea": {(7, 1): True}}}, {2: {"tea": {(8, 1): True}}})
    {2: {'milk': {(7, 1): True}}}
    """
    found: Fields = {}
    for kind, store in added.items():
        there = fields.get(kind, EMPTY_STORE)
        if kind == Type.MAP:
            below = {name: in_empty_places(each, there.get(name, EMPTY_STORE)) for name, each in store.items()}
            found[kind] = {name: each for name, each in below.items() if each}
        elif kind == Type.SET:
            found[kind] = {element: dots for element, dots in store.items() if element not in there}
        elif kind != Type.COUNTER and kind not in METADATA_TYPES and not there:
            found[kind] = store
    return {kind: store for kind, store in found.items() if store}


def in_same_places(added: Fields, fields: Fields) -> Fields:
    """Return the content of `fields` at the set elements and fields of `added`. The result may have empty stores.

    >>> in_same_places({2: {"tea": {(7, 1): True}}}, {2: {"milk": {(8, 1): True}, "tea": {(8, 2): True}}})
    {2: {'tea': {(8, 2): True}}}
    """
    found: Fields = {}
    for kind, store in added.items():
        there = fields.get(kind, EMPTY_STORE)
        if kind == Type.MAP:
            found[kind] = {name: in_same_places(each, there.get(name, EMPTY_STORE)) for name, each in store.items()}
        elif kind == Type.SET:
            found[kind] = {element: there[element] for element in store if element in there}
        elif kind not in METADATA_TYPES:
            found[kind] = there
    return found


# ── dots ─────────────────────────────────────────────────────────────────────────────────────────────────────────────


def dots_in(fields: Fields) -> Iterator[Dot]:
    """Yield the dots of all stores; the dot of a write that added several things appears more than once."""
    for kind, store in fields.items():
        match kind:
            case Type.MAP:
                for below in store.values():
                    yield from dots_in(below)
            case Type.SET:
                yield from chain.from_iterable(store.values())
            case _:
                yield from store


def filtered(fields: Fields, keeps: Callable[[Dot], bool]) -> Fields:
    """Return the fields with only the dots that pass a test."""
    stores = ((kind, _filtered_store(kind, store, keeps)) for kind, store in fields.items())
    return {kind: store for kind, store in stores if store}


def _filtered_store(kind: int, store: Store, keeps: Callable[[Dot], bool]) -> Store:
    if kind not in (Type.SET, Type.MAP):
        return _filtered_leaf(store, keeps)
    rest_of = filtered if kind == Type.MAP else _filtered_leaf
    return {name: rest for name, below in store.items() if (rest := rest_of(below, keeps))}


def _filtered_leaf(leaf: Leaf, keeps: Callable[[Dot], bool]) -> Leaf:
    return {dot: held for dot, held in leaf.items() if keeps(dot)}


def covering_context(fields: Fields, least: Context = EMPTY_CONTEXT) -> Context:
    """Return the highest counter of each actor: the smallest context that covers all dots, and `least`."""
    seen = dict(least)
    for actor, counter in dots_in(fields):
        if counter > seen.get(actor, 0):
            seen[actor] = counter
    return seen


def covering_after(before: Context, delta: Delta, fields: Fields) -> Context:
    """Return the `covering_context` of the fields that a change has made, given the one before it.

    All dots are examined only if the change removes the highest one of an actor.
    """
    seen = covering_context(delta.added, before)
    is_lowered = any(counter >= seen.get(actor, 0) for actor, counter in dots_in(delta.removed))
    return covering_context(fields) if is_lowered else seen


def with_single_dot(fields: Fields, dot: Dot) -> Fields:
    """Return the same value under a single dot, as if one write had created it.

    Raises InvalidRequest if no single write can.
    """
    return {kind: _store_with_dot(kind, store, dot) for kind, store in fields.items()}


def _store_with_dot(kind: int, store: Store, dot: Dot) -> Store:
    match kind:
        case Type.MAP:
            return {name: with_single_dot(below, dot) for name, below in store.items()}
        case Type.SET:
            return {element: {dot: True} for element in store}
        case Type.COUNTER:
            total = counter_value(store)
            if not -(1 << 63) <= total < 1 << 64:
                raise NumberOutOfRange(f"the value has a counter that exceeds 64 bits: {total}")
            return {dot: total}
        case Type.MAXIMUM:
            return {dot: largest(store)}
        case Type.MINIMUM:
            return {dot: smallest(store)}
        case Type.MULTI_REGISTER if len(store) > 1:
            raise InvalidRequest("the value has a register that holds several values: assign one of them first")
    # Only flags and registers are left. A register holds (timestamp, value), and keeps the newest.
    return {dot: max(store.values(), key=lambda held: held[0])} if kind != Type.FLAG else {dot: True}


# ── bytes ────────────────────────────────────────────────────────────────────────────────────────────────────────────

_ENCODER = msgspec.msgpack.Encoder()
_DECODER = msgspec.msgpack.Decoder(tuple[list[int], msgspec.Raw, msgspec.Raw])


def encode(delta: Delta) -> bytes:
    """Encode as MessagePack [[actor …], removed fields, added fields]."""
    actors = sorted({actor for fields in delta for actor, _ in dots_in(fields)})
    actor_indexes = {actor: index for index, actor in enumerate(actors)}
    return _ENCODER.encode((actors, pack_fields(delta.removed, actor_indexes), pack_fields(delta.added, actor_indexes)))


def decode(data: bytes) -> Delta:
    """Decode the result of `encode`. Raises Corruption."""
    try:
        actors, removed, added = _DECODER.decode(data)
        return Delta(unpack_fields(removed, actors, 0), unpack_fields(added, actors, 0))
    except (msgspec.DecodeError, msgspec.ValidationError, ValueError, TypeError, IndexError, RecursionError) as error:
        raise Corruption(f"not an encoded CRDT delta: {error}") from error
