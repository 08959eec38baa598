"""Requests for several partitions of one group, in whole nodes."""

import msgspec
import pytest

from kvstore.core.change_feed import decode_changes
from kvstore.core.commands import Command, Condition, Kind, Status, batch_of, decode_results, encode
from kvstore.core.transaction_messages import Decision, LockRequest, PrepareRequest
from kvstore.node.config import RaftConfig, StorageConfig
from kvstore.node.effects import ClientRequest
from kvstore.node.requests import (
    Acks,
    AdminResult,
    CreateKeyspaceRequest,
    Failure,
    FeedRequest,
    Found,
    HandOverRequest,
    ReadLevel,
    ReadRequest,
    WriteRequest,
    Written,
)
from kvstore.placement.keyspaces import Settings
from tests.node.three_nodes import Trio

KEYS = [b"key:%d" % i for i in range(24)]


@pytest.fixture
def trio():
    trio = Trio(raft=RaftConfig(log_entries_max=16), storage=StorageConfig(flush_interval_ms=300))
    trio.run(3_000)
    trio.leader = trio.leader_of(KEYS[0])
    trio.other_key = next(key for key in KEYS if trio.group_of(key) != trio.group_of(KEYS[0]))
    return trio


def puts(trio, value, keys=KEYS, **fields):
    commands = [Command(trio.sequence + 1 + i, Kind.PUT, key, value, **fields) for i, key in enumerate(keys)]
    trio.sequence += len(keys)
    return commands


def spanning(trio, commands, acks=0):
    return WriteRequest(trio.group_of(KEYS[0]), encode(batch_of(77, 0, commands)), acks, spans=True)


def read_all(trio, name=None, **fields):
    return trio.answer(name or trio.leader, ReadRequest(trio.group_of(KEYS[0]), KEYS, spans=True, **fields))


def values(answer):
    assert isinstance(answer, Found), answer
    return [version and version[1] for version in msgspec.msgpack.decode(answer.versions)]


def each_value(trio, name):
    requests = [ReadRequest(trio.group_of(key), [key], ReadLevel.FOLLOWER) for key in KEYS]
    return [values(trio.answer(name, request))[0] for request in requests]


def assert_refused(answer):
    assert isinstance(answer, Failure) and (answer.code, answer.definite) == ("WrongPartition", True), answer


def from_node(trio, batch, key):
    """Append what only a coordinator may send, without waiting for its answer."""
    node, trio.handles = trio.nodes[trio.leader], trio.handles + 1
    node.open_requests.admit_internal(trio.handles, trio.now + 5_000)
    node.groups.partition(trio.group_of(key)).write(
        type("Out", (), {"now": trio.instant()}), trio.handles, encode(batch), batch, Acks.MAJORITY
    )
    node.groups.touch_partition(trio.group_of(key))


def prepare(trio, key):
    from_node(trio, PrepareRequest(9, 0, 1, 0, [], [], [Command(0, Kind.PUT, key, b"tx")], anchor=999), key)


@pytest.mark.parametrize("is_forwarded", [False, True])
def test_each_key_reaches_its_partition_on_every_replica(trio, is_forwarded):
    name = next(name for name in trio.names if (name != trio.leader) == is_forwarded)
    results = decode_results(trio.answer(name, spanning(trio, puts(trio, b"v"))).results)
    assert [result.stamp - results[0].stamp for result in results] == list(range(len(KEYS)))
    assert values(read_all(trio, name)) == [b"v"] * len(KEYS)
    trio.run(1_000)
    for each in trio.names:
        trio.crash(each)
        trio.start(each)
    trio.run(3_000)
    assert all(each_value(trio, each) == [b"v"] * len(KEYS) for each in trio.names)


def test_a_retry_in_either_form_gets_the_first_results(trio):
    commands = puts(trio, b"first")
    alone = decode_results(trio.answer(trio.leader, trio.batch(commands[3:4])).results)
    results = decode_results(trio.answer(trio.leader, spanning(trio, commands)).results)
    assert results[3] == alone[0]
    assert isinstance(trio.answer(trio.leader, spanning(trio, puts(trio, b"second"))), Written)
    assert decode_results(trio.answer(trio.leader, spanning(trio, commands)).results) == results
    for command, result in zip(commands, results, strict=True):
        assert decode_results(trio.answer(trio.leader, trio.batch([command], Acks.LEADER)).results) == [result]
    assert values(read_all(trio)) == [b"second"] * len(KEYS)


def test_conditions_are_checked_key_by_key(trio):
    trio.answer(trio.leader, spanning(trio, puts(trio, b"old", KEYS[::2])))
    answer = trio.answer(trio.leader, spanning(trio, puts(trio, b"new", condition=Condition.ABSENT), Acks.LEADER))
    statuses = [result.status for result in decode_results(answer.results)]
    assert statuses == [Status.FAILED_CONDITION, Status.WRITTEN] * (len(KEYS) // 2)
    assert values(read_all(trio)) == [b"old", b"new"] * (len(KEYS) // 2)


def test_writes_of_one_key_keep_their_order_within_an_entry(trio):
    requests = [trio.put(KEYS[0], b"-"), trio.put(trio.other_key, b"1")]
    requests.append(spanning(trio, puts(trio, b"2")))
    trio.step(trio.leader, [ClientRequest(9_000 + i, each, trio.now + 1_000) for i, each in enumerate(requests)])
    trio.settle()
    assert values(read_all(trio)) == [b"2"] * len(KEYS)


@pytest.mark.parametrize("entries_after", [0, 60], ids=["from the log", "from the archive"])
def test_a_watch_gets_the_writes_of_its_partition(trio, entries_after):
    group = trio.group_of(trio.other_key)
    position = trio.answer(trio.leader, FeedRequest(group)).position
    trio.answer(trio.leader, spanning(trio, puts(trio, b"v")))
    for name in ("a", "b", "busy"):  # the third one shares the group of the first keyspace
        assert (
            trio.answer("n1", CreateKeyspaceRequest(Settings(name, partitions=8 if name != "busy" else 1)))
            == AdminResult()
        )
    for _ in range(entries_after):
        batch = encode(batch_of(77, 0, puts(trio, b"x", [b"k"])))
        trio.answer(trio.leader, WriteRequest(trio.group_of(b"k", "busy"), batch))
        trio.run(50)
    partition = trio.nodes[trio.leader].groups.partition(group)
    assert (partition.carrier.archive.upto(group) > 0) == bool(entries_after)
    found = trio.answer(trio.leader, FeedRequest(group, position))
    keys = [change.key for _, changes in decode_changes(found.feed) for change in changes]
    assert keys == [key for key in KEYS if trio.group_of(key) == group]


def test_a_partition_in_another_group_refuses_the_whole_request(trio):
    other = next(name for name in trio.names if name != trio.leader)
    trio.ask("n1", HandOverRequest(trio.group_of(trio.other_key), other))
    trio.run(3_000)
    assert_refused(trio.answer(trio.leader, spanning(trio, puts(trio, b"v"))))
    assert_refused(read_all(trio))
    assert each_value(trio, trio.leader) == [None] * len(KEYS)


def test_groups_of_format_level_1_refuse_it():
    trio = Trio(single_groups=True)
    trio.run(5_000)
    trio.leader = trio.leader_of(KEYS[0])
    assert_refused(trio.answer(trio.leader, spanning(trio, puts(trio, b"v"))))
    assert_refused(read_all(trio))


def test_a_lock_refuses_only_writes_of_its_key(trio):
    lock = encode(LockRequest(9, 1, 0, True, 5_000))
    assert isinstance(
        trio.answer(trio.leader, ReadRequest(trio.group_of(trio.other_key), [trio.other_key], lock=lock)), Found
    )
    assert_refused(trio.answer(trio.leader, spanning(trio, puts(trio, b"v"))))
    free = [key for key in KEYS if key != trio.other_key]
    assert isinstance(trio.answer(trio.leader, spanning(trio, puts(trio, b"v", free))), Written)


def test_a_prepared_transaction_refuses_writes_and_reads(trio):
    prepare(trio, trio.other_key)
    trio.run(20)
    assert_refused(trio.answer(trio.leader, spanning(trio, puts(trio, b"v"))))
    assert_refused(read_all(trio))
    assert_refused(read_all(trio, level=ReadLevel.SNAPSHOT))


def test_a_transaction_that_is_prepared_after_the_proposal_leaves_the_outcome_open(trio):
    prepare(trio, trio.other_key)
    commands = puts(trio, b"v")
    answer = trio.answer(trio.leader, spanning(trio, commands))
    assert isinstance(answer, Failure) and not answer.definite and answer.retryable
    from_node(trio, Decision(9, 1, 0), trio.other_key)
    trio.run(20)
    assert values(read_all(trio)) == [None if key == trio.other_key else b"v" for key in KEYS]


def test_a_snapshot_waits_for_a_write_in_progress_to_another_partition(trio):
    read_all(trio, level=ReadLevel.SNAPSHOT)
    trio.ask(trio.leader, spanning(trio, puts(trio, b"v")))
    handle = trio.ask(trio.leader, ReadRequest(trio.group_of(trio.other_key), [trio.other_key], ReadLevel.SNAPSHOT))
    assert handle not in trio.answers
    trio.settle()
    assert values(trio.answers[handle]) == [b"v"]


def test_a_read_does_not_return_a_value_that_has_expired_by_the_clock(trio):
    trio.answer(trio.leader, spanning(trio, puts(trio, b"v", [trio.other_key], ttl_ms=50)))
    trio.run(20)
    trio.now += 40
    assert values(read_all(trio)) == [None] * len(KEYS)


def test_other_kinds_of_requests_cannot_span(trio):
    group, atomic = trio.group_of(KEYS[0]), encode(batch_of(77, 0, puts(trio, b"v"), atomic=True))
    for request in (
        WriteRequest(group, atomic, spans=True),
        ReadRequest(group, KEYS, ReadLevel.FOLLOWER, spans=True),
        ReadRequest(group, KEYS, lock=encode(LockRequest(9, 1, 0, True, 5_000)), spans=True),
    ):
        assert trio.answer(trio.leader, request).code == "InvalidRequest"
