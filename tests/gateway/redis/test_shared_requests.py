"""Pipelines, scripts and commands with many keys share commits and requests, and each write keeps its event."""

import re
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import pytest

from kvstore.core.errors import WrongPartition
from kvstore.node.leader.rows.mvcc_store import PartitionRows
from kvstore.node.step.requests import Failure, ReadRequest
from tests.support.gateway.redis_nodes import Error, packed, wait_until

SUM = "local sum = 0 for _, key in ipairs(KEYS) do sum = sum + redis.call('get', key) end return sum"
NAMES = [f"k{number}" for number in range(300)]


def requests(nodes, operation):
    """Return the number of requests that the clients of n1 have sent. A write request is at most one commit."""
    text = nodes.one.metrics.text().decode()
    return sum(map(float, re.findall(rf'^kvstore_request_seconds_count{{operation="{operation}"}} (\S+)', text, re.M)))


def counted(nodes, operation, call):
    """Return the result of a call, and the number of its requests."""
    before = requests(nodes, operation)
    return call(), requests(nodes, operation) - before


def fewest_reads(nodes, call):
    """Like `counted`, but of three calls, because a slow machine makes the node repeat a request."""
    return min((counted(nodes, "read", call) for _ in range(3)), key=lambda each: each[1])


def changes(events, count):
    return [(event.key, event.value) for event in islice(events, count)]


def watch(nodes, keyspace="redis-0"):
    return nodes.client(keyspace=keyspace).watch(timeout=30)


# ── pipelines ──


@pytest.mark.parametrize(
    ("form", "reply_of", "value_of"),
    [
        ("SET k {}", lambda number: b"OK", lambda number: b"%d" % number),
        ("INCR k", lambda number: number + 1, lambda number: b"%d" % (number + 1)),
        ("APPEND k x", lambda number: number + 1, lambda number: b"x" * (number + 1)),
    ],
    ids=["set", "incr", "append"],
)
@pytest.mark.detects("redis-steps-keep-writes")
def test_a_pipeline_on_one_key_takes_few_commits_and_has_every_event(nodes, redis, form, reply_of, value_of):
    with watch(nodes) as events:
        replies, commits = counted(nodes, "write", lambda: redis.pipeline([form.format(each) for each in range(300)]))
        assert replies == list(map(reply_of, range(300))) and commits <= 10
        assert changes(events, 1) == [(b"k", value_of(0))]
        assert changes(events, 299) == [(b"k", value_of(number)) for number in range(1, 300)]


def test_a_pipeline_fills_a_hash_in_few_commits(nodes, redis):
    replies, commits = counted(nodes, "write", lambda: redis.pipeline([("HSET", "h", name, 1) for name in NAMES]))
    assert replies == [1] * 300 and commits <= 10 and redis("HLEN h") == 300


@pytest.mark.parametrize(
    "settings",
    [{"partitions": 1}, {"history_versions": 1}, {"replicas": 1}, {"transactions": "pessimistic"}],
    ids=lambda settings: next(iter(settings)),
)
@pytest.mark.detects("commits-delete-their-own-puts")
def test_each_write_of_a_mixed_pipeline_has_its_event(nodes, redis, settings):
    """With one replica the partitions are in several Raft groups, so the commit has two phases."""
    keyspace = nodes.client().create_keyspace(f"events-{next(iter(settings))}", **settings).name
    steps = [("SET {} 1", b"1"), ("INCR {}", b"2"), ("DEL {}", None), ("INCRBY {} 7", b"7"), ("GETDEL {}", None)]
    names = NAMES[:12]
    commands = [command for name in names for form, _ in steps for command in (form.format(name), f"GET {name}")]
    expected = [(name.encode(), value) for name in names for _, value in steps]
    assert redis.pipeline([f"SELECT {keyspace}", "GET k"]) == [b"OK", None]

    with watch(nodes, keyspace) as events:
        replies, commits = counted(nodes, "write", lambda: redis.pipeline(commands))
        assert replies[1::2] == [value for _, value in expected] and commits <= 10
        assert redis("EXISTS", *names) == 0
        found = changes(events, len(expected))
    if "partitions" not in settings:  # only a partition orders its events
        found.sort(key=lambda change: names.index(change[0].decode()))
    assert found == expected


def test_a_watch_does_not_read_a_long_history_for_each_write_of_a_pipeline(nodes, redis, monkeypatch):
    nodes.client().create_keyspace("long", partitions=1, history_versions=1_000)
    assert redis.pipeline(["SELECT long", *["INCR k"] * 300])[-1] == 300
    iter_versions, examined = PartitionRows.iter_versions, []

    def counting(*arguments):
        for version in iter_versions(*arguments):
            examined.append(version)
            yield version

    monkeypatch.setattr(PartitionRows, "iter_versions", counting)
    with watch(nodes, "long") as events:
        redis.pipeline(["INCR k"] * 60)
        assert changes(events, 60) == [(b"k", b"%d" % number) for number in range(301, 361)]
    assert len(examined) < 2_000


def test_backups_restore_the_last_write_of_each_pipeline(nodes, redis, tmp_path):
    """With one replica the commits have two phases, so the log of the backup has decisions, too."""
    admin = nodes.client()
    admin.create_keyspace("saved", replicas=1, partitions=4)
    names = NAMES[:8]
    assert redis("SELECT saved") == b"OK"
    admin.backup(tmp_path, keyspaces=["saved"])

    redis.pipeline([f"{verb} {name}" for name in names for verb in ("INCR", "DEL", "INCR", "INCR")])
    between = admin.backup(tmp_path, keyspaces=["saved"], incremental=True).instant
    redis.pipeline([f"{verb} {name}" for name in names for verb in ("DEL", "INCR", "DEL")])
    admin.backup(tmp_path, keyspaces=["saved"], incremental=True)

    admin.restore(tmp_path, rename="between", at=between)
    admin.restore(tmp_path, rename="last")
    assert dict(nodes.client(keyspace="between").scan()) == {name.encode(): b"2" for name in names}
    assert dict(nodes.client(keyspace="last").scan()) == {}


def test_errors_in_a_pipeline_on_one_key_reach_only_their_commands(nodes, redis):
    commands = ["INCR k", "HSET k f 1", "INCR k", ("APPEND", "k", "x" * (1 << 20)), "INCRBY k x", "INCR k"]
    with watch(nodes) as events:
        replies = redis.pipeline(commands)
        assert [None if isinstance(reply, Error) else reply for reply in replies] == [1, None, 2, None, None, 3]
        assert changes(events, 3) == [(b"k", b"1"), (b"k", b"2"), (b"k", b"3")]


def test_pipelines_of_all_nodes_on_one_key_lose_no_increment_and_no_event(nodes):
    with watch(nodes) as events, ThreadPoolExecutor() as pool:
        replies = list(pool.map(lambda each: each.pipeline(["INCR k"] * 40), map(nodes.connect, nodes.ports)))
        assert all(each == sorted(each) for each in replies)
        assert sorted(number for each in replies for number in each) == list(range(1, 121))
        assert changes(events, 120) == [(b"k", b"%d" % number) for number in range(1, 121)]


def test_a_pipeline_adds_to_a_crdt_counter(nodes, redis):
    counter = nodes.client(keyspace="redis-0").counter("k")
    counter.add(1)
    assert redis.pipeline(["INCR k"] * 4) == [2, 3, 4, 5] and counter.value() == 5


def test_edits_of_a_large_value_run_one_by_one(nodes, redis):
    """A commit that they share would have the whole value once for each."""
    nodes.client().create_keyspace("large", partitions=1)  # large values make the later requests of a keyspace short
    redis.pipeline(["SELECT large", ("SET", "k", "x" * 100_000)])
    replies, commits = counted(nodes, "write", lambda: redis.pipeline(["APPEND k x"] * 4))
    assert replies == [100_001, 100_002, 100_003, 100_004] and commits >= 4


def test_multi_has_one_event_for_each_key(nodes, redis):
    with watch(nodes) as events:
        redis.pipeline(["MULTI", "INCR k", "INCR k", "EXEC", "DEL k"])
        assert changes(events, 2) == [(b"k", b"2"), (b"k", None)]


# ── scripts ──


@pytest.mark.detects("redis-steps-keep-writes")
def test_scripts_that_share_a_commit_each_have_their_event(nodes, redis):
    digest = redis("SCRIPT", "LOAD", "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[1])")
    clients = [nodes.connect() for _ in range(6)]
    queues = nodes.listeners["n1"].frontend.redis.commits._queues
    with watch(nodes) as events:
        with nodes.client(keyspace="redis-0").transaction(strategy="pessimistic") as holder:
            holder.put("k", b"0")
            for client in clients:
                client.send(packed("EVALSHA", digest, 1, "k"))
            wait_until(lambda: sum(len(queue.waiting) for queue, _ in list(queues.values())) == len(clients))
        assert sorted(client.reply() for client in clients) == [2, 4, 6, 8, 10, 12]
        redis("DEL k")
        found = []
        while (value := next(events).value) is not None:
            found.append(int(value))
    assert found == [0, 2, 4, 6, 8, 10, 12]


@pytest.mark.parametrize(
    ("commands", "reply"),
    [
        ([("MGET", *NAMES)], [b"1"] * 300),
        ([("EXISTS", *NAMES)], 300),
        ([("EVAL", SUM, 300, *NAMES)], 300),
        ([("EVAL_RO", SUM, 300, *NAMES)], 300),
        (["MULTI", *(f"INCRBY {name} 0" for name in NAMES), "EXEC"], [1] * 300),
    ],
    ids=["mget", "exists", "eval", "eval_ro", "exec"],
)
def test_many_keys_are_read_in_one_request(nodes, redis, commands, reply):
    redis.pipeline([f"SET {name} 1" for name in NAMES])
    assert fewest_reads(nodes, lambda: redis.pipeline(commands)[-1]) == (reply, 1)


def test_more_keys_than_a_request_holds_take_one_for_each_thousand(nodes, redis):
    redis("SET 2499 last")
    assert fewest_reads(nodes, lambda: redis("MGET", *range(2500))) == ([None] * 2499 + [b"last"], 3)


def test_declared_keys_that_a_script_does_not_read_are_no_part_of_its_transaction(nodes, redis):
    assert counted(nodes, "read", lambda: redis("EVAL", "redis.call('set', KEYS[1], 1)", 2, "a", "b")) == (None, 0)
    unread = ["", "x" * 500, *range(10_500)]  # invalid, and more than a transaction may read
    assert redis("EVAL", "return redis.call('incr', KEYS[1])", 1 + len(unread), "a", *unread) == 2


def test_a_script_sends_few_requests_to_several_raft_groups(nodes, redis):
    nodes.client().create_keyspace("groups", replicas=1)
    assert redis.pipeline(["SELECT groups", *(f"SET {name} 1" for name in NAMES)]) == [b"OK"] * 301
    total, reads = fewest_reads(nodes, lambda: redis("EVAL", SUM, 300, *NAMES))
    assert total == 300 and reads <= 30


@pytest.mark.detects("redis-reads-ahead-in-snapshot")
def test_a_script_reads_one_snapshot_although_its_request_is_divided(nodes, redis, monkeypatch):
    """A commit comes between the partition of the first key and the others."""
    nodes.client().create_keyspace("divided")
    writer = nodes.connect("n2")
    assert writer.pipeline(["SELECT divided", ("MSET", *(word for name in NAMES for word in (name, 1)))])[1] == b"OK"
    submit, held, answered = nodes.one.submit_request, [], []

    def divide(request, deadline_ms, reply, sender=0):
        if not isinstance(request, ReadRequest):
            submit(request, deadline_ms, reply, sender)
        elif request.spans:
            submit(request, deadline_ms, lambda answer: reply(Failure.of(WrongPartition("a partition is closed"))))
        elif b"k0" in request.keys:
            submit(request, deadline_ms, lambda answer: (reply(answer), answered.append(answer)), sender)
        else:
            held.append((request, deadline_ms, reply, sender))

    async def release():
        monkeypatch.undo()
        for arguments in held:
            submit(*arguments)

    assert redis.pipeline(["SELECT divided", "GET k0"])[1] == b"1"
    monkeypatch.setattr(nodes.one, "submit_request", divide)
    redis.send(packed("EVAL_RO", SUM, 300, *NAMES))
    wait_until(lambda: answered and held)
    assert writer("MSET", *(word for name in NAMES for word in (name, 2))) == b"OK"
    nodes.run(release())
    assert redis.reply() in (300, 600)
