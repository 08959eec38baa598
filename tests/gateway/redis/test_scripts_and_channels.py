"""Scripts, hashes, sets and channels on three nodes."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvstore.gateway.redis import channels, connection, keys
from kvstore.gateway.redis.lua.pool import WORKERS_MAX
from tests.support.gateway.redis_nodes import packed, wait_until

NAMES = ("n1", "n2", "n3")
HIT = """local hits = tonumber(redis.call('get', KEYS[1]) or 0) + 1
redis.call('set', KEYS[1], hits) redis.call('hincrby', 'undeclared', 'hits', 1) return hits"""

# ── scripts ──


def test_scripts_of_many_connections_on_one_key_all_succeed(nodes, redis):
    def hit(client):
        return client.pipeline([["EVAL", HIT, 1, "limit"]] * 2)

    with ThreadPoolExecutor(12) as pool:
        replies = pool.map(hit, [nodes.connect(NAMES[number % 3]) for number in range(12)])
    assert sorted(each for pair in replies for each in pair) == list(range(1, 25))
    assert redis("HGET undeclared hits") == b"24"


def test_scripts_that_wait_for_locks_occupy_no_process(nodes, redis):
    db, add = nodes.client(keyspace="locking"), "return redis.call('incr', KEYS[1])"
    db.create_keyspace("locking", partitions=1, transactions="pessimistic")
    waiting = [nodes.connect() for _ in range(WORKERS_MAX)]
    assert redis.pipeline(["SELECT locking", ("EVAL", add, 1, "free")])[1] == 1
    with db.transaction() as tx:
        for key, client in enumerate(waiting):
            tx.put(str(key), b"1")
            client("SELECT locking")
            client.send(packed("EVAL", add, 1, key))
        assert redis("EVAL", add, 1, "free") == 2
    assert [client.reply() for client in waiting] == [2] * WORKERS_MAX


def test_commands_that_share_a_transaction_fail_one_by_one(nodes, redis):
    """They wait for a lock together."""
    add, clients = "return redis.call('incr', KEYS[1])", [nodes.connect() for _ in range(4)]
    refused = "redis.call('incr', KEYS[1]) redis.call('get', ('x'):rep(1000))"
    server = nodes.listeners["n1"].frontend.redis
    redis.pipeline([["SCRIPT", "LOAD", add], ["SCRIPT", "LOAD", refused]])
    with nodes.client().keyspace("redis-0").transaction(strategy="pessimistic") as transaction:
        transaction.put("n", b"10")
        for count, (client, script) in enumerate(zip(clients, (add, add, refused, add), strict=True), 1):
            client.send(packed("EVAL", script, 1, "n"))
            wait_until(lambda n=count: sum(len(queue.waiting) for queue, _ in server.commits._queues.values()) == n)
    first, second, third, fourth = (client.reply() for client in clients)
    assert [first, second, fourth, redis("GET n")] == [11, 12, 13, b"13"] and third.startswith("ERR")


def test_a_command_does_not_share_a_snapshot_from_before_its_arrival(nodes, redis):
    redis("SET k old")
    server = nodes.listeners["n1"].frontend.redis
    session = max((each.session for each in list(server.connections)), key=lambda each: each.id)
    late = []

    async def read(call):
        return (await call.keys.read(b"k")).value

    async def read_and_pause(call):
        await read(call)
        if not late:
            await session.database.put(b"k", b"new")
            late.append(asyncio.create_task(server.commits.run(session, read, [b"k"], True)))
            await asyncio.sleep(0)

    async def both():
        await server.commits.run(session, read_and_pause, [b"k"], True)
        return await late[0]

    assert nodes.run(both()) == b"new"


def test_a_node_knows_the_scripts_that_it_was_sent(nodes, redis):
    other, digest = nodes.connect("n2"), redis("SCRIPT", "LOAD", "return ARGV[1]")
    assert redis("EVALSHA", digest.upper(), 0, "a") == b"a"
    assert other("EVALSHA", digest, 0, "a").startswith("NOSCRIPT")
    assert other.pipeline([["EVAL", "return ARGV[1]", 0, "a"], ["EVALSHA_RO", digest, 0, "b"]]) == [b"a", b"b"]
    exists = ["SCRIPT", "EXISTS", digest, "0"]
    assert redis.pipeline([exists, "SCRIPT FLUSH", exists]) == [[1, 0], b"OK", [0, 0]]


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["EVAL_RO", "redis.call('set', 'a', 1)", 0], "read-only"),
        (["EVAL", "redis.call('eval', 'return 1', 0)", 0], "not allowed"),
        (["EVAL", "redis.call('select', 1)", 0], "not allowed"),
        (["EVAL", "redis.call('exec')", 0], "not allowed"),
        (["EVAL", "redis.call('none')", 0], "unknown command"),
        (["EVAL", "return 1", 1], "greater than number of args"),
        (["EVAL", "return 1", -1], "negative"),
        (["SCRIPT", "LOAD", "return ("], "Error compiling"),
        (["SCRIPT", "LOAD", "#!lua\nreturn 1"], "flags"),
        (["SCRIPT", "LOAD", " " * (2 << 20)], "at most"),
    ],
    ids=lambda each: str(each)[:40],
)
def test_refusals(redis, words, message):
    assert message in redis(*words)


def test_an_error_keeps_the_writes_of_a_script_and_a_limit_discards_them(redis):
    assert "user_script:1: no" in redis("EVAL", "redis.call('set', 'a', 1) error('no')", 0)
    greedy = ["EVAL", "redis.call('set', 'a', 2) local s = 'x' while true do s = s .. s end", 0]
    assert "nothing was written" in redis(*greedy)
    assert "nothing was written" in redis.pipeline(["MULTI", "SET b 1", greedy, "EXEC"])[-1]
    assert redis("MGET a b") == [b"1", None]


# ── hashes and sets ──


def test_hashes_and_sets_keep_their_type_and_expiry(nodes, redis):
    commands = ["HSET h a 1 b 2", "EXPIRE h 100", "HINCRBY h a 4", "HDEL h b c", "HGETALL h", "PERSIST h"]
    assert redis.pipeline(commands) == [2, 1, 5, 1, [b"a", b"5"], 1]
    commands = ["SADD s a b c", "SADD t b", "SMOVE s t c", "SDIFFSTORE h s t", "SMEMBERS h", "SINTER s t"]
    assert nodes.connect("n2").pipeline(commands) == [3, 1, 1, 1, [b"a"], [b"b"]]
    assert redis("HGET s a").startswith("WRONGTYPE")


def test_each_member_is_popped_once(nodes, redis):
    redis("SADD", "s", *range(12))
    assert len(set(redis("SRANDMEMBER s 5"))) == 5 and len(redis("SRANDMEMBER s -20")) == 20
    with ThreadPoolExecutor(3) as pool:
        popped = pool.map(lambda client: [*client("SPOP s 3"), client("SPOP s")], map(nodes.connect, NAMES))
    assert sorted(int(each) for members in popped for each in members) == list(range(12))
    assert redis("EXISTS s") == 0


def test_a_reply_that_repeats_values_is_bounded(redis, monkeypatch):
    monkeypatch.setattr(keys, "READ_BYTES_MAX", 10)
    redis.pipeline(["HSET h f 1234", "SADD s 1234"])
    assert "at most" in redis("HMGET h f f f") and "at most" in redis("SRANDMEMBER s -3")


# ── channels ──


def test_expired_keys_can_be_subscribed_before_their_database_is_used(redis):
    assert redis("SUBSCRIBE __keyevent@9__:expired") == [b"subscribe", b"__keyevent@9__:expired", 1]


def test_subscribers_of_all_nodes_get_all_messages_in_order(nodes, redis):
    subscribers = list(map(nodes.connect, NAMES))
    subscribers[2]("HELLO 3")
    for each in subscribers:
        assert each.pipeline(["SUBSCRIBE a", "PSUBSCRIBE b*"]) == [[b"subscribe", b"a", 1], [b"psubscribe", b"b*", 2]]
    script = ["EVAL", "redis.call('publish', 'a', 6) redis.call('publish', 'a', 7)", 0]
    commands = ["PUBLISH a 1", "PUBLISH b1 2", "PUBLISH c x", "MULTI", "PUBLISH a x", "DISCARD"]
    assert redis.pipeline(commands)[:3] == [1, 1, 0]
    redis.pipeline(["MULTI", "PUBLISH a 3", "SET k v", "PUBLISH b2 4", "PUBLISH a 5", "EXEC", script])
    for each in subscribers:
        messages = [each.reply() for _ in range(7)]
        assert messages[:2] == [[b"message", b"a", b"1"], [b"pmessage", b"b*", b"b1", b"2"]]
        assert [int(message[-1]) for message in messages] == list(range(1, 8))
    assert [subscribers[0]("PING"), subscribers[2]("GET k")] == [[b"pong", b""], b"v"]
    assert redis.pipeline(["PUBSUB CHANNELS", "PUBSUB NUMSUB a c", "PUBSUB NUMPAT"]) == [[b"a"], [b"a", 1, b"c", 0], 1]
    subscribers[0].socket.close()
    wait_until(lambda: redis("PUBSUB NUMPAT") == 0)


def test_a_subscriber_gets_nothing_from_before_its_subscription(nodes, redis, monkeypatch):
    first, second, may_deliver, deliver = nodes.connect(), nodes.connect(), asyncio.Event(), channels.Feed._deliver

    async def delayed(*arguments):
        await may_deliver.wait()
        await deliver(*arguments)

    async def release():
        may_deliver.set()

    monkeypatch.setattr(channels.Feed, "_deliver", delayed)
    first("SUBSCRIBE c")
    redis("PUBLISH c before")
    second("SUBSCRIBE c")
    redis("PUBLISH c after")
    nodes.run(release())
    assert [first.reply()[2], second.reply()[2]] == [b"before", b"after"]


def test_expired_keys_are_announced(nodes, redis):
    subscriber = nodes.connect("n2")
    assert "only keyspace notification" in subscriber("PSUBSCRIBE __keyevent@0__:*")
    subscriber("SUBSCRIBE __keyevent@0__:expired")
    redis.pipeline(["SET deleted 1 EX 100", "DEL deleted", "SET short 1 PX 50"])
    assert subscriber.reply() == [b"message", b"__keyevent@0__:expired", b"short"]


def test_a_subscriber_that_does_not_read_is_disconnected(nodes, redis, monkeypatch):
    monkeypatch.setattr(connection, "PUSHED_BYTES_MAX", 1 << 20)
    slow = nodes.connect()
    slow.pipeline([["PSUBSCRIBE", "slow" + "*" * number] for number in range(50)])
    wait_until(lambda: redis("PUBLISH", "slow", "x" * 200_000) == 0)


def test_a_refused_subscription_subscribes_to_nothing(redis, monkeypatch):
    monkeypatch.setattr(channels, "PATTERNS_MAX", 1)
    assert "at most" in redis("PSUBSCRIBE x* y*") and "at most" in redis("SUBSCRIBE", "x" * 480)
    assert redis("PUBLISH x 1") == 0


def test_subscriptions_continue_when_the_leader_stops(nodes):
    """The last test of the module: a node stays down."""
    nodes.connect()("PUBLISH a 0")
    leader = nodes.client().keyspace(keys.CHANNELS).read("a").receipt.node
    subscriber, publisher = (nodes.connect(name) for name in NAMES if name != leader)
    subscriber("SUBSCRIBE a")
    publisher("PUBLISH a 1")
    nodes.run(nodes.stop(leader))
    assert publisher.pipeline(["PUBLISH a 2", "PUBLISH a 3"]) == [0, 0]
    assert [subscriber.reply()[2] for _ in range(3)] == [b"1", b"2", b"3"]
