"""The fields of a type, and which unknown fields a writer keeps."""

from dataclasses import dataclass, field

import msgspec
import pytest

from kvstore.core.errors import CodecError
from kvstore.layers.documents.document_format import as_json, fields_of, keep_unknown


class Place(msgspec.Struct, frozen=True):
    city: str


class Old(msgspec.Struct, omit_defaults=True):
    note: str = ""
    home: Place | None = None
    visits: list[Place] = []
    by_name: dict[str, Place] = {}


def rewritten(stored, new):
    return keep_unknown(stored, as_json(msgspec.convert(stored, Old)), as_json(new))


def test_fields_have_their_stored_name_and_constant_default():
    class Camel(msgspec.Struct, rename="camel"):
        first_name: str
        nick_name: str | msgspec.UnsetType = msgspec.UNSET

    @dataclass
    class Data:
        size: int = 3
        tags: list[str] = field(default_factory=list)

    assert fields_of(Camel) == {"first_name": ("firstName", []), "nick_name": ("nickName", [])}
    assert fields_of(Data) == {"size": ("size", 3), "tags": ("tags", [])}


def test_unknown_fields_are_kept_at_every_depth_and_known_ones_can_be_removed():
    rome = {"city": "Rome", "zip": 1}
    stored = {"note": "x", "age": 3, "home": rome, "visits": [rome], "by_name": {"a": rome, "b": rome}}
    new = Old("", Place("Oslo"), [Place("Rome"), Place("Lima")], {"a": Place("Lima")})
    assert rewritten(stored, new) == {
        "age": 3,
        "home": {"city": "Oslo", "zip": 1},
        "visits": [rome, {"city": "Lima"}],
        "by_name": {"a": {"city": "Lima", "zip": 1}},
    }


def test_unknown_fields_in_inner_lists_and_in_short_arrays_are_kept():
    assert keep_unknown([[{"a": 1, "b": 2}]], [[{"a": 1}]], [[{"a": 1}], []]) == [[{"a": 1, "b": 2}], []]
    assert keep_unknown([1, 2], [1], [1]) == [1, 2] and keep_unknown([1], [1, 0], [3, 4]) == [3, 4]


def test_a_list_is_changed_only_if_no_unknown_field_is_lost():
    assert rewritten({"visits": [{"city": "Rome"}]}, Old(visits=[Place("Lima")])) == {"visits": [{"city": "Lima"}]}
    with pytest.raises(CodecError, match="newer type"):
        rewritten({"visits": [{"city": "Rome", "zip": 1}]}, Old(visits=[Place("Lima")]))
