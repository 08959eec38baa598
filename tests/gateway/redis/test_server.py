"""Redis clients on three nodes."""

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import AsyncMock

import pytest
import redis as redis_py

from kvstore.client.routes.routing import ClusterMap
from kvstore.core.errors import WrongPartition
from kvstore.gateway.redis import connection, keys
from kvstore.gateway.redis.commands import cluster as cluster_commands
from kvstore.node.step.requests import Failure, ReadRequest
from kvstore.transactions.messages import decode_lock_request
from tests.support.gateway.redis_nodes import Error, RedisNodes, cluster_client, packed, wait_until


def server_of(nodes, name="n1"):
    return nodes.listeners[name].frontend.redis


# ── clients ──


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py(nodes, protocol):
    with redis_py.Redis("127.0.0.1", nodes.ports["n2"], protocol=protocol, db=3, client_name="shop") as client:
        assert client.set("visits", 1, ex=100) and client.incr("visits") == 2 and 90 < client.ttl("visits") <= 100
        assert client.pipeline().incr("visits").get("visits").delete("visits").execute() == [3, b"3", 1]
        assert (client.info()["redis_mode"], client.info("cluster")["cluster_enabled"]) == ("standalone", 0)
        assert client.info()["loading"] == 0 and client.config_get("appendf*") == {"appendfsync": "always"}
        assert (client.client_info()["name"], client.client_info()["db"]) == ("shop", 3)
        assert client.command()["mset"]["step_count"] == 2


def test_values_are_shared_with_the_kvstore_client(nodes, redis):
    db = nodes.client(keyspace="redis-0")
    assert redis.pipeline([("SET", "a", b"\xff", "EX", 100), "INCRBY n 5", ("SET", "m", b"\xc1crdt\x01")])[1] == 5
    assert db.get_many(["a", "n", "m"]) == {"a": b"\xff", "n": b"5", "m": b"\xc1crdt\x01"} and db.read("a").expires
    db.put("b", b"41", ttl=100)
    db.counter("c").add(3)
    assert redis.pipeline(["INCR b", "GET c"]) == [42, b"3"] and 0 < redis("TTL b") <= 100
    nodes.client().put("elsewhere", b"1")
    assert redis.pipeline(["FLUSHALL", "DBSIZE", "SELECT default", "GET elsewhere"]) == [b"OK", 0, b"OK", b"1"]
    assert "no keyspace" in redis("SELECT nothing") and "out of range" in redis("SELECT 16")


def test_each_command_counts_once_for_the_busiest_clients(nodes, redis, monkeypatch):
    calls = []
    monkeypatch.setattr(server_of(nodes).runtime.sample, "on_gateway_call", lambda *client: calls.append(client))
    for command in ("SET a 1", "GET a", "SET a 2", "INCR a"):
        redis(command)
    assert len(calls) == 4


def test_a_value_expires_and_transactions_do_not_prolong_it(redis):
    redis("SET n 0 PX 100000")
    expires = redis("PEXPIRETIME n")
    assert redis.pipeline(["MULTI", "INCR n", "SET other 1", "EXEC", "PEXPIRETIME n"])[3:] == [[1, b"OK"], expires]
    redis("PEXPIRE n 20")
    wait_until(lambda: redis("GET n") is None)


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
@pytest.mark.detects("redis-keys-in-order", "redis-commands-wait")
def test_other_modes_refuse_by_name_what_they_cannot_keep(nodes, redis, mode):
    nodes.client().create_keyspace(mode, mode=mode, partitions=1)
    replies = redis.pipeline([f"SELECT {mode}", "SET a 1", "SET a 2 EX 100", "GET a", "KEYS *", "TTL a"])
    assert replies[:5] == [b"OK", b"OK", b"OK", b"2", [b"a"]] and replies[5] > 0
    for refused in ("INCR a", "SET a 3 NX", "MSET a 3 b 3", "MGET a b", "DEL a b", "WATCH a"):
        reply = redis(refused)
        assert reply.startswith(f"ERR '{refused.split()[0].lower()}' is refused") and "keyspace with a leader" in reply
    assert redis.pipeline(["MULTI", "SET a 4", "EXEC"])[2].startswith("ERR 'exec' is refused")
    assert redis.pipeline(["GET a", "DEL a", "EXISTS a"]) == [b"2", 1, 0]


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_only_commands_that_return_a_value_fail_on_siblings(nodes, redis, mode):
    nodes.client().create_keyspace(f"{mode}-carts", mode=mode, partitions=1)
    carts = nodes.client().keyspace(f"{mode}-carts")
    carts.put("cart", b"milk", ttl=900, write="all")
    carts.put("cart", b"tea", ttl=100, write="all")

    redis(f"SELECT {mode}-carts")
    assert redis.pipeline(["EXISTS cart", "TYPE cart", "SCAN 0 TYPE string"]) == [1, b"string", [b"0", [b"cart"]]]
    assert 100 < redis("TTL cart") <= 900
    assert all("concurrent values" in reply for reply in redis.pipeline(["GET cart", "MGET cart"]))


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_other_modes_expire_count_and_flush(nodes, redis, mode):
    nodes.client().create_keyspace(f"{mode}-plain", mode=mode)
    assert redis.pipeline([f"SELECT {mode}-plain", "SET a 1", "EXPIRE a 900", "EXPIRE a 5 GT"])[2:] == [1, 0]
    assert 0 < redis("TTL a") <= 900
    assert redis.pipeline(["GETEX a PERSIST", "TTL a", "FLUSHDB", "EXISTS a"]) == [b"1", -1, b"OK", 0]

    nodes.client().create_keyspace(f"{mode}-counters", mode=mode, conflicts="crdt")
    assert redis.pipeline([f"SELECT {mode}-counters", "INCR n", "EXPIRE n 900", "INCRBY n 4"])[1:] == [1, 1, 5]
    assert 0 < redis("TTL n") <= 900
    assert redis.pipeline(["GET n", "PERSIST n", "EXPIRE n -1", "DECR n"]) == [b"5", 1, 1, -1]


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_an_addition_succeeds_whichever_replica_the_client_of_the_gateway_prefers(nodes, redis, monkeypatch, mode):
    nodes.client().create_keyspace(f"{mode}-likes", mode=mode, conflicts="crdt", partitions=1)
    assert redis.pipeline([f"SELECT {mode}-likes", "INCR n"]) == [b"OK", 1]

    # The gateway's own node may be the client's last choice. But all its connections end at that node.
    def own_node_last(self, partition_id, *, avoid, **options):
        return sorted(["n2", "n3", "n1"], key=avoid.__contains__)

    monkeypatch.setattr(ClusterMap, "preferred_node", lambda self, partition_id: "n2")
    monkeypatch.setattr(ClusterMap, "nodes_to_try", own_node_last)
    assert redis("INCR n") == 2


def test_a_leaderless_keyspace_with_transactions_changes_expiries(nodes, redis):
    nodes.client().create_keyspace("claims", mode="leaderless", transactions=True, partitions=1)
    assert redis.pipeline(["SELECT claims", "SET a 1", "EXPIRE a 900"])[2] == 1
    assert 0 < redis("TTL a") <= 900
    assert redis.pipeline(["GETEX a PERSIST", "TTL a", "EXPIRE a 0", "EXISTS a"]) == [b"1", -1, 1, 0]


def test_a_connection_outlives_a_dropped_keyspace(nodes, redis):
    db = nodes.client()
    db.create_keyspace("brief", partitions=1)
    assert redis.pipeline(["SELECT brief", "SET a 1"]) == [b"OK", b"OK"]
    db.drop_keyspace("brief")
    wait_until(lambda: "no keyspace 'brief'" in str(redis("GET a")))
    assert redis.pipeline(["SELECT 0", "SET a 1", "WAIT 1 0", ("KEYS", "a" * 600)]) == [b"OK", b"OK", 1, []]


# ── pipelines ──


def test_a_pipeline_shares_log_entries_and_reads_its_own_writes(nodes, redis):
    steps = nodes.one.metrics.steps.value
    assert redis.pipeline([f"SET k{i} {i}" for i in range(2000)]) == [b"OK"] * 2000
    assert nodes.one.metrics.steps.value - steps < 1000
    replies = redis.pipeline([each for i in range(50) for each in (f"SET k{i} x", f"GET k{i}", f"DEL k{i} k{i + 50}")])
    assert replies == [b"OK", b"x", 2] * 50
    assert redis.pipeline([*(f"SET new{i} 1" for i in range(10)), "DBSIZE", "SET last 1"])[10] == 1910


@pytest.mark.parametrize("form", ["SET {} 1", "INCR {}"])
@pytest.mark.parametrize("refused", [[], [("SET", "", "1")]])
def test_every_snapshot_has_a_beginning_of_a_pipeline(nodes, redis, form, refused):
    names = [f"k{i}" for i in range(40)]  # enough for a batch to be sorted by partition
    commands = [form.format(name) for name in names]
    replies = redis.pipeline(commands[:7] + refused + commands[7:])
    assert [place for place, reply in enumerate(replies) if isinstance(reply, Error)] == [7] * len(refused)
    db = nodes.client(keyspace="redis-0")
    for record in db.read_many(names).values():
        found = db.with_options(as_of=record.version).get_many(names)
        assert found.keys() == set(names[: len(found)])
    assert len(db.get_many(names)) == len(names)


@pytest.mark.parametrize("count", [1, 8])
@pytest.mark.detects("redis-reads-undivided")
def test_a_delayed_read_is_not_overtaken_by_later_ones(nodes, redis, monkeypatch, count):
    names, held, submit = [f"data{i}" for i in range(count)], [], nodes.one.submit_request

    def delay(request, deadline_ms, reply, sender=0):
        if isinstance(request, ReadRequest) and request.spans:
            submit(request, deadline_ms, lambda answer: reply(Failure.of(WrongPartition("a partition is closed"))))
        elif isinstance(request, ReadRequest) and b"ready" in request.keys and not held:
            held.append((request, deadline_ms, reply, sender))
        else:
            submit(request, deadline_ms, reply, sender)

    async def release():
        submit(*held[0])

    monkeypatch.setattr(nodes.one, "submit_request", delay)
    redis.send(b"".join(packed("GET", name) for name in ["ready", *names]))
    wait_until(lambda: held)
    nodes.connect("n2").pipeline([f"SET {name} 1" for name in [*names, "ready"]])
    nodes.run(release())
    ready, *data = (redis.reply() for _ in range(count + 1))
    assert ready is None or data == [b"1"] * count  # None if the node has repeated the read meanwhile


def test_single_commands_obey_the_state_of_their_connection(redis):
    commands = ["SET a 1", "GET a", "GET a b", "MULTI", "SET a 2", "EXEC", "get a", "SUBSCRIBE news", "GET a"]
    replies = list(map(redis, commands))
    assert "wrong number" in replies[2] and replies[4:7] == [b"QUEUED", [b"OK"], b"2"] and "only (P)SUB" in replies[8]


def test_a_pipeline_spans_groups(nodes, redis):
    nodes.client().create_keyspace("spread", replicas=1)
    redis("SELECT spread")
    for form, reply in (("SET {} 1", b"OK"), ("INCR {}", 2), ("GET {}", b"2")):
        assert redis.pipeline([form.format(i) for i in range(12)]) == [reply] * 12


def test_contended_pipelines_lose_no_increment(nodes):
    with ThreadPoolExecutor() as pool:
        commands = ["INCR a", "INCR b"] * 6
        replies = pool.map(lambda each: each.pipeline(commands), [nodes.connect(name) for name in nodes.ports])
    assert sorted(number for each in replies for number in each) == sorted([*range(1, 19)] * 2)


def test_a_client_that_reads_no_replies_holds_back_only_itself(nodes, monkeypatch):
    monkeypatch.setattr(connection, "OUTPUT_BYTES", 1 << 20)
    monkeypatch.setattr(connection, "WINDOW_BYTES", 1 << 20)
    redis = nodes.connect()
    value, number = b"x" * 100_000, redis("CLIENT ID")
    redis("SET", "large", value)
    redis.send(packed("GET", "large") * 150 + packed("SET", "end", "1"))
    (slow,) = (each for each in list(server_of(nodes).connections) if each.session.id == number)
    wait_until(lambda: slow.transport.get_write_buffer_size() > connection.OUTPUT_BYTES)
    assert nodes.connect()("GET end") is None
    assert slow.transport.get_write_buffer_size() < connection.OUTPUT_BYTES + 2 * connection.WINDOW_BYTES
    assert all(redis.reply() == value for _ in range(150)) and redis.reply() == b"OK"


def test_too_many_unread_replies_close_the_connection(redis, monkeypatch):
    monkeypatch.setattr(connection, "REPLY_BYTES_MAX", 1000)
    assert redis.pipeline([("ECHO", "x" * 900)] * 2) == [b"x" * 900] * 2
    redis.send(packed("ECHO", "x" * 1000))
    assert redis.is_closed()


def test_a_client_that_only_sends_is_disconnected(nodes, redis, monkeypatch):
    monkeypatch.setattr(connection, "INPUT_BYTES_MAX", 1 << 20)
    monkeypatch.setattr(connection, "STALL_S", 0.05)
    with pytest.raises(ConnectionError):
        for _ in range(1000):
            redis.send(packed("ECHO", b"x" * (1 << 20)))


def test_inline_commands_are_answered_after_the_client_has_closed_its_side(redis):
    redis.send(b'SET a "b c"\r\nGET a\n')
    redis.socket.shutdown(socket.SHUT_WR)
    assert [redis.reply(), redis.reply()] == [b"OK", b"b c"] and redis.is_closed()


@pytest.mark.parametrize("request_line", [b"POST / HTTP/1.1", b"GET / HTTP/1.1"])
def test_an_http_request_closes_the_connection_before_its_body_runs(nodes, redis, request_line):
    redis.send(request_line + b"\r\nHost: 127.0.0.1\r\n\r\nSET a 1\r\n")
    assert redis.is_closed() and nodes.connect()("GET a") is None


def test_bad_input_ends_the_connection_after_the_earlier_replies(redis):
    redis.send(packed("SET", "a", "1") + b"*1\r\n:1\r\n" + packed("SET", "a", "2"))
    assert redis.reply() == b"OK" and redis.reply().startswith("ERR Protocol error") and redis.is_closed()


def test_limits_of_the_store_are_errors_of_the_command(redis, monkeypatch):
    large = b"x" * (2 << 20)
    assert "at most 480" in redis("GET", "k" * 481) and "allows 1048576" in redis("SET", "a", large)
    assert "empty" in redis("SET", "", "1") and "ten years" in redis("SET a 1 EX 999999999")
    assert "allows 1048576" in redis.pipeline(["MULTI", "SET a 1", ("MSET", "b", "1", "c", large), "EXEC"])[3]
    assert redis("EXISTS a b") == 0
    monkeypatch.setattr(keys, "READ_BYTES_MAX", 10)
    assert "reads at most" in redis.pipeline(["MSET a 1234 b 1234 c 1234", "MGET a a a"])[1]
    assert "reads at most" in redis("MGET a b c")
    assert "reads at most" in redis.pipeline(["MULTI", "EXISTS a b c", "EXEC"])[2]
    assert "reads at most" in redis.pipeline(["MULTI", "GET a", "GET a", "EXEC"])[3]
    assert redis("DEL a b") == 2  # each value counts once


# ── transactions ──


def test_transactions_over_all_partitions_are_serializable(nodes):
    accounts = [f"account{i}" for i in range(8)]

    def transfer(connection, source):
        for target in accounts[:5]:
            connection.pipeline(["MULTI", f"DECR {source}", f"INCR {target}", "INCR transfers", "EXEC"])
            assert sum(int(each or 0) for each in connection("MGET", *accounts)) == 0

    with ThreadPoolExecutor() as pool:
        list(pool.map(transfer, [nodes.connect(name) for name in nodes.ports], accounts[5:]))
    assert nodes.connect()("GET transfers") == b"15"


def test_locks_have_short_leases_and_are_renewed(nodes, redis, monkeypatch):
    nodes.client().create_keyspace("locking", transactions="pessimistic")
    leases, submit = [], nodes.one.submit_request

    def delay(request, deadline_ms, reply, sender=0):
        if isinstance(request, ReadRequest) and request.lock and request.keys == [b"first"]:
            leases.append(decode_lock_request(request.lock).lease_ms)
        if isinstance(request, ReadRequest) and request.keys == [b"second"] and len(leases) < 2:
            nodes.one.loop.call_later(0.01, delay, request, deadline_ms, reply, sender)
        else:
            submit(request, deadline_ms, reply, sender)

    monkeypatch.setattr(nodes.one, "submit_request", delay)
    assert redis.pipeline(["SELECT locking", "MSET first 1 second 1"]) == [b"OK", b"OK"]
    assert len(leases) >= 2 and max(leases) <= 1000


def test_exec_reads_its_keys_together(nodes, redis):
    steps = nodes.one.metrics.steps.value
    assert redis.pipeline(["MULTI", *(f"INCR n{i % 200}" for i in range(400)), "EXEC"])[-1] == [1] * 200 + [2] * 200
    assert nodes.one.metrics.steps.value - steps < 200


@pytest.mark.parametrize(
    ("before", "between", "commits"),
    [
        ([], [], True),
        (["SET w 1", "DEL w"], ["DEL w", "SET unwatched 1"], True),
        ([], ["SET w 1"], False),
        ([], ["SET w 1", "DEL w"], False),
        (["SET w 1"], ["SET w 1"], False),
        (["SET w 1"], ["DEL w"], False),
        (["SET w 1"], ["EXPIRE w 100"], False),
    ],
)
@pytest.mark.detects("redis-watch-is-checked", "redis-watch-reads-history")
def test_exec_fails_if_a_watched_key_of_another_database_has_changed(nodes, redis, before, between, commits):
    other = nodes.connect("n2")
    other.pipeline(before)
    redis("WATCH w")
    other.pipeline(between)
    replies = redis.pipeline(["SELECT 3", "DEL a", "MULTI", "SET a 1", "EXEC", "GET a"])
    assert replies[4:] == ([[b"OK"], b"1"] if commits else [None, None])


@pytest.mark.parametrize(
    ("create", "remove"), [("SET w 1", "DEL w"), ("SADD w 1", "SREM w 1"), ("INCR w", "RENAME w x")]
)
def test_exec_fails_if_a_pipeline_has_created_and_removed_a_watched_key(nodes, redis, create, remove):
    redis("WATCH w")
    nodes.connect("n2").pipeline([create, "SET other 1", remove])
    assert redis.pipeline(["MULTI", "SET a 1", "EXEC", "GET other"])[2:] == [None, b"1"]


def test_exec_fails_after_a_watch_that_failed(redis):
    replies = redis.pipeline([("WATCH", "a", "k" * 481), "MULTI", "SET a 1", "EXEC", "GET a"])
    assert "at most 480" in replies[0] and replies[3:] == [None, None]


@pytest.mark.parametrize("expiry", ["EXPIRE a 600", "PERSIST a"])
@pytest.mark.parametrize(("write", "read"), [("SET a 1", "GET"), ("HSET a f 1", "HGETALL"), ("SADD a m", "SMEMBERS")])
def test_rename_moves_a_value_with_its_type_and_expiry(redis, write, read, expiry):
    redis.pipeline([write, expiry, "SET b old EX 900"])
    before = redis.pipeline([f"{read} a", "PEXPIRETIME a"])
    assert redis.pipeline(["RENAME a b", "EXISTS a", f"{read} b", "PEXPIRETIME b"]) == [b"OK", 0, *before]


def test_rename_needs_the_key_and_renamenx_a_free_name(redis):
    assert "no such key" in redis("RENAME a a") and "no such key" in redis("RENAMENX a b")
    redis("MSET a 1 b 2")
    assert redis.pipeline(["RENAME a a", "RENAMENX a a", "RENAMENX a b", "RENAMENX a c"]) == [b"OK", 0, 0, 1]
    assert redis("EVAL", "return redis.call('rename', 'c', 'd')", "0") == b"OK"
    assert "at most 480" in redis("RENAME", "d", "k" * 481)
    assert redis("MGET a b c d") == [None, b"2", None, b"1"]


def test_expire_refuses_a_time_beyond_64_bits(redis):
    redis("SET a 1")
    assert "invalid expire time" in redis(f"EXPIRE a {-(10**17)}")
    assert redis.pipeline(["EXISTS a", f"PEXPIRE a {-(10**17)}", "EXISTS a"]) == [1, 1, 0]


def test_tools_learn_the_keys_of_a_script_and_the_word_size(redis):
    assert redis("COMMAND GETKEYS EVALSHA digest 2 a b argument") == [b"a", b"b"]
    assert redis("COMMAND GETKEYS EVAL source 0 argument") == []
    assert b"arch_bits:64" in redis("INFO server")


# ── scans ──


def test_any_node_continues_a_scan_even_if_keys_are_deleted(nodes, redis):
    names = {b"session:0123456789:%03d" % i for i in range(120)}
    redis("MSET", "other", "1", *(word for name in names for word in (name, "1")))
    connections, cursor, found, pages = [nodes.connect(name) for name in nodes.ports], b"0", [], 0
    while not pages or cursor != b"0":
        cursor, page = connections[pages % 3]("SCAN", cursor, "MATCH", "session:*", "TYPE", "string")
        assert int(cursor) < 1 << 53
        found, pages = found + page, pages + 1
        if pages == 2:
            assert len(found) == len(set(found))
            names.remove(following := min(names - set(found)))
            redis("DEL", following)
    assert set(found) == names and pages >= 3


def test_long_scans_have_many_pages(redis, monkeypatch):
    monkeypatch.setattr(keys, "PAGE_KEYS_MAX", 2)
    redis.pipeline([f"SET k{i} 1" for i in range(100)])
    assert redis("DBSIZE") == 100 and len(redis("KEYS k?")) == 10 and len(redis("SCAN 0 COUNT 70")[1]) == 70


# ── cluster ──


def test_metrics(nodes, redis):
    redis.pipeline(["GET a", "NOTHING"])
    text = nodes.one.metrics.text().decode()
    assert 'kvstore_redis_command_seconds_count{command="get"}' in text
    assert 'kvstore_redis_errors_total{code="ERR"} 0' not in text and 'kvstore_redis_errors_total{code="OOM"} 0' in text


def test_wait_counts_the_keyspace_with_the_fewest_replicas_each_time(nodes, redis):
    with nodes.client() as db:
        db.create_keyspace("single", replicas=1, partitions=1)
    commands = ["SELECT single", "SET a 1", "SELECT 0", "SET a 1", "WAIT 1 0", "WAIT 2 0"]
    assert redis.pipeline(commands)[-2:] == [0, 0]


@pytest.mark.detects("redis-wait-asks-replicas")
def test_cluster_clients_and_wait_while_a_node_stops(nodes, redis, monkeypatch):
    assert redis.pipeline(["SET a 1", "WAIT 1 0", "WAIT 2 0", "WAITAOF 1 2 0"]) == [b"OK", 1, 2, [1, 2]]
    assert redis("CLUSTER KEYSLOT {user1000}.following") == 3443
    wait_until(lambda: len(redis("CLUSTER SLOTS")[0]) == 5)
    with cluster_client(nodes.ports["n3"]) as cluster:
        assert cluster.incr("a") == 2 and cluster.get_default_node().port == nodes.ports["n3"]
        leaving = nodes.connect("n3")
        monkeypatch.setattr(cluster_commands, "_reaches_all", AsyncMock(return_value=False))  # so that WAIT blocks
        monkeypatch.setattr(cluster_commands, "ROUND_S_MAX", 0.01)
        leaving.send(packed("SET", "b", "1") + packed("WAIT", 9, 0))
        assert leaving.reply() == b"OK"
        wait_until(lambda: any(each._running for each in list(server_of(nodes, "n3").connections)))
        nodes.run(nodes.stop("n3"))
        monkeypatch.undo()
        try:
            assert leaving.reply() >= 1 and leaving.is_closed()
            assert cluster.incr("a") == 3
            began = time.monotonic()
            assert redis.pipeline(["SET a 4", "WAIT 2 200"]) == [b"OK", 1] and time.monotonic() - began >= 0.2
        finally:
            nodes.run(nodes.start("n3"))
    assert redis("WAIT 2 0") == 2


def test_a_command_for_lists_or_sorted_sets_points_to_queues_and_indexes(redis):
    for name in ("lpush", "RPUSHX", "BRPOP", "LLEN", "BLMOVE", "ZADD", "BZPOPMIN"):
        error = redis(name, "a")
        assert error.startswith(f"ERR unknown command '{name}'")
        assert all(f"docs/guides/{page}.md" in error for page in ("queues", "tasks", "documents"))
    assert "docs/reference/redis.md" in redis("LOLWUT")


def test_the_port_has_the_time_of_the_python_clients_after_a_wrong_jump(tmp_path, monkeypatch):
    monkeypatch.setattr("kvstore.clocks.held_jump.WRITE_WAIT_MS", 0)
    with RedisNodes(tmp_path, 1) as nodes:
        redis = nodes.connect()
        assert redis("SET session ada EX 3600") == b"OK"

        monkeypatch.setattr(nodes.one.clock, "wall", lambda: time.time_ns() // 1_000_000 + 7_200_000)
        nodes.client().put("visit", b"")
        assert redis("SET code 4711 EX 600") == b"OK"
        assert [redis("TTL session"), redis("TTL code")] == pytest.approx([3_600, 600], abs=120)
