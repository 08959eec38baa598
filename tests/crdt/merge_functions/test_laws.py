"""Trials of merge functions: lawful ones pass, and the others get a minimal counterexample."""

import itertools
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.crdt.merge_functions.budget import bytes_max
from kvstore.crdt.merge_functions.functions import (
    BUILT_IN,
    Form,
    MergeFunction,
    json_union,
    lines,
    longest,
    merge_function,
)
from kvstore.crdt.merge_functions.laws import check_laws

CARTS = ({"milk": 1}, {"tea": 2, "milk": 3})
Merge = Callable[[Any, Any], Any]


@pytest.mark.parametrize("function", BUILT_IN, ids=str)
def test_the_built_in_ones_are_lawful(function: MergeFunction) -> None:
    trial = check_laws(function)
    assert trial.broken is None and trial.refused == 0 and trial.merges > 1_000


def largest_of_each(one: dict[str, int], other: dict[str, int]) -> dict[str, int]:
    return {key: max(one.get(key, 0), other.get(key, 0)) for key in one | other}


def test_a_lawful_user_function_passes() -> None:
    assert check_laws(merge_function("cart", form="json", samples=CARTS)(largest_of_each)).broken is None


def hangs_on_tea(one: Any, other: Any) -> Any:
    while "tea" in one and "tea" in other:
        pass
    return largest_of_each(one, other)


def picks_between(one: int, other: int) -> int:
    """Commutative and idempotent, but not associative."""
    return max(one, other) if one == other or (one + other) % 2 else min(one, other)


calls = itertools.count()

BREAKERS: list[tuple[Merge, dict[str, Any], str, dict[str, str]]] = [
    (
        lambda one, other: one | other, {"form": "json", "samples": CARTS}, "it is not commutative",
        {"a": '{"tea":0}', "b": '{"tea":1}', "merge(a, b)": '{"tea":1}', "merge(b, a)": '{"tea":0}'},
    ),
    (
        lambda one, other: one + other, {"form": "json", "samples": (1, 2)}, "it is not idempotent",
        {"a": "0", "b": "1", "merge(a, b)": "1", "merge(that, b)": "2"},
    ),
    (
        picks_between, {"form": "json", "samples": (1, 5, 9)}, "it is not associative", {},
    ),
    (
        lambda one, other: (one, other, next(calls))[2], {"form": "json", "samples": (1, 2)},
        "it is not deterministic", {"a": "0", "b": "0"},
    ),
    (
        lambda one, other: max(one, other) * 300, {}, "its results grow without bound",
        {"a": "b''", "b": "b'a'", "merge(a, b)": "no result: it returns 300 bytes for values of 0 and 1"},
    ),
    (
        hangs_on_tea, {"form": "json", "samples": CARTS}, "it does not terminate",
        {"a": '{"tea":0}', "b": '{"tea":0}', "merge(a, b)": "no result: it does not terminate"},
    ),
    (
        lambda one, other: one["eggs"], {"form": "json", "samples": CARTS}, "it refuses its own samples",
        {"a": '{"milk":1}', "b": '{"milk":1}', "merge(a, b)": "no result: it raises KeyError: 'eggs'"},
    ),
    (lambda one, other: one.nonsense, {}, "it refuses all tested values", {}),
]  # fmt: skip


@pytest.mark.parametrize(("merge", "more", "law", "shown"), BREAKERS)
def test_a_broken_law_has_a_minimal_counterexample(
    merge: Merge, more: dict[str, Any], law: str, shown: dict[str, str]
) -> None:
    broken = check_laws(merge_function("x", **more)(merge)).broken
    assert broken is not None and broken.law == law
    assert shown.items() <= broken.shown.items()
    assert str(broken).startswith(f"{law}: ")


def test_values_may_be_refused_if_that_is_independent_of_their_order() -> None:
    def only_even(one: int, other: int) -> int:
        if one % 2 or other % 2:
            raise ValueError("odd")
        return max(one, other)

    trial = check_laws(merge_function("even", form="json", samples=(2, 4))(only_even))
    assert trial.broken is None and trial.refused > 0

    def only_one_way(one: int, other: int) -> int:
        if one % 2:
            raise ValueError("odd")
        return max(one, other)

    broken = check_laws(merge_function("even", form="json", samples=(2, 4))(only_one_way)).broken
    assert broken is not None and broken.law == "it is not commutative"


JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-(1 << 70), 1 << 70) | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.sampled_from("abc"), inner, max_size=3),
    max_leaves=8,
)  # fmt: skip
TEXTS = st.text(st.sampled_from("ab\n"), max_size=8)
VALUES = ((json_union, JSON), (lines, TEXTS), (longest, st.binary(max_size=3)))


@pytest.mark.parametrize(("function", "values"), VALUES)
@given(data=st.data())
def test_the_generator_finds_everything_that_hypothesis_finds(
    function: MergeFunction, values: st.SearchStrategy[Any], data: st.DataObject
) -> None:
    def merge(one: bytes, other: bytes) -> bytes:
        result = function.form.encode(function(function.form.decode(one), function.form.decode(other)))
        assert len(result) <= bytes_max(one, other)
        return result

    a, b, c = (function.form.encode(data.draw(values)) for _ in "abc")
    assert merge(a, b) == merge(b, a) and merge(a, a) == a
    assert merge(merge(a, b), c) == merge(a, merge(b, c))


def test_a_union_of_objects_has_the_fields_of_both() -> None:
    one, other = {"milk": 1, "tags": ["a"], "who": {"name": "Ada"}}, {"milk": 2, "tags": ["b"], "who": {"age": 36}}
    assert json_union(one, other) == {"milk": 2, "tags": ["a", "b"], "who": {"name": "Ada", "age": 36}}
    assert json_union({"a": 1}, [1]) == {"a": 1} and json_union(None, False) is False
    assert Form.JSON.encode(json_union(1, 1.0)) == Form.JSON.encode(json_union(1.0, 1))
