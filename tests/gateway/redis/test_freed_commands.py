"""Commands and connections free their values without a garbage collection."""

import socket

import pytest

from kvstore.gateway.redis.channels import Feed
from kvstore.gateway.redis.session import Session
from tests.support.garbage import VALUE, instances_of, no_values_in_cycles
from tests.support.gateway.redis_nodes import packed, wait_until

REFUSED = (b"SET", b"k", VALUE, b"EX", b"0")


@pytest.mark.parametrize(
    "commands",
    [
        [(b"MSET", b"a", VALUE, b"b", b"1")],
        [REFUSED],
        ["MULTI", (b"SET", b"k", VALUE * 3), "EXEC"],
    ],
    ids=["transaction", "error", "failed commit"],
)
def test_commands_free_their_values(redis, commands):
    redis.pipeline(commands)
    with no_values_in_cycles():
        for _ in range(3):
            redis.pipeline(commands)


def test_a_lost_connection_frees_its_incomplete_command(nodes):
    with no_values_in_cycles():
        for _ in range(3):
            connection = nodes.connect()
            connection.send(packed(b"SET", b"k", VALUE)[:-9])
            connection.socket.shutdown(socket.SHUT_WR)
            assert connection.is_closed()


@pytest.mark.parametrize("command", ["SET k v", "WATCH k", "SUBSCRIBE news"])
def test_a_closed_connection_is_freed(nodes, command):
    with no_values_in_cycles():
        before = instances_of(Session, Feed)
        for _ in range(5):
            with nodes.connect() as connection:
                connection(command)
        wait_until(lambda: instances_of(Session, Feed) <= before)
