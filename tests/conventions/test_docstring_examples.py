"""The examples in the docstrings of the source give the results that they show."""

import doctest
from importlib import import_module
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


def modules_with_examples(package):
    paths = sorted(path for path in (ROOT / package).rglob("*.py") if b">>> " in path.read_bytes())
    return [".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__") for path in paths]


@pytest.mark.parametrize("package", ["kvstore", "chaos", "bench"])
def test_examples_in_docstrings_are_true(package):
    results = {name: doctest.testmod(import_module(name), verbose=False) for name in modules_with_examples(package)}
    assert [name for name, result in results.items() if result.failed] == []
    assert any(result.attempted for result in results.values())
