"""Hand-overs of partitions between groups, and the migration of single groups, in whole nodes."""

import msgspec
import pytest

from kvstore.core.causality import encode_context
from kvstore.core.change_feed import decode_changes
from kvstore.core.commands import Command, Kind, batch_of, decode_results, encode
from kvstore.core.ids import GroupId
from kvstore.core.session_token import LOG
from kvstore.node.config import RaftConfig, StorageConfig
from kvstore.node.leader import log_retention
from kvstore.node.leader.shared_group import SharedGroup
from kvstore.node.requests import (
    AdminResult,
    CreateKeyspaceRequest,
    DropKeyspaceRequest,
    Failure,
    FeedFound,
    FeedRequest,
    Found,
    HandOverRequest,
    ReadLevel,
    ReadRequest,
    TransferRequest,
    WriteRequest,
    Written,
)
from kvstore.placement.hand_over import Stage
from kvstore.placement.keyspaces import Settings
from kvstore.storage.group_metadata import load_all_metadata
from kvstore.storage.keys import ARCHIVE, STATE_TABLES
from kvstore.storage.keys import LOG as LOG_TABLE
from kvstore.storage.partition_rows import load_partitions
from tests.node.three_nodes import Trio

KEY = b"key"
KEYS = [b"key:%d" % i for i in range(24)]


def founded(**settings):
    trio = Trio(raft=RaftConfig(log_entries_max=16), storage=StorageConfig(flush_interval_ms=300), **settings)
    trio.run(3_000)
    return trio


@pytest.fixture(params=["from a shared group", "from a single group"])
def trio(request):
    """A cluster with a value, in which the next hand-over moves the partition of KEY."""
    trio = founded(single_groups=request.param == "from a single group")
    if trio.single_groups:
        assert trio.answer("n1", DropKeyspaceRequest("default")) == AdminResult()
        assert trio.answer("n1", CreateKeyspaceRequest(Settings("default", partitions=1))) == AdminResult()
        trio.run(3_000)
    trio.first = trio.put(KEY, b"before")
    trio.written = write(trio, trio.first)
    return trio


def metadata(trio):
    return max((node.groups.metadata for node in trio.nodes.values()), key=lambda each: each.epoch)


def carriers(trio, key=KEY):
    return {node.groups.raft_group(trio.group_of(key)).group for node in trio.nodes.values()}


def write(trio, request):
    """Send a request as a client does: again, until it is executed."""
    for _ in range(100):
        answer = trio.answer(next(iter(trio.nodes)), request, ms=6_000)
        if not isinstance(answer, Failure):
            return answer
        assert answer.retryable, answer
        trio.run(100)
    raise AssertionError(answer)


def read(trio, name, key=KEY, after=0):
    position = encode_context({LOG: after}) if after else b""
    answer = trio.answer(name, ReadRequest(trio.group_of(key), [key], ReadLevel.FOLLOWER, after=position))
    assert isinstance(answer, Found) and answer.receipt.node == name, answer
    (version,) = msgspec.msgpack.decode(answer.versions)
    return version and version[1]


def begin(trio):
    """Request the hand-over, without letting any message arrive."""
    if trio.single_groups:
        trio.raise_level()
        return
    other = next(name for name in trio.names if name != trio.leader_of(KEY))
    trio.ask("n1", HandOverRequest(trio.group_of(KEY), other))


def steps(trio):
    """Let one event after the other happen."""
    for _ in range(5_000):
        if trio.inbox:
            name, event = trio.inbox.popleft()
            if name in trio.nodes:
                trio.step(name, [event])
        else:
            trio.now += 10
            for name in list(trio.nodes):
                trio.step(name, [])
        yield
    raise AssertionError("it does not happen")


def run_until_stage(trio, stage):
    for _ in steps(trio):
        if (hand_over := metadata(trio).hand_over) is not None and hand_over.stage == stage:
            return


def hand_over(trio):
    before = carriers(trio)
    begin(trio)
    trio.run(4_000)
    assert metadata(trio).hand_over is None and len(carriers(trio)) == 1 and carriers(trio) != before


def changes(trio, position, key=KEY, keyspace="default"):
    found = write(trio, FeedRequest(GroupId(trio.group_of(key, keyspace)), position))
    assert isinstance(found, FeedFound)
    return [change.value for _, together in decode_changes(found.feed) for change in together], found.position


def assert_no_leftovers(trio):
    trio.run(3_000)
    assert not trio.failures
    for name, engine in trio.engines.items():
        groups = dict(load_all_metadata(engine))
        assert set(groups) == {host.group for host in trio.nodes[name].groups.all()}
        rows = list(load_partitions(engine))
        assert [number for number, _ in rows] == [p.group for each in metadata(trio).keyspaces for p in each.partitions]
        used = {place.data for place in groups.values()} | {row.data for _, row in rows}
        for tables, known in ((STATE_TABLES, used), ([LOG_TABLE], set(groups)), ([ARCHIVE], set(dict(rows)))):
            keys = [key for table in tables for key, _ in engine.scan(table, table + b"\xff")]
            assert {int.from_bytes(key[1:5], "big") for key in keys} <= known


def test_the_rows_stay_where_they_are(trio):
    partition = trio.group_of(KEY)
    data = [node.groups.partition(partition).data for node in trio.nodes.values()]
    hand_over(trio)
    assert [node.groups.partition(partition).data for node in trio.nodes.values()] == data
    assert [read(trio, name) for name in trio.names] == [b"before"] * 3
    assert_no_leftovers(trio)


def test_positions_and_stamps_rise_and_a_retry_gets_its_first_answer(trio):
    for _ in range(30):  # the source's log is longer than the target's
        last = write(trio, trio.put(KEY, b"last")).receipt
    hand_over(trio)
    assert [read(trio, name, after=last.index) for name in trio.names] == [b"last"] * 3
    assert list(decode_results(write(trio, trio.first).results)) == list(decode_results(trio.written.results))
    assert read(trio, trio.leader_of(KEY)) == b"last"
    after = write(trio, trio.put(KEY, b"after")).receipt
    assert after.index > last.index and after.stamp > last.stamp


def test_a_cursor_continues_across_hand_overs_and_restarts(trio):
    _, cursor = changes(trio, b"")
    write(trio, trio.put(KEY, b"1"))
    hand_over(trio)
    write(trio, trio.put(KEY, b"2"))
    hand_over(trio)
    write(trio, trio.put(KEY, b"3"))
    assert changes(trio, cursor)[0] == [b"1", b"2", b"3"]
    for name in trio.names:
        trio.crash(name)
        trio.start(name)
    trio.run(3_000)
    assert changes(trio, cursor)[0] == [b"1", b"2", b"3"]


def test_a_sealed_partition_serves_nothing_and_a_cancelled_hand_over_opens_it_again(trio):
    before, leader = carriers(trio), trio.leader_of(KEY)
    begin(trio)
    run_until_stage(trio, Stage.SEALING)
    metadata_leader = trio.nodes[leader].leader_of(0)
    silent = next(name for name in trio.names if name not in (leader, metadata_leader))
    trio.cut.add(silent)
    trio.run(100)
    for request in (trio.put(KEY, b"refused"), ReadRequest(trio.group_of(KEY), [KEY]), FeedRequest(trio.group_of(KEY))):
        refused = trio.answer(leader, request)
        assert isinstance(refused, Failure) and (refused.code, refused.definite) == ("NoLeader", True)
    trio.run(2_000)
    assert metadata(trio).hand_over is None and carriers(trio) == before
    assert read(trio, leader) == b"before"
    assert isinstance(trio.answer(leader, trio.put(KEY, b"open")), Written)


def test_a_new_leader_of_the_source_keeps_the_seal(trio):
    """Replicas may have reported it already."""
    leader, partition = trio.leader_of(KEY), trio.group_of(KEY)
    begin(trio)
    run_until_stage(trio, Stage.SEALING)
    for node in trio.nodes.values():
        node.hand_over_coordinator.on_report = lambda *_: None  # so that the stage lasts
    trio.run(100)
    other = next(name for name in trio.names if name != leader)
    source = trio.nodes[other].groups.raft_group(partition)
    seals = source.seals()
    assert trio.answer(leader, TransferRequest(partition, other)) == AdminResult()
    trio.run(300)
    assert source.raft.is_leader and partition in seals and source.seals() == seals


@pytest.mark.parametrize("crashed", [("n1",), ("n1", "n2", "n3")], ids=" ".join)
@pytest.mark.parametrize("after_steps", range(0, 90, 15))
def test_restarts_at_any_step_lose_nothing(trio, crashed, after_steps):
    begin(trio)
    run_until_stage(trio, Stage.SEALING)
    for _ in zip(range(after_steps), steps(trio), strict=False):
        pass
    for name in crashed:
        trio.crash(name)
    for name in crashed:
        trio.start(name)
    assert write(trio, ReadRequest(trio.group_of(KEY), [KEY])).receipt.index >= trio.written.receipt.index
    trio.run(2_000)
    assert [read(trio, name) for name in trio.names] == [b"before"] * 3
    assert metadata(trio).hand_over is None and not trio.failures
    assert not any(node.damage for node in trio.nodes.values()), "no replica needed a snapshot"


def test_a_node_that_lost_its_disk_after_the_decision_gets_a_snapshot(trio):
    begin(trio)
    run_until_stage(trio, Stage.ADOPTING)
    trio.wipe("n3")
    trio.run(2_000)
    write(trio, trio.put(KEY, b"without n3"))
    assert metadata(trio).hand_over is not None
    trio.start("n3")
    trio.run(8_000)
    assert metadata(trio).hand_over is None and read(trio, "n3") == b"without n3"
    assert all(node.damage == [] for node in trio.nodes.values()), "missing rows are no damage of a disk"
    assert_no_leftovers(trio)


@pytest.mark.parametrize("stage", list(Stage), ids=lambda stage: stage.name)
def test_a_keyspace_can_be_dropped_in_every_stage(trio, stage):
    begin(trio)
    run_until_stage(trio, stage)
    trio.cut.add("n3")  # so that the stage lasts
    assert write(trio, DropKeyspaceRequest("default")) == AdminResult()
    trio.cut.clear()
    trio.run(5_000)
    assert metadata(trio).hand_over is None
    assert_no_leftovers(trio)


def test_a_hand_over_needs_all_replicas():
    trio = founded()
    trio.crash("n3")
    trio.run(3_000)
    refused = trio.answer("n1", HandOverRequest(trio.group_of(KEY), "n2"))
    assert isinstance(refused, Failure) and "n3 is down" in refused.message


def test_a_raised_cluster_moves_each_keyspace_into_one_group():
    trio = founded(single_groups=True)
    assert trio.answer("n1", CreateKeyspaceRequest(Settings("other", partitions=2))) == AdminResult()
    for key in KEYS:
        write(trio, trio.put(key, key))
    trio.raise_level()
    trio.run(5_000)
    for name, node in trio.nodes.items():
        assert [type(host) for host in node.groups.all() if host.group] == [SharedGroup] * 3
        assert [read(trio, name, key) for key in KEYS] == KEYS
    assert sorted(group.size for group in metadata(trio).groups) == [0, 2, 8]
    assert_no_leftovers(trio)


def test_a_busy_keyspace_does_not_end_the_watches_of_a_quiet_one():
    trio = founded()
    for name in ("a", "b", "quiet"):  # the third one shares the group of the first keyspace
        assert (
            trio.answer("n1", CreateKeyspaceRequest(Settings(name, partitions=8 if name != "quiet" else 1)))
            == AdminResult()
        )
    trio.run(500)
    quiet = GroupId(trio.group_of(KEY, "quiet"))
    group = trio.nodes[trio.leader_of(KEY)].groups.raft_group(quiet)
    assert {group.group} == carriers(trio)

    def put_quiet(sequence):
        command = Command(sequence, Kind.PUT.value, KEY, b"%d" % sequence)
        write(trio, WriteRequest(quiet, encode(batch_of(5, 0, [command]))))

    def push_log_out():
        for _ in range(40):
            write(trio, trio.put(KEY, b"busy"))
        trio.run(1_000)

    _, cursor = changes(trio, b"", keyspace="quiet")
    put_quiet(1)
    logged = group.raft.last.index
    push_log_out()
    put_quiet(2)
    assert group.raft.log_start.index > logged
    values, recent = changes(trio, cursor, keyspace="quiet")
    assert values == [b"1", b"2"]

    for sequence in range(3, 18):
        put_quiet(sequence)
        push_log_out() if sequence % 4 == 0 else None
    push_log_out()
    put_quiet(18)
    push_log_out()
    assert changes(trio, recent, keyspace="quiet")[0] == [b"%d" % sequence for sequence in range(3, 19)]
    gone = trio.answer("n1", FeedRequest(quiet, cursor))
    assert isinstance(gone, Failure) and gone.code == "FeedCompacted", "it has the limits of a log of its own"


def test_a_log_that_is_cut_in_pieces_loses_no_write_of_a_quiet_keyspace(monkeypatch):
    monkeypatch.setattr(log_retention, "ENTRIES_AT_ONCE", 2)
    trio = Trio(1, raft=RaftConfig(log_entries_max=64), storage=StorageConfig(flush_interval_ms=200))
    trio.run(3_000)
    for name in ("quiet", "busy"):
        assert write(trio, CreateKeyspaceRequest(Settings(name, replicas=1, partitions=1))) == AdminResult()
    _, cursor = changes(trio, b"", keyspace="quiet")
    for sequence in range(1, 400):
        keyspace = "busy" if sequence % 43 else "quiet"
        command = Command(sequence, Kind.PUT.value, KEY, b"%d" % sequence)
        write(trio, WriteRequest(trio.group_of(KEY, keyspace), encode(batch_of(5, 0, [command]))))
        if sequence % 3 == 0 or sequence % 100 < 30:  # flushes of different lengths
            trio.run(10)
    trio.run(1_000)
    assert changes(trio, cursor, keyspace="quiet")[0] == [b"%d" % sequence for sequence in range(43, 400, 43)]


def test_the_archive_of_a_cancelled_migration_hides_no_gap():
    trio = founded(single_groups=True)
    key = min(KEYS, key=trio.group_of)  # of the partition that migrates first
    _, cursor = changes(trio, b"", key)
    write(trio, trio.put(key, b"archived"))
    trio.raise_level()
    run_until_stage(trio, Stage.SEALING)
    assert metadata(trio).hand_over.partition == trio.group_of(key)
    trio.crash(next(name for name in trio.names if name not in (trio.leader_of(key), trio.nodes["n1"].leader_of(0))))
    trio.run(3_000)
    for _ in range(40):
        write(trio, trio.put(key, b"cut from the log"))
    trio.run(1_000)
    gone = trio.answer(trio.leader_of(key), FeedRequest(trio.group_of(key), cursor))
    assert isinstance(gone, Failure) and gone.code == "FeedCompacted"
