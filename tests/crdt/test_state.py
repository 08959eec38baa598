"""CRDTs: the behaviour of each type, refused updates, and invalid encodings."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import json

from kvstore.core.errors import Corruption
from kvstore.crdt.maps import TypeDiffers
from kvstore.crdt.state import (
    EMPTY_STATE,
    MAGIC,
    State,
    applied,
    decode,
    emptied,
    encode,
    merged,
    merged_all,
    to_json_value,
    value_of,
)
from kvstore.crdt.updates import INTEGER_MAX, Type, Update, Verb
from kvstore.crdt.updates import encode as encode_update
from kvstore.replication.crdt.ordered_updates import value_after
from tests.support.crdt.replicas import TYPES, WITHOUT_DELETES, replicas, updates


class Writer:
    """One actor."""

    def __init__(self, actor: int) -> None:
        self.actor, self.counter = actor, 0

    def __call__(self, state: State, kind: Type, verb: Verb, *arguments: object, path: tuple[str, ...] = ()) -> State:
        self.counter += 1
        update = Update(kind, verb, arguments, path)
        return applied(state, update, (self.actor, self.counter), self.counter)


def test_counters_add_up() -> None:
    ann, bob = Writer(1), Writer(2)
    one = ann(ann(EMPTY_STATE, Type.COUNTER, Verb.ADD, 3), Type.COUNTER, Verb.ADD, 4)
    other = bob(EMPTY_STATE, Type.COUNTER, Verb.ADD, -2)
    assert (value_of(one), value_of(other), value_of(merged(one, other))) == (7, -2, 5)


def test_a_counter_stays_within_64_bits() -> None:
    full = Writer(1)(EMPTY_STATE, Type.COUNTER, Verb.ADD, INTEGER_MAX)
    with pytest.raises(OverflowError, match="64 bits"):
        applied(full, Update(Type.COUNTER, Verb.ADD, (1,)), (1, 2), 2)


def test_a_concurrent_addition_restores_the_sum_of_its_actor_after_a_delete() -> None:
    """See `data_types.py`: this is the only state that a delete does not remove."""
    ann, bob = Writer(1), Writer(2)
    both = merged(ann(EMPTY_STATE, Type.COUNTER, Verb.ADD, 5), bob(EMPTY_STATE, Type.COUNTER, Verb.ADD, 10))
    deleted, counted = emptied(both, (3, 1)), ann(both, Type.COUNTER, Verb.ADD, 1)
    assert value_of(deleted) is None
    assert value_of(merged(deleted, counted)) == 6


def test_a_register_has_the_newest_value_and_a_multi_register_all() -> None:
    ann, bob = Writer(1), Writer(2)
    for kind, expected in ((Type.REGISTER, "b"), (Type.MULTI_REGISTER, ["a", "b"])):
        one = ann(EMPTY_STATE, kind, Verb.ASSIGN, "a")
        bob.counter = ann.counter
        other = bob(EMPTY_STATE, kind, Verb.ASSIGN, "b")
        assert value_of(merged(one, other)) == expected
        assert value_of(ann(merged(one, other), kind, Verb.ASSIGN, "c")) in ("c", ["c"])


def test_an_emptied_value_does_not_exist_and_still_removes_in_a_merge() -> None:
    ann, bob = Writer(1), Writer(2)
    cart = ann(EMPTY_STATE, Type.SET, Verb.ADD, "milk", "tea")
    emptied_cart = ann(ann(cart, Type.SET, Verb.REMOVE, "milk"), Type.SET, Verb.REMOVE, "tea")
    assert emptied_cart.is_empty and value_of(emptied_cart) is None
    meanwhile = bob(cart, Type.SET, Verb.ADD, "salt")
    assert value_of(merged(emptied_cart, meanwhile)) == {"salt"}
    assert decode(encode(emptied_cart)) == emptied_cart


def test_a_delete_removes_what_its_client_had_seen() -> None:
    ann = Writer(1)
    read = ann(EMPTY_STATE, Type.SET, Verb.ADD, "milk")
    later = ann(read, Type.SET, Verb.ADD, "tea")
    assert value_of(emptied(later, (2, 1), read.seen)) == {"tea"}


def test_maps_hold_all_types_at_any_depth() -> None:
    ann = Writer(1)
    user = ann(EMPTY_STATE, Type.SET, Verb.ADD, "admin", path=("tags",))
    user = ann(user, Type.COUNTER, Verb.ADD, 2, path=("visits",))
    user = ann(user, Type.REGISTER, Verb.ASSIGN, "London", path=("address", "city"))
    assert value_of(user) == {"tags": {"admin"}, "visits": 2, "address": {"city": "London"}}
    assert value_of(ann(user, Type.MAP, Verb.REMOVE, "tags", "address")) == {"visits": 2}
    assert ann(ann(EMPTY_STATE, Type.FLAG, Verb.ASSIGN, path=("on",)), Type.FLAG, Verb.REMOVE, path=("on",)).is_empty


def test_an_update_of_another_type_is_refused() -> None:
    ann = Writer(1)
    with pytest.raises(TypeDiffers) as caught:
        ann(ann(EMPTY_STATE, Type.COUNTER, Verb.ADD, 1), Type.SET, Verb.ADD, "x")
    assert caught.value.args == (Type.COUNTER,)
    with pytest.raises(TypeDiffers):
        ann(ann(EMPTY_STATE, Type.FLAG, Verb.ASSIGN, path=("a",)), Type.SET, Verb.ADD, "x", path=("a",))


def test_two_concurrently_created_types_are_both_kept() -> None:
    one, other = Writer(1)(EMPTY_STATE, Type.COUNTER, Verb.ADD, 1), Writer(2)(EMPTY_STATE, Type.SET, Verb.ADD, "x")
    both = merged(one, other)
    assert value_of(both) == {"counter": 1, "set": {"x"}}
    assert value_of(Writer(3)(both, Type.SET, Verb.REMOVE, "x")) == 1
    assert emptied(both, (3, 1)).is_empty


def test_extremes() -> None:
    ann, bob = Writer(1), Writer(2)
    for kind, expected in ((Type.MAXIMUM, 7), (Type.MINIMUM, 2.5)):
        one = ann(ann(EMPTY_STATE, kind, Verb.ASSIGN, 7), kind, Verb.ASSIGN, 3)
        other = bob(EMPTY_STATE, kind, Verb.ASSIGN, 2.5)
        assert value_of(merged(one, other)) == expected


def test_the_merge_of_no_states_is_empty() -> None:
    assert merged_all([]) == EMPTY_STATE
    assert value_of(EMPTY_STATE) is None


FOREIGN = (
    b"",
    b"plain",
    MAGIC,
    MAGIC + b"\x92\x90",
    MAGIC + bytes.fromhex("92 90 91 9201 91 93 00 01 01"),  # a counter's dot of an actor that is not there
    MAGIC + bytes.fromhex("92 91920101 91 92 01 91 930001a178"),  # a counter of text
    MAGIC + bytes.fromhex("92 91920101 91 92 02 94 91c3 9100 9101 90"),  # a set of truths
    MAGIC + bytes.fromhex("92 91920101 91 92 02 94 9190 9100 9101 90"),  # a set of lists
    MAGIC + bytes.fromhex("92 91920101 91 92 02 94 9101 9100 90 90"),  # an element without a dot
    MAGIC + bytes.fromhex("92 91920101 91 92 02 94 9101 9101 9101 90"),  # a dot of an actor that is not there
    MAGIC + bytes.fromhex("92 91920101 91 92 03 91 93000192 01 90"),  # a register of a list
    MAGIC + bytes.fromhex("92 9192 01 cfffffffffffffffff 90"),  # more updates than there are numbers
    MAGIC + bytes.fromhex("92 90 91 92 01 90"),  # a counter without parts
    MAGIC + bytes.fromhex("92 90 91 92 09 90"),  # no such type
    MAGIC + b"\x92\x90" + b"\x91\x92\x06\x91\x92\xa1a" * 20 + b"\x90",  # too deep
)


def test_the_encoding_is_stable() -> None:
    """A change of the encoding needs a new version in MAGIC."""
    assert decode(bytes.fromhex("c1637264740192 91920102 91 92 02 94 92 01a161 920000 920201 90")).fields == {
        Type.SET: {1: {(1, 2): True}, "a": {(1, 1): True}}
    }
    assert decode(bytes.fromhex("c1637264740192 91920102 91 92 01 91 93000207")).fields == {Type.COUNTER: {(1, 2): 7}}


@pytest.mark.parametrize("data", FOREIGN, ids=range(len(FOREIGN)))
def test_foreign_bytes_are_refused(data: bytes) -> None:
    with pytest.raises(Corruption):
        decode(data)


@st.composite
def nearly_ours(draw: st.DrawFn) -> bytes:
    """An encoded state with changed, removed or inserted bytes."""
    made = draw(replicas(draw(st.sampled_from((TYPES, WITHOUT_DELETES)))))
    data = bytearray(encode(draw(st.sampled_from(made.states))))
    for _ in range(draw(st.integers(1, 3))):
        place = draw(st.integers(len(MAGIC), len(data)))
        data[place : place + draw(st.integers(0, 2))] = draw(st.binary(max_size=9))
    return bytes(data)


@settings(max_examples=300)
@given(nearly_ours(), st.data())
def test_every_state_that_decodes_can_be_updated(data: bytes, drawn: st.DataObject) -> None:
    """Any client may put such bytes where a leader applies updates to them, and no node may crash."""
    try:
        state = decode(data)
    except Corruption:
        return
    json.encode(to_json_value(value_of(state)))
    update = drawn.draw(updates(drawn.draw(st.sampled_from((TYPES, WITHOUT_DELETES)))))
    value_after(data, encode_update(update), 7, 1 << 20)
    assert decode(encode(merged(state, state))).fields == state.fields
