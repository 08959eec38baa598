"""CRDT updates: their encoding and validation."""

from typing import Any

import pytest

from kvstore.core.errors import InvalidRequest, ValueTooLarge
from kvstore.core.limits import ELEMENT_BYTES_MAX
from kvstore.crdt.updates import DEPTH_MAX, Type, Update, Verb, decode, encode

GOOD = (
    Update(Type.COUNTER, Verb.ADD, (3,)),
    Update(Type.COUNTER, Verb.ADD, (-3, 0, 100)),
    Update(Type.SET, Verb.ADD, ("a", b"a", 1), ("tags",)),
    Update(Type.REGISTER, Verb.ASSIGN, (1.5,), ("a", "b")),
    Update(Type.REGISTER, Verb.ASSIGN, (True,)),
    Update(Type.FLAG, Verb.REMOVE),
    Update(Type.MAP, Verb.REMOVE, ("tags", "names")),
)
BAD = (
    Update(99, Verb.ADD, (1,)),
    Update(Type.COUNTER, Verb.REMOVE, (1,)),
    Update(Type.COUNTER, Verb.ADD, ()),
    Update(Type.COUNTER, Verb.ADD, (1, 2)),
    Update(Type.COUNTER, Verb.ADD, (1.5,)),
    Update(Type.COUNTER, Verb.ADD, (True,)),
    Update(Type.COUNTER, Verb.ADD, (1 << 63,)),
    Update(Type.SET, Verb.ADD, ()),
    Update(Type.SET, Verb.ADD, (1.5,)),
    Update(Type.SET, Verb.ADD, (True,)),
    Update(Type.SET, Verb.ADD, (["a"],)),
    Update(Type.REGISTER, Verb.ASSIGN, (None,)),
    Update(Type.FLAG, Verb.ASSIGN, (True,)),
    Update(Type.MAXIMUM, Verb.ASSIGN, (float("nan"),)),
    Update(Type.MAXIMUM, Verb.ASSIGN, ("9",)),
    Update(Type.MAP, Verb.REMOVE, (1,)),
    Update(Type.MAP, Verb.REMOVE, ("",)),
    Update(Type.COUNTER, Verb.ADD, (1,), ("",)),
    Update(Type.COUNTER, Verb.ADD, (1,), ("x" * 481,)),
    Update(Type.COUNTER, Verb.ADD, (1,), ("a",) * DEPTH_MAX),
)


@pytest.mark.parametrize("update", GOOD, ids=str)
def test_updates_round_trip(update: Update) -> None:
    assert decode(encode(update)) == update


@pytest.mark.parametrize("update", BAD, ids=lambda update: str(update)[:60])
def test_invalid_updates_are_refused(update: Update) -> None:
    with pytest.raises(InvalidRequest):
        decode(encode(update))


@pytest.mark.parametrize("data", (b"", b"plain", encode(1), encode((1, 1, ("\ud800".encode(errors="surrogatepass"),)))))
def test_invalid_encodings_are_refused(data: bytes) -> None:
    with pytest.raises(InvalidRequest):
        decode(data[:-1] if data.startswith(b"\x93") else data)


@pytest.mark.parametrize("element", ("é" * (ELEMENT_BYTES_MAX // 2 + 1), b"x" * (ELEMENT_BYTES_MAX + 1)))
def test_an_element_that_is_too_long(element: Any) -> None:
    with pytest.raises(ValueTooLarge, match="an element has"):
        decode(encode(Update(Type.SET, Verb.ADD, (element,))))
