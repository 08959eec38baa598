"""The data types other than maps: how an update changes the dot store of each, and which value the store has.

- A counter has the sum of each actor's additions, under the dot of the last one (a PN-counter, Shapiro 2011
  §3.1). Only the actor itself changes its sum and it never loses it, so of two sums of one actor the later one includes
  the other. A delete removes the sums that it has seen. A concurrent addition includes what the same actor had added
  before, which readers subtract (`counter_resets.py`).
- A register is one value, assigned as a whole. Of concurrent values a read returns the newest, or all of them.
- A flag is enabled or disabled. Disabling removes the enables that it has seen, so a concurrent enable wins.
- A maximum or minimum is the largest or smallest number assigned since the last delete.
- A set has a dot for each add of an element. A removal drops the adds that it has seen, so a concurrent add wins.

A dot store has each entry under the dot of the update that added it (Almeida et al. 2018, §7).

    leaf    {dot: payload}      the parts of a counter, the values of a register
    branch  {name: store}       the elements of a set, the fields of a map

`seen` is the causal context of a store: it covers all its dots, and those of everything that was removed from it.
"""

from collections.abc import Callable
from itertools import filterfalse
from typing import Any

from kvstore.clocks.causality import Context
from kvstore.crdt.branches import Store, differing, with_stores
from kvstore.crdt.updates import INTEGER_MAX, Type, Update, Verb

Dot = tuple[int, int]
"""(actor, counter): a plain tuple, because large sets have many."""
Leaf = dict[Dot, Any]
Merge = Callable[[Store, Context, Store, Context], Store]

EMPTY_STORE: Store = {}


def merged_leaves(one: Leaf, seen: Context, other: Leaf, other_seen: Context) -> Leaf:
    """Keep the dots that both sides have, and those that the other side has not seen.

    >>> merged_leaves({(1, 1): "old", (1, 2): "new"}, {1: 2}, {(1, 1): "old", (2, 1): "more"}, {1: 1, 2: 1})
    {(1, 1): 'old', (1, 2): 'new', (2, 1): 'more'}
    >>> merged_leaves({(1, 1): "gone"}, {1: 1}, {}, {1: 1})
    {}
    """
    left = {dot: each for dot, each in one.items() if dot in other or other_seen.get(dot[0], 0) < dot[1]}
    for dot, each in other.items():
        if seen.get(dot[0], 0) < dot[1]:
            left[dot] = each
    return left


def merged_branches(merge: Merge, one: Store, seen: Context, other: Store, other_seen: Context) -> Store:
    """Merge two branches name by name, with `merge` for the stores below. Names with an empty store are dropped."""
    names = [*differing(other, one)]
    if other_seen:  # a side that has seen nothing removes nothing
        names += filterfalse(other.__contains__, one)
    both = {name: merge(one.get(name, EMPTY_STORE), seen, other.get(name, EMPTY_STORE), other_seen) for name in names}
    return with_stores(one, both)


# ── counters ──────────────────────────────────────────────────────────────────────────────────────────────────────────


class BoundsExceeded(Exception):
    """The sum would leave the bounds of the update."""


def update_counter(store: Leaf, update: Update, dot: Dot, timestamp: int, seen: Context) -> Leaf:
    """Add an amount. Raises OverflowError if the sum does not fit into 64 bits, BoundsExceeded.

    Bounds are only safe where one node knows the whole sum: with several actors each would need a share of the
    remaining amount (escrow).
    """
    amount, *bounds = update.arguments
    if bounds and not bounds[0] <= counter_value(store) + amount <= bounds[1]:
        raise BoundsExceeded()

    # An actor has several sums if it has begun a new one after an expiry, which a renewal has then overruled.
    previous = max((each for each in store if each[0] == dot[0]), default=dot)
    mine = amount + store.get(previous, 0)
    if not -INTEGER_MAX <= mine <= INTEGER_MAX:
        raise OverflowError(f"the counter would leave 64 bits by adding {amount}")
    return {**{each: part for each, part in store.items() if each != previous}, dot: mine}


def counter_value(store: Leaf) -> Any:
    """Return the sum of all actors."""
    return sum(store.values())


# ── registers ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def update_register(store: Leaf, update: Update, dot: Dot, timestamp: int, seen: Context) -> Leaf:
    """Assign a value; it replaces all that were there. The store is {dot: (timestamp, value)}."""
    (assigned,) = update.arguments
    return {dot: (timestamp, assigned)}


def newest_value(store: Leaf) -> Any:
    """Return the value of the last writer: the one with the largest timestamp, then dot."""
    _, (_, last) = max(store.items(), key=lambda item: (item[1][0], item[0]))
    return last


def all_values(store: Leaf) -> list[Any]:
    """Return all values that were not replaced, each once, oldest first."""
    found = {}
    for _, (_, held) in sorted(store.items(), key=lambda item: (item[1][0], item[0])):
        found[type(held), held] = held  # 1, 1.0 and True are three values
    return list(found.values())


# ── flags ─────────────────────────────────────────────────────────────────────────────────────────────────────────────


def update_flag(store: Leaf, update: Update, dot: Dot, timestamp: int, seen: Context) -> Leaf:
    """Enable or disable."""
    if update.verb == Verb.REMOVE:
        # A merge with an empty store drops exactly the dots that `seen` covers.
        return merged_leaves(store, EMPTY_STORE, EMPTY_STORE, seen)
    return {dot: True}


def flag_value(store: Leaf) -> bool:
    """Return whether the flag is enabled; a disabled flag has an empty store."""
    return bool(store)


# ── maxima and minima ─────────────────────────────────────────────────────────────────────────────────────────────────


def update_extreme(store: Leaf, update: Update, dot: Dot, timestamp: int, seen: Context) -> Leaf:
    """Assign a number. Even an unchanged extreme gets the new dot, so that it survives a concurrent delete."""
    extreme = largest if update.type == Type.MAXIMUM else smallest
    return {dot: extreme({**store, dot: update.arguments[0]})}


def largest(store: Leaf) -> Any:
    """Return the maximum; of 1 and 1.0 always the integer, so that all replicas agree."""
    return max(sorted(store.values(), key=_is_float))


def smallest(store: Leaf) -> Any:
    return min(sorted(store.values(), key=_is_float))


def _is_float(number: float) -> bool:
    return isinstance(number, float)


# ── sets ──────────────────────────────────────────────────────────────────────────────────────────────────────────────


def update_set(store: Store, update: Update, dot: Dot, timestamp: int, seen: Context) -> Store:
    """Add or remove elements.

    An element that is present already gets the new dot, so that it survives a concurrent removal.
    """
    if update.verb == Verb.ADD:
        return with_stores(store, {element: {dot: True} for element in update.arguments})
    left = {
        each: merged_leaves(store.get(each, EMPTY_STORE), EMPTY_STORE, EMPTY_STORE, seen) for each in update.arguments
    }
    return with_stores(store, left)


def merged_sets(one: Store, seen: Context, other: Store, other_seen: Context) -> Store:
    return merged_branches(merged_leaves, one, seen, other, other_seen)


def set_value(store: Store) -> frozenset[Any]:
    return frozenset(store)
