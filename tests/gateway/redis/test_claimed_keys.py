"""The Redis port cannot go around the indexes of documents."""

import pytest

from tests.support.gateway.redis_nodes import Error


@pytest.fixture
def database(nodes, redis):
    database = nodes.client().keyspace("redis-0")
    users = database.documents("users/", dict)
    users.create_index("name", unique=True)
    users.put("1", {"name": "Ada"})
    yield database
    database.delete_range("users/")


@pytest.mark.parametrize("command", ["SET users/doc/2 {}", "DEL users/indexes", "EXPIRE users/doc/1 9"])
def test_a_write_is_refused(redis, database, command):
    reply = redis(command)
    assert isinstance(reply, Error) and "collection of documents" in str(reply)
    assert database.documents("users/", dict).find(name="Ada") == {b"1": {"name": "Ada"}}


def test_flushdb_removes_a_collection_and_its_claim(redis, database):
    assert (redis("FLUSHDB"), redis("DBSIZE"), database.claims()) == (b"OK", 0, [])
    assert redis("SET users/doc/1 free") == b"OK"


def test_flushdb_in_a_transaction_deletes_the_whole_collection(redis, database):
    assert (redis("MULTI"), redis("FLUSHDB"), redis("EXEC"), redis("DBSIZE")) == (b"OK", b"QUEUED", [b"OK"], 0)
    assert database.claims() == [] and redis("SET users/doc/1 free") == b"OK"
