"""The signature of a resolver decides whether it gets the key. One that leaves this open is refused when it is set."""

from functools import partial, wraps
from typing import TYPE_CHECKING

import pytest

import kvstore
from kvstore.errors import InvalidRequest
from kvstore.testing import SimCluster

if TYPE_CHECKING:
    from collections.abc import Sequence


@pytest.fixture(scope="module")
def db():
    with SimCluster(1, mode="leaderless") as cluster:
        db = cluster.client()
        db.put("a", b"1")
        db.put("a", b"2")
        yield db


def decorated(function):
    @wraps(function)
    def wrapper(*arguments, **options):
        return function(*arguments, **options)

    return wrapper


class Policy:
    def __call__(self, api_keys):
        return api_keys[-1]

    def choose(self, name, candidates):
        return {b"a": candidates[-1]}[name]


def newest(values: Sequence[bytes]) -> bytes:
    """Only a type checker can evaluate its annotation."""
    return values[-1]


@pytest.mark.parametrize(
    "resolver",
    [
        max,
        partial(max, key=int),
        lambda key: key[-1],
        lambda api_keys, *, default=None: max(api_keys, default=default),
        lambda values, key: {b"a": key[-1]}[values],
        lambda name, candidates, position=-1: candidates[position],
        decorated(lambda values: values[-1]),
        decorated(lambda key, values: values[-1]),
        newest,
        decorated(newest),
        partial(newest),
        Policy(),
        Policy().choose,
    ],
)
def test_the_number_of_parameters_decides_and_not_their_names(db, resolver):
    assert db.get("a", resolver=resolver) == b"2"


@pytest.mark.parametrize(
    ("resolver", "advice"),
    [
        (lambda api_keys, default=None: max(api_keys), r"as \(values, \*, option"),
        (lambda key, values=(): max(values), r"declare it as \(key, values\)"),
        (lambda *arguments: max(arguments[-1]), "lambda values:"),
        (partial(newest, values=[]), r"but this one takes \(\*, values: Sequence\[bytes\] = "),
        (lambda: b"", "but this one takes"),
        (lambda key, values, extra: b"", "but this one takes"),
        (lambda key, values, *, extra: b"", "but this one takes"),
    ],
)
def test_a_resolver_that_fits_both_forms_or_none_is_refused_before_any_conflict(db, resolver, advice):
    for call in (
        lambda: kvstore.AsyncClient("kv://127.0.0.1:1", resolver=resolver),
        lambda: db.space(resolver=resolver),
        lambda: db.get("missing", resolver=resolver),
        lambda: db.update("a", bytes, resolver=resolver),
    ):
        with pytest.raises(InvalidRequest, match=advice):
            call()
    assert [sibling.value for sibling in db.read("a").siblings] == [b"1", b"2"]
