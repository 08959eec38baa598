"""The edit that adds to a vector: its sums, its refusals, and its clock of pushes."""

import struct
from math import inf, nan

import pytest

from kvstore.core.errors import InvalidRequest, NotANumber, NumberOutOfRange, ValueTooLarge, WrongType
from kvstore.data_model import edits, typed_values
from kvstore.data_model.edits import AddVector
from kvstore.data_model.vectors import LENGTH_MAX, WORKERS_MAX, vector_of
from kvstore.layers.parameters.blocks import AMOUNT_MAX
from kvstore.node.leader.state.edit_commands import ENTRY_BYTES_MAX

FLOAT32_MAX = (2 - 2**-23) * 2.0**127


def addition(*numbers, at=None, dtype="float32", length=3, **more):
    indexes = None if at is None else struct.pack(f"<{len(at)}H", *at)
    code = "f" if dtype == "float32" else "d"
    return AddVector(dtype, length, struct.pack(f"<{len(numbers)}{code}", *numbers), indexes, **more)


def after(*changes, value=None):
    for change in changes:
        value = edits.apply_edit(value, 0, 1, edits.decode(edits.encode(change)), bytes_max=100).value
    return value


def numbers_of(value):
    return struct.unpack("<3f", vector_of(value, "float32", 3).numbers)


def test_dense_and_sparse_sums_are_rounded_to_the_type():
    assert numbers_of(after(addition(1, 2, 2**24), addition(0.5, 1, at=[0, 2]), addition(at=[]))) == (1.5, 2, 2**24)
    double = after(addition(0.1, dtype="float64", length=1), addition(0.2, dtype="float64", length=1))
    assert double == b"\x94\xa6vector\xa7float64\xc4\x08" + struct.pack("<d", 0.1 + 0.2) + b"\x90"


@pytest.mark.detects("pushes-are-added-once")
def test_a_numbered_push_is_added_once():
    first, second = addition(1, 0, 0, worker=2, push=1), addition(0, 1, 0, worker=2, push=5)
    value = after(first, first, second, addition(0, 0, 1, worker=0, push=1), first, second)
    assert numbers_of(value) == (1, 1, 1) and vector_of(value, "float32", 3).pushes == [1, 0, 5]
    assert not edits.apply_edit(value, 0, 1, second, bytes_max=100).result.changed


def test_the_largest_amount_of_a_push_cannot_overflow():
    value = after(addition(FLOAT32_MAX, -FLOAT32_MAX, 0), addition(AMOUNT_MAX, -AMOUNT_MAX, 0))
    assert numbers_of(value) == (FLOAT32_MAX, -FLOAT32_MAX, 0)


@pytest.mark.parametrize(
    ("value", "edit", "error"),
    [
        (None, addition(1, nan, 1), NotANumber),
        (None, addition(-inf, at=[1]), NotANumber),
        (after(addition(0, FLOAT32_MAX, 0)), addition(FLOAT32_MAX, at=[1]), NumberOutOfRange),
        (after(large := addition(1e308, dtype="float64", length=1)), large, NumberOutOfRange),
        *((None, addition(*[1] * len(at), at=at), InvalidRequest) for at in ([3], [1, 1], [2, 1])),
        (None, addition(1, 2), InvalidRequest),
        (None, addition(1, 2, at=[0]), InvalidRequest),
        (None, AddVector("float32", 3, b"12", b"1"), InvalidRequest),
        (None, AddVector("int8", 1, b"1"), InvalidRequest),
        (None, addition(at=[], length=LENGTH_MAX + 1), InvalidRequest),
        (None, addition(at=[], worker=WORKERS_MAX, push=1), InvalidRequest),
        (None, addition(at=[], length=100), ValueTooLarge),
        (after(addition(1, 2, 3)), addition(1, 2, length=2), WrongType),
        (after(addition(1, 2, length=2)), addition(1, dtype="float64", length=1), WrongType),
        *((text, addition(1, 2, 3), WrongType) for text in (b"", b"twelve bytes", b"\x94\xa1\xff")),
        (typed_values.with_entries(None, "hash", {b"f": b"1"}), addition(1, 2, 3), WrongType),
    ],
)
def test_refusals(value, edit, error):
    with pytest.raises(InvalidRequest) as raised:
        after(edit, value=value)
    assert type(raised.value) is error


def test_small_edits_that_create_large_vectors_use_up_the_budget_of_an_entry():
    assert 32 * edits.cost_of(addition(at=[], dtype="float64", length=LENGTH_MAX), 0) >= ENTRY_BYTES_MAX
