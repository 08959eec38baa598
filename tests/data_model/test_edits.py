"""The rules of edits, which are those of Redis, and the stored form of hashes and sets."""

from random import Random

import pytest

from kvstore.core.errors import InvalidRequest, NotANumber, NumberOutOfRange, ValueTooLarge, WrongType
from kvstore.core.limits import TTL_MS_MAX
from kvstore.data_model import edits, typed_values
from kvstore.data_model.edits import Append, Assign, Expire, Increment, IncrementFloat, Take, apply_edit

NOW = 1_000
HASH = typed_values.with_entries(None, "hash", {b"f": b"1"})
RULES = [
    # value, expiry, edit, then: value, expiry, changed, returned value
    (b"a", 2_000, Assign(b"b"), b"b", 0, True, None),
    (b"a", 2_000, Assign(b"b", keeps_expiry=True, returns_value=True), b"b", 2_000, True, b"a"),
    (b"a", 2_000, Assign(b"b", if_absent=True, returns_value=True), b"a", 2_000, False, b"a"),
    (b"a", NOW, Assign(b"b", if_absent=True, ttl_ms=5), b"b", 1_005, True, None),
    (None, 0, Assign(b"b", if_present=True), None, 0, False, None),
    (b"a", 0, Assign(b"b", expires=NOW), None, 0, True, None),
    (HASH, 0, Assign(b""), b"", 0, True, None),
    (b"", 2_000, Take(), None, 0, True, b""),
    (None, 0, Take(), None, 0, False, None),
    (None, 0, Append(b""), b"", 0, True, None),
    (b"-1", 2_000, Increment(1), b"0", 2_000, True, None),
    (HASH, 0, Expire(5), HASH, 1_005, True, None),
    (None, 0, Expire(5), None, 0, False, None),
    (b"a", 0, Expire(), b"a", 0, False, None),
    (b"a", 2_000, Expire(returns_value=True), b"a", 0, True, b"a"),
    (b"a", 0, Expire(expires=1, returns_value=True), None, 0, True, b"a"),
    (b"a", 2_000, Expire(5, if_persistent=True), b"a", 2_000, False, None),
    (b"a", 0, Expire(5, if_expiring=True), b"a", 0, False, None),
    (b"a", 0, Expire(5, if_later=True), b"a", 0, False, None),
    (b"a", 2_000, Expire(1_000, if_later=True), b"a", 2_000, False, None),
    (b"a", 2_000, Expire(1_001, if_later=True), b"a", 2_001, True, None),
    (b"a", 0, Expire(5, if_earlier=True), b"a", 1_005, True, None),
    (b"a", 2_000, Expire(1_000, if_earlier=True), b"a", 2_000, False, None),
]
SUMS = [
    (b"10.50", b"0.1", b"10.6"),
    (b"0.1", b"0.2", b"0.3"),
    (b"5.0e3", b"2.0E2", b"5200"),
    (b"+1.", b"-1", b"0"),
    (b"0", b"-1e-18", b"0"),
    (None, b".123456789012345678", b"0.12345678901234568"),
    (b"9223372036854775807", b"1", b"9223372036854775808"),
]
REFUSALS = [
    *((text, Increment(), NotANumber) for text in (b"", b" 1", b"1\n", b"+1", b"01", b"-0", b"1.0", b"1_0", b"9" * 19)),
    *((text, IncrementFloat(b"1"), NotANumber) for text in (b"", b" 1", b"nan", b"1e", b"1_0", b"1" * 6_000)),
    (b"-9223372036854775808", Increment(-1), NumberOutOfRange),
    *((text, IncrementFloat(b"-inf"), NumberOutOfRange) for text in (b"1", b"inf")),
    (b"9e9999", IncrementFloat(b"1"), NumberOutOfRange),
    *((HASH, edit, WrongType) for edit in (Take(), Append(b""), Increment(), Assign(b"", returns_value=True))),
    (HASH, edits.RemoveMembers([b"f"]), WrongType),
    (b"", Increment(field=b"f"), WrongType),
    (b"x" * 100, Append(b"x"), ValueTooLarge),
    (b"a", Expire(TTL_MS_MAX + 1), InvalidRequest),
]


def test_the_rules_of_strings_and_expiry():
    for value, expires, edit, *expected in RULES:
        value, expires, result = apply_edit(value, expires, NOW, edits.decode(edits.encode(edit)), bytes_max=100)
        assert [value, expires, result.changed, result.value] == expected, edit


def test_decimal_sums_are_exact_to_17_places():
    for value, amount, total in SUMS:
        assert apply_edit(value, 0, NOW, IncrementFloat(amount), bytes_max=100).value == total


def test_refused_edits():
    for value, edit, error in REFUSALS:
        with pytest.raises(error):
            apply_edit(value, 0, NOW, edit, bytes_max=100)
    for edit in (Assign(b"", ttl_ms=1, keeps_expiry=True), Assign(b"", True, True), Expire(-1), Append("text"), None):
        with pytest.raises(InvalidRequest):
            edits.encode(edit)


def test_a_value_above_a_lowered_limit_may_shrink():
    large = typed_values.with_entries(None, "set", {b"x" * 200: b"", b"y": b""})
    assert apply_edit(large, 0, NOW, edits.RemoveMembers([b"y"]), bytes_max=100).result.number == 1


def test_a_hash_behaves_like_a_dict_with_any_bytes():
    rng, value, model = Random(1), None, {}

    def draw():
        return bytes(rng.choices(b"\xff\xfe\xfd\0\1\2", k=rng.randint(0, 2)))

    for _ in range(600):
        fields, before = {draw(): draw() for _ in range(rng.choice([1, 3, 30]))}, len(model)
        edit = rng.choice([edits.SetFields(fields), edits.SetFields(fields, True), edits.DeleteFields([*fields] * 2)])
        if isinstance(edit, edits.DeleteFields):
            model = {name: each for name, each in model.items() if name not in fields}
        else:
            model |= {name: each for name, each in fields.items() if not (edit.if_absent and name in model)}
        value, _, result = apply_edit(value, 0, NOW, edit, bytes_max=1_000)
        assert result.number == abs(len(model) - before) and (value is None) == (not model)
        assert list(typed_values.fields_of(value).items()) == list(model.items())
        assert typed_values.fields_of(value, fields) == {name: model[name] for name in fields if name in model}
        assert typed_values.length_of(value, "hash") == len(model)


@pytest.mark.detects("marked-strings-are-escaped")
def test_a_string_is_never_taken_for_another_type():
    for plain in (HASH, typed_values.escape(HASH), typed_values.MAGIC, b"\xc1crdt\x01"):
        stored = apply_edit(None, 0, NOW, Assign(plain), bytes_max=100).value
        assert typed_values.type_of(stored) == "string" and typed_values.string_of(stored) == plain
