"""The parser, patterns and error words, without a node."""

import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.core import errors
from kvstore.gateway.redis.patterns import compile_pattern
from kvstore.gateway.redis.replies import RedisError, encode, error_reply
from kvstore.gateway.redis.requests import LIMITS, LIMITS_BEFORE_LOGIN, ProtocolError, RequestParser
from tests.support.gateway.redis_nodes import packed

PIECES = st.sampled_from([b"*", b"$", b"\r\n", b"1", b"0", b"-1", b"a", b"%", b":", b"+", b"~", b"_", b",", b"*1\r\n"])


def parse(chunks, limits=LIMITS):
    parser, found = RequestParser(), []
    try:
        for chunk in chunks:
            parser.feed(chunk)
            while (words := parser.next_command(limits)) is not None:
                found.append(words)
    except ProtocolError as error:
        found.append(str(error))
    return found


@given(st.lists(st.lists(st.lists(PIECES).map(b"".join), min_size=1, max_size=4), max_size=4), st.integers(1, 200))
def test_commands_are_found_wherever_the_reads_end(commands, size):
    data = b"".join(packed(*words) for words in commands)
    assert parse(data[at : at + size] for at in range(0, len(data), size)) == commands


@given(st.lists(PIECES | st.just(packed("GET", "a")) | st.just(b"$1\r\na\r\n"), max_size=12).map(b"".join))
def test_hiredis_changes_nothing_in_how_any_bytes_are_understood(data):
    assert parse([data]) == parse(data[at : at + 1] for at in range(len(data)))


def test_inline_commands():
    assert parse([b"SET a \"b\\x41 c\"\r\n\r\nGET 'a'\n"]) == [[b"SET", b"a", b"bA c"], [], [b"GET", b"a"]]


@pytest.mark.parametrize(
    ("data", "limits", "problem"),
    [
        (b"*2000000000\r\n", LIMITS, "at most 100000 words"),
        (b"*1\r\n*2000000000\r\n", LIMITS, "expected '$', got '*'"),
        (b"*1\r\n" * 1000, LIMITS, "expected '$', got '*'"),
        (b"*1\r\n%1\r\n*0\r\n*0\r\n", LIMITS, "expected '$', got '%'"),
        (b"*1\r\n$16777217\r\n", LIMITS, "at most 16777216 bytes"),
        (b"*1\r\n$-1\r\n", LIMITS, "invalid bulk length"),
        (b"*1\r\n$" + b"1" * 40, LIMITS, "invalid bulk length"),
        (b"*1\r\n$1\r\nabc", LIMITS, "invalid CRLF"),
        (b"a" * 70_000, LIMITS, "too big inline"),
        (b'GET "a\r\n', LIMITS, "unbalanced quotes"),
        (b"*101\r\n", LIMITS_BEFORE_LOGIN, "at most 100 words"),
        (packed("AUTH", "a" * 9000, "b" * 9000), LIMITS_BEFORE_LOGIN, "at most 16384 bytes"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_bad_input_is_refused_at_its_header(data, limits, problem):
    assert problem in parse([data], limits)[0]


def test_a_pattern_with_many_stars_does_not_backtrack():
    began = time.process_time()
    assert not compile_pattern(b"*a" * 200 + b"*b")(b"a" * 480)
    assert time.process_time() - began < 1


def test_words_of_a_client_cannot_begin_another_reply():
    assert encode(RedisError("ERR 'a\r\n+OK'"), 2) == b"-ERR 'a  +OK'\r\n"


@pytest.mark.parametrize("kind", errors.BY_CODE.values())
def test_only_unknown_means_that_a_write_may_have_happened(kind):
    assert str(error_reply(kind(), "set", writes=True)).startswith("UNKNOWN ") == kind().maybe_applied
    assert not str(error_reply(kind(), "get", writes=False)).startswith("UNKNOWN")
