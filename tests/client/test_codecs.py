"""Values to bytes and back."""

import enum
from array import array
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.client.values import codecs
from kvstore.core.errors import CodecError, InvalidRequest
from kvstore.testing import SimCluster


class User(msgspec.Struct):
    name: str
    age: int = 0


@dataclass
class Point:
    x: float


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4),
    max_leaves=12,
)


@given(st.binary())
def test_raw_is_the_bytes_themselves(data: bytes) -> None:
    assert codecs.raw.decode(codecs.raw.encode(data)) == data


def test_raw_takes_what_is_bytes_and_nothing_else() -> None:
    assert codecs.raw.encode(bytearray(b"a")) == b"a"  # type: ignore[arg-type]
    for wrong in ("text", 7, None, ["a"]):
        with pytest.raises(InvalidRequest, match="must be bytes"):
            codecs.raw.encode(wrong)  # type: ignore[arg-type]


@given(st.text())
def test_text(text: str) -> None:
    assert codecs.text.decode(codecs.text.encode(text)) == text


@given(JSON)
def test_json(value: Any) -> None:
    assert codecs.json.decode(codecs.json.encode(value)) == value


@pytest.mark.parametrize("codec", [codecs.msgpack(User), codecs.typed_json(User)])
def test_typed(codec: codecs.Codec[User]) -> None:
    assert codec.decode(codec.encode(User("Ada", 36))) == User("Ada", 36)
    with pytest.raises(CodecError, match="User"):
        codec.decode(codecs.json.encode({"name": 7}))


@pytest.mark.parametrize(
    "wrong",
    [
        lambda: codecs.text.encode(b"x"),  # type: ignore[arg-type]
        lambda: codecs.text.encode("\ud800"),
        lambda: codecs.text.decode(b"\xff"),
        lambda: codecs.json.encode(object()),
        lambda: codecs.json.decode(b"{"),
        lambda: codecs.msgpack(User).decode(b"\xc1"),
    ],
)
def test_values_that_cannot_be_encoded_or_decoded(wrong: Any) -> None:
    with pytest.raises(CodecError):
        wrong()


NAN, INF = float("nan"), float("inf")


@pytest.mark.parametrize(
    ("codec", "value", "named"),
    [
        (codecs.json, NAN, "nan cannot be stored as json"),
        (codecs.json, {"a": [None, {"b": -INF}]}, r"-inf at value\['a'\]\[1\]\['b'\] cannot"),
        (codecs.typed_json(Point), Point(INF), r"inf at value\['x'\] cannot"),
        (codecs.msgpack(int), 1 << 64, "18446744073709551616 cannot be stored as msgpack, whose integers have 64 bits"),
        (codecs.msgpack(Any), [0, {"a": -(1 << 63) - 1}], r"-9223372036854775809 at value\[1\]\['a'\] cannot"),
        (codecs.msgpack(Any), {1 << 70: "a"}, "1180591620717411303424 cannot"),
    ],
)
def test_a_number_that_cannot_be_encoded_is_named(codec: codecs.Codec[Any], value: Any, named: str) -> None:
    with pytest.raises(CodecError, match=named):
        codec.encode(value)


NOW = datetime(2026, 1, 1, 12, tzinfo=UTC)
NUMBERS = [-0.0, 5e-324, 1e308, 1 << 63, -(1 << 63)]


@pytest.mark.parametrize(
    ("value", "as_json", "as_msgpack"),
    [
        *((number, number, number) for number in NUMBERS),
        ((1, 2), [1, 2], [1, 2]),
        ({1}, [1], [1]),
        (Point(0.5), {"x": 0.5}, {"x": 0.5}),
        (NOW, "2026-01-01T12:00:00Z", NOW),
        (NOW.replace(tzinfo=None), "2026-01-01T12:00:00", "2026-01-01T12:00:00"),
    ],
)
def test_decoded_types_are_as_documented(value: Any, as_json: Any, as_msgpack: Any) -> None:
    anything, kind = codecs.msgpack(Any), type(value)
    assert repr(codecs.json.decode(codecs.json.encode(value))) == repr(as_json)
    assert repr(anything.decode(anything.encode(value))) == repr(as_msgpack)
    for typed in (codecs.typed_json(kind), codecs.msgpack(kind)):
        assert repr(typed.decode(typed.encode(value))) == repr(value)


class Login(msgspec.Struct, rename="camel"):
    password_salt: bytes


class Row(msgspec.Struct, array_like=True, tag=True):
    name: str
    extra: Any = None


@pytest.mark.parametrize(
    ("kind", "value", "named"),
    [
        (Any, b"hi", "value would come back as text"),
        (Any, {"user": [{"salt": bytearray(b"hi")}]}, r"value\['user'\]\[0\]\['salt'\] would come back as text"),
        (Any, Login(b"hi"), "value.password_salt would come back as text"),
        (Any, Row("a", b"hi"), "value.extra would come back as text"),
        (Any, {7: 1}, "a key of value would come back as str, not as int. Convert the keys with str"),
        (Any, {"votes": {"7": 2, 7: 1}}, r"a key of value\['votes'\]"),
        (Any, ({b"k": 1},), "not as bytes"),
        (Any, {UUID(int=1): 1}, "not as UUID"),
        (dict, {"salt": b"hi"}, "codecs.msgpack"),
        (dict[str, int], {7: 1}, "not as int"),
        (Row, Row("a", {0.5: 1}), "a key of value.extra"),
        (User, User(b"Ada"), "value.name would come back as text"),
    ],
)
def test_json_refuses_bytes_and_keys_that_would_come_back_as_text(kind, value, named):
    codec = codecs.json if kind is Any else codecs.typed_json(kind)
    with pytest.raises(CodecError, match=named):
        codec.encode(value)


@pytest.mark.parametrize(("kind", "value"), [(dict[int, str], {7: "a"}), (dict[str, bytes], {"salt": b"\xff"})])
def test_a_type_or_msgpack_keeps_bytes_and_keys(kind, value):
    for codec in (codecs.typed_json(kind), codecs.msgpack(kind), codecs.msgpack(Any)):
        assert codec.decode(codec.encode(value)) == value


PRICE = Decimal("9.90")
Offer = msgspec.defstruct("Offer", [("price", Decimal)])


@pytest.mark.parametrize("typed", [codecs.typed_json, codecs.msgpack])
@pytest.mark.parametrize(
    ("kind", "value"),
    [(Decimal, PRICE), (dict[str, list[Decimal]], {"tea": [PRICE]}), (set[Decimal], {PRICE}), (Offer, Offer(PRICE))],
)
def test_a_decimal_needs_a_declared_type(typed, kind, value):
    assert repr(typed(kind).decode(typed(kind).encode(value))) == repr(value)
    for codec, written in ((typed(Any), value), (typed(dict), {"inner": value})):
        with pytest.raises(CodecError, match=r"as text, not as Decimal\. Convert it with str\(\) or float\(\)"):
            codec.encode(written)


def test_an_enum_does_not_hide_a_decimal():
    with pytest.raises(CodecError, match="not as Decimal"):
        codecs.json.encode(enum.Enum("Rate", {"FULL": PRICE}).FULL)


def test_msgpack_refuses_keys_that_it_stores_as_text():
    with pytest.raises(CodecError, match="not as UUID"):
        codecs.msgpack(Any).encode({UUID(int=1): 1})


@pytest.mark.parametrize(
    ("value", "advice"),
    [
        ("Ada", r"codec=codecs.text\)"),
        ({"a": 1}, r"codec=codecs.json\)"),
        ({7: b"a"}, r"codec=codecs.msgpack\(typing.Any\)"),
        (array("f", [0.5]), r"tobytes\(\) of an array, or its tolist\(\)"),
        (object(), "one of your own"),
    ],
)
def test_the_advice_for_a_value_that_is_not_bytes_names_a_codec_that_takes_it(value, advice):
    with pytest.raises(InvalidRequest, match=advice):
        codecs.raw.encode(value)


def test_codecs_have_a_repr() -> None:
    assert [repr(codec) for codec in (codecs.raw, codecs.text, codecs.json, codecs.msgpack(User))] == [
        "codecs.raw",
        "codecs.text",
        "codecs.json(Any)",
        "codecs.msgpack(User)",
    ]


@pytest.mark.parametrize(("codec", "data"), [(codecs.json, b'"\xff"'), (codecs.msgpack(str), b"\xa1\xff")])
def test_text_that_is_not_utf8_is_a_codec_error(codec, data):
    with pytest.raises(CodecError):
        codec.decode(data)


def test_a_subclass_of_bytes_becomes_plain_bytes() -> None:
    class Derived(bytes):
        pass

    encoded = codecs.raw.encode(Derived(b"value"))
    assert type(encoded) is bytes and encoded == b"value"


def test_a_codec_of_the_application_may_return_a_subclass_of_bytes() -> None:
    class Derived(bytes):
        pass

    class Own:
        name = "own"
        encode = Derived
        decode = bytes

    with SimCluster(1) as cluster:
        space = cluster.client().space(codec=Own())
        space.put("key", b"value")
        assert space.get("key") == b"value"
