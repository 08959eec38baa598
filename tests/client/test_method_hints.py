"""Methods of Redis, etcd and dictionaries raise an error that names the method of kvstore."""

import pytest

import kvstore
from kvstore.client.basics.method_hints import METHODS

SPACES = [kvstore.Client, kvstore.AsyncClient, kvstore.Transaction, kvstore.AsyncTransaction]


def test_a_method_of_another_store_names_the_one_to_use() -> None:
    with kvstore.Client("kv://127.0.0.1:1") as db:
        with pytest.raises(AttributeError, match=r"'Client' object has no attribute 'incr': use increment\(key\)"):
            db.incr("visits")
        with pytest.raises(AttributeError, match=r"use put\(key, value\) to write a value"):
            db.set("user:1", "Ada")
        with pytest.raises(TypeError, match="use put"):
            db.set("user:1", "Ada", ex=60)
        with pytest.raises(AttributeError, match=r"'nothing'$"):
            _ = db.nothing
        assert "keys" not in dir(db) and {"set", "put"} <= set(dir(db))


@pytest.mark.parametrize("space", SPACES)
def test_other_attributes_are_as_fast_as_before(space: type) -> None:
    assert not hasattr(space, "__getattr__"), "it would make each access to an attribute three times as slow"
    assert not any(hasattr(space, name) for name in METHODS.keys() - {"set"})


def test_the_named_methods_exist() -> None:
    assert [use for use in METHODS.values() if not hasattr(kvstore.Client, use.partition("(")[0])] == []


@pytest.mark.parametrize(
    ("guess", "hint"),
    [
        (lambda: kvstore.connect("kv://127.0.0.1:1", codec="json"), r"space\(codec="),
        (lambda: kvstore.Record(b"k", False, None, None).vector_clock, "use clock"),
        (lambda: kvstore.Client.lpush, r"queue\(name\)\.put.*docs/guides/tasks\.md"),
        (lambda: kvstore.Client.zadd, r"an index.*queue.*docs/guides/tasks\.md"),
        (lambda: kvstore.LocalCluster, "kvstore.testing"),
        (lambda: kvstore.connect_async, "AsyncClient"),
        (lambda: kvstore.ConflictError, "kvstore.errors.ConflictError"),
    ],
)
def test_a_guessed_name_leads_to_the_right_one(guess, hint):
    with pytest.raises((AttributeError, TypeError), match=hint):
        guess()
