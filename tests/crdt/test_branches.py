"""Large sets and maps are packed incrementally. The bytes must be those of packing them anew."""

from random import Random

import pytest

from kvstore.crdt import branches, deltas, maps
from kvstore.crdt.state import EMPTY_STATE, applied, decode, emptied, encode, merged
from kvstore.crdt.updates import Type, Update, Verb
from tests.support.seeds import heavy_after

ELEMENTS = [*range(8), *"abcdefgh", b"a", b"b"]


def random_update(rng):
    match rng.choice(["set", "set", "field", "remove"]):
        case "set":
            verb = rng.choice([Verb.ADD, Verb.ADD, Verb.REMOVE])
            return Update(Type.SET, verb, tuple(rng.sample(ELEMENTS, rng.randint(1, 3))), (rng.choice("st"),))
        case "field":
            return Update(Type.REGISTER, Verb.ASSIGN, (rng.random(),), ("map", rng.choice("abcdefgh")))
    return Update(Type.MAP, Verb.REMOVE, tuple(rng.sample("abcdefgh", 2)), ("map",))


def plain(store):
    return {name: plain(each) for name, each in store.items()} if isinstance(store, dict) else store


@pytest.mark.parametrize("seed", heavy_after(7, range(20)))
def test_incremental_packing_and_contexts_give_the_same_results(seed, monkeypatch):
    rng, states = Random(seed), [EMPTY_STATE] * 3
    monkeypatch.setattr(branches, "LARGE_NAMES", rng.randint(1, 4))
    monkeypatch.setattr(branches, "CHANGED_NAMES_MAX", rng.choice([2, 256]))
    for number in range(1, 300):
        at, choice = rng.randrange(3), rng.random()
        before, dot = states[at], (3 - at, number)
        if choice < 0.8:
            after = applied(before, random_update(rng), dot, number)
        else:
            after = merged(before, rng.choice(states)) if choice < 0.98 else emptied(before, dot, states[0].seen)
        states[at], delta = after, deltas.between(before.fields, after.fields)
        changed = deltas.changed(before.fields, deltas.decode(deltas.encode(delta)))
        assert changed == after.fields
        covering = deltas.covering_context(before.fields)
        assert deltas.covering_after(covering, delta, changed) == deltas.covering_context(changed)
        for state in rng.sample([before, after, after._replace(fields=changed)], rng.randint(0, 3)):
            assert encode(state) == encode(state._replace(fields=plain(state.fields)))
            assert decode(encode(state)) == state


def test_an_update_of_a_large_map_packs_only_its_field(monkeypatch):
    state = EMPTY_STATE
    for number in range(1, 500):
        state = applied(state, Update(Type.COUNTER, Verb.ADD, (1,), (f"field{number}",)), (1, number), number)
    data, packed, pack = encode(state), [], maps._map_columns
    monkeypatch.setattr(maps, "_map_columns", lambda store, actors: packed.extend(store) or pack(store, actors))
    encode(applied(decode(data), Update(Type.COUNTER, Verb.ADD, (1,), ("field7",)), (1, 500), 500))
    assert packed == ["field7"]
