"""Seeded sequences of commands get the same bytes from kvstore and from Valkey."""

import os
import time
from random import Random

import pytest

from tests.support.gateway.redis_nodes import RedisNodes, Resp, running_valkey

SEEDS = range(int(os.environ.get("KVSTORE_REDIS_SEEDS", 2)))
SOON = int(time.time()) + 100_000
WORDS = {
    "K": ["a", "b", "c", "ab", "a*", b"\xff\r\n"],
    "V": ["", "0", "7", "-3", "007", " 1", "1.5", "x", "9223372036854775807", b"\xc1crdt\x01", b"\r\n*1000\r\n"],
    "N": ["0", "1", "-1", "-4", "3", "+1", "x", "1.0", "9223372036854775807", "-9223372036854775808"],
    "I": ["-1", "0", "1", "2", "3", "x"],
    "F": ["0.5", "-1.25", "2", "1e2", "x", "inf"],
    "S": ["0", "-1", "x", "100000000"],
    "T": ["0", "-1", "5", SOON, SOON + 1, SOON + 2],
    "M": ["0", "5", SOON * 1000, SOON * 1000 + 700],
    "O": ["NX", "xx", "GET", "KEEPTTL", "other"],
    "C": ["NX", "XX", "gt", "LT", "other"],
    "P": ["*", "a*", "?", "[a-b]", "[^a]*", "a\\*", "*b", "[", "[b-a]?", "\\"],
}
FORMS = """GET K, SET K V, SET K V, SET K V O, SET K V O O, SET K V EXAT T, SET K V O PXAT M, SET K V EX, SETNX K V,
GETSET K V, GETDEL K, GETEX K, GETEX K PERSIST, GETEX K EXAT T, GETEX K O, MGET K K K, MSET K V K V, MSET K V K,
MSETNX K V K V, DEL K, DEL K K K, UNLINK K K, EXISTS K K K, TOUCH K, TYPE K, STRLEN K, GETRANGE K N N, APPEND K V,
INCR K, DECR K, INCRBY K N, DECRBY K N, INCRBYFLOAT f F, EXPIREAT K T, EXPIREAT K T C, PEXPIREAT K M C C, PERSIST K,
EXPIRETIME K, PEXPIRETIME K, SETEX t S V, SET t V EX S, SET t V px S,
PSETEX t S V, EXPIRE t S, PERSIST t, KEYS P, DBSIZE, ECHO V, PING, GET, RENAME K K, RENAMENX K K,
EXPIRE K -100000000000000000, COMMAND GETKEYS EVAL V I K K"""
COLLECTION_FORMS = """HSET K K V, HSET K K V K V, HSET K K V K, HMSET K K V, HSETNX K K V, HGET K K, HMGET K K K,
HGETALL K, HKEYS K, HVALS K, HEXISTS K K, HSTRLEN K K, HLEN K, HDEL K K K, HINCRBY K K N, HINCRBYFLOAT h f 0.25,
HSCAN K 0 MATCH P, HSCAN K 0 NOVALUES, SADD K K K, SADD K K K K, SREM K K K, SMEMBERS K, SISMEMBER K K,
SMISMEMBER K K K, SCARD K, SSCAN K 0 MATCH P, SMOVE K K K, SINTER K K, SUNION K K, SDIFF K K, SINTERSTORE K K K,
SUNIONSTORE K K K, SDIFFSTORE K K K, SPOP none, SPOP none 2, SRANDMEMBER none, SRANDMEMBER none -2, SET K V, DEL K,
DEL K K, TYPE K, EXPIREAT K T, EXPIRETIME K, RENAME K K, RENAMENX K K"""
FORWARD = "return redis.pcall(unpack(ARGV))"
SCRIPTS = [
    "return {1.9, -1.9, true, false, KEYS[1], {ARGV[1], {}}, nil, 1}",
    "return false",
    "return {redis.status_reply('A'), redis.error_reply('a'), redis.error_reply('-MY a'), {err = 'MY b'}}",
    "return {pcall(redis.call, 'incrby', 'k', 'x')}",
    "return {redis.call('echo', 1 / 4), redis.call('echo', 2 ^ 53), redis.call('echo', 0.1 + 0.2)}",
    "return {cjson.encode({1, 'a/b\\n', {x = 0.1}, {}}), cjson.decode('[1e2, null]')[1], redis.sha1hex(1)}",
]
SUBSCRIPTIONS = """UNSUBSCRIBE, PUNSUBSCRIBE a, SUBSCRIBE a, SUBSCRIBE a, PSUBSCRIBE a*, PING, PING x, UNSUBSCRIBE b,
UNSUBSCRIBE, UNSUBSCRIBE, PUNSUBSCRIBE, PUBLISH a b, PUBSUB NUMSUB a, PUBSUB NUMPAT, SUBSCRIBE a, RESET,
PUBSUB CHANNELS"""
CONTROL = ["MULTI", "MULTI", "EXEC", "EXEC", "EXEC", "DISCARD", "WATCH K", "WATCH K K", "UNWATCH", "FLUSHDB"]


def draw(rng, forms):
    return [rng.choice(WORDS[word]) if word in WORDS else word for word in rng.choice(forms).split()]


@pytest.fixture(scope="module")
def ports(tmp_path_factory):
    folder = tmp_path_factory.mktemp("valkey")
    with running_valkey(folder) as valkey, RedisNodes(folder, 1) as nodes:
        yield nodes.ports["n1"], valkey


def comparable(reply):
    """Keys are listed in any order."""
    if isinstance(reply, list):
        return sorted(reply) if all(isinstance(each, bytes) for each in reply) else list(map(comparable, reply))
    return reply


@pytest.mark.parametrize("seed", SEEDS)
def test_two_connections_with_transactions(ports, seed):
    rng, forms = Random(seed), FORMS.split(",")
    with Resp(ports[0]) as ours, Resp(ports[1]) as theirs, Resp(ports[0]) as ours2, Resp(ports[1]) as theirs2:
        for connection in (ours, theirs):
            connection.pipeline(["FLUSHDB", f"HELLO {2 + seed % 2}"])
        lists_keys = False
        for step in range(250):
            pair = (ours, theirs) if rng.random() < 0.7 else (ours2, theirs2)
            words = draw(rng, CONTROL if pair[0] is ours and rng.random() < 0.2 else forms)
            one, other = (connection.pipeline([words])[0] for connection in pair)
            lists_keys = lists_keys or words[0] == "KEYS"
            if lists_keys and isinstance(other, list) and words[0] != "MGET":
                assert comparable(one) == comparable(other), (step, words)
            else:
                assert pair[0].received == pair[1].received, (step, words)


@pytest.mark.parametrize("seed", SEEDS)
def test_hashes_sets_and_scripts(ports, seed):
    """Each command is sent directly, in MULTI or by a script."""
    rng, forms = Random(seed), COLLECTION_FORMS.split(",")
    with Resp(ports[0]) as ours, Resp(ports[1]) as theirs:
        for connection in (ours, theirs):
            connection.pipeline(["FLUSHDB", f"HELLO {2 + seed % 2}"])
        for step in range(300):
            words = draw(rng, forms)
            commands = rng.choice([[words], ["MULTI", words, "EXEC"], [["EVAL", FORWARD, 0, *words]]])
            one, other = (connection.pipeline(commands) for connection in (ours, theirs))
            if words[0] in ("SMEMBERS", "SSCAN", "SINTER", "SUNION", "SDIFF"):
                assert (comparable(one), len(ours.received)) == (comparable(other), len(theirs.received)), commands
            else:
                assert ours.received == theirs.received, (step, commands)


@pytest.mark.parametrize("protocol", [2, 3])
def test_results_of_scripts_and_subscriptions(ports, protocol):
    with Resp(ports[0]) as ours, Resp(ports[1]) as theirs:
        for connection in (ours, theirs):
            connection.pipeline(["FLUSHDB", f"HELLO {protocol}"])
        for words in [*(["EVAL", script, 1, "k", "v"] for script in SCRIPTS), *SUBSCRIPTIONS.split(",")]:
            for connection in (ours, theirs):
                connection.pipeline([words])
            assert ours.received == theirs.received, words


@pytest.mark.parametrize("seed", SEEDS)
def test_a_pipeline_gets_the_replies_of_commands_that_run_one_by_one(ports, seed):
    rng, forms = Random(seed), FORMS.split(",")
    commands = ["FLUSHDB", *(draw(rng, forms) for _ in range(250))]
    with Resp(ports[0]) as ours, Resp(ports[1]) as theirs:
        for words, one, other in zip(commands, ours.pipeline(commands), theirs.pipeline(commands), strict=True):
            assert (sorted(one), words) == (sorted(other), words) if words[0] == "KEYS" else one == other, words
