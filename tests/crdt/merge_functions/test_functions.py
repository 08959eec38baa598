"""Valid and invalid merge functions."""

import doctest
from typing import Any

import pytest

from kvstore.core.errors import ConfigError
from kvstore.crdt.merge_functions import functions
from kvstore.crdt.merge_functions.functions import Form, merge_function


@pytest.mark.parametrize("function", functions.BUILT_IN, ids=str)
def test_examples_of_the_built_in_ones_are_true(function: functions.MergeFunction) -> None:
    """They are objects, which doctest skips."""
    runner = doctest.DocTestRunner()
    for examples in doctest.DocTestFinder().find(function.merge, str(function), globs=vars(functions)):
        runner.run(examples)
    assert runner.tries and not runner.failures


def test_a_merge_function_has_a_name_and_a_version_and_stays_callable() -> None:
    made = merge_function("cart", version=2, form="json", samples=[{"milk": 1}])(lambda one, other: one | other)
    assert (str(made), made({"a": 1}, {"b": 2})) == ("cart@2", {"a": 1, "b": 2})


WRONG: list[tuple[dict[str, Any], str]] = [
    ({"name": "my cart"}, "expected NAME@VERSION"),
    ({"name": "cart@1"}, "expected NAME@VERSION"),
    ({"name": ""}, "expected NAME@VERSION"),
    ({"version": ""}, "expected NAME@VERSION"),
    ({"form": "xml"}, "expected a form of bytes, text, json, got 'xml'"),
    ({"samples": ["milk"]}, "the sample 'milk' is not bytes"),
    ({"form": "json", "samples": [object()]}, "is not json"),
]


@pytest.mark.parametrize(("change", "words"), WRONG)
def test_an_invalid_function_is_refused_at_once(change: dict[str, Any], words: str) -> None:
    with pytest.raises(ConfigError, match=words):
        merge_function(**({"name": "cart"} | change))(max)


def test_forms_convert_arguments_and_check_results() -> None:
    assert Form.JSON.decode(b'{"b": [1.50]}') == {"b": [1.5]} and Form.JSON.encode({"b": 1, "a": 2}) == b'{"a":2,"b":1}'
    assert Form.TEXT.decode("é".encode()) == "é" and Form.TEXT.encode("é") == "é".encode()
    for form, data in ((Form.JSON, b"milk"), (Form.TEXT, b"\xff")):
        with pytest.raises(ValueError):
            form.decode(data)
    with pytest.raises(TypeError, match="of text returns str, not bytes"):
        Form.TEXT.encode(b"milk")
    with pytest.raises(TypeError, match="of bytes returns bytes, not NoneType"):
        Form.BYTES.encode(None)
