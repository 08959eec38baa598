"""The locks of kvstore are no data for the Redis port, and exclude those of SET NX."""

from contextlib import ExitStack

import pytest

from tests.support.gateway.redis_nodes import Error

REFUSED = ["GET", "GETDEL", "GETEX", "STRLEN", "DEL", "PERSIST", "INCR"]
WITH_ARGUMENTS = ["SET report 1", "SET report 1 XX", "SET report 1 NX GET", "EXPIRE report 1", "RENAME report other"]


@pytest.fixture
def lock(nodes):
    database = nodes.client().keyspace("redis-0")
    with database.lock("report", ttl="1h") as held:  # leaving the block raises if the lock was ended
        yield held


def in_transaction(redis, command):
    assert (redis("MULTI"), redis(command)) == (b"OK", b"QUEUED")
    replies = redis("EXEC")
    return replies[0] if isinstance(replies, list) else replies


@pytest.mark.parametrize("command", [f"{name} report" for name in REFUSED] + WITH_ARGUMENTS)
def test_a_command_on_a_held_lock_is_refused(redis, lock, command):
    for reply in (redis(command), in_transaction(redis, command)):
        assert isinstance(reply, Error) and "WRONGTYPE" in reply and "force_release" in reply


def test_set_nx_and_a_lock_exclude_each_other(nodes, redis, lock):
    assert redis("SET report me NX PX 600000") is None and in_transaction(redis, "SET report me NX") is None
    assert redis("SETNX report me") == 0
    assert (redis("TYPE report"), redis("MGET report")) == (b"lock", [None])

    assert redis("SET other me NX PX 600000") == b"OK"
    assert not nodes.client().keyspace("redis-0").lock("other").acquire(blocking=False)


def test_flushdb_skips_a_held_lock(redis, lock):
    for flush in (redis, lambda command: in_transaction(redis, command)):
        assert redis("SET data 1") == flush("FLUSHDB") == b"OK"
        assert (redis("GET data"), redis("TYPE report")) == (None, b"lock")


def test_a_lock_is_neither_listed_nor_counted(nodes, redis, lock):
    database = nodes.client().keyspace("redis-0")
    with ExitStack() as stack:
        for number in range(20):  # a replica counts all rows of its page but the last
            stack.enter_context(database.lock(f"lock:{number}", ttl="1h"))
        assert redis("SET data 1 EX 3600") == b"OK"

        for send in (redis, lambda command: in_transaction(redis, command)):
            assert (send("KEYS *"), send("SCAN 0"), send("DBSIZE")) == ([b"data"], [b"0", [b"data"]], 1)
