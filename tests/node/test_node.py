"""Whole nodes: founding, writes and reads through any of them, crashes, lost disks, snapshots, keyspaces."""

import msgspec
import pytest

from kvstore.core.format_levels import NEWEST_LEVEL
from kvstore.core.ids import METADATA_GROUP, Incarnation, Millis
from kvstore.core.write_status import Status
from kvstore.data_model.commands import Command, Condition, Kind, decode_results
from kvstore.node.config import LimitsConfig, RaftConfig, StorageConfig
from kvstore.node.step.effects import NODE_LEVEL, FrameArrived, LinkLost
from kvstore.node.step.requests import (
    AdminResult,
    Answer,
    CreateKeyspaceRequest,
    DropKeyspaceRequest,
    Failure,
    FeedRequest,
    Found,
    OutcomeFound,
    OutcomeRequest,
    PageFound,
    PageRequest,
    ReadLevel,
    ReadRequest,
    StatusRequest,
    TransferRequest,
    Written,
)
from kvstore.partitioning.keyspaces import Settings
from kvstore.storage.voter_status import VoterStatus
from tests.support.node.three_nodes import SteppedCluster

FOUNDED_MS = 3_000


@pytest.fixture
def cluster() -> SteppedCluster:
    nodes = SteppedCluster()
    nodes.run(FOUNDED_MS)
    return nodes


def statuses(answer: Answer) -> list[int]:
    assert isinstance(answer, Written), answer
    return [result.status for result in decode_results(answer.results)]


def timestamp_of(answer: Answer) -> int:
    assert isinstance(answer, Written), answer
    return decode_results(answer.results)[0].timestamp


def values(answer: Answer) -> list[bytes | None]:
    assert isinstance(answer, Found), answer
    return [version[1] if version else None for version in msgspec.msgpack.decode(answer.versions)]


def code(answer: Answer) -> str:
    assert isinstance(answer, Failure), answer
    return answer.code


def get(
    nodes: SteppedCluster, name: str, key: bytes, level: ReadLevel = ReadLevel.DEFAULT, staleness: int = 0
) -> Answer:
    request = ReadRequest(nodes.partition_id_of(key), [key], level, staleness)  # type: ignore[arg-type]
    return nodes.answer(name, request)  # type: ignore[arg-type]


def test_three_fresh_nodes_found_a_cluster_with_a_default_keyspace(cluster: SteppedCluster) -> None:
    for node in cluster.nodes.values():
        assert node.identity.founded and not node.identity.wiped
        assert node.ring is not None and (node.ring.epoch, node.ring.level) == (3, NEWEST_LEVEL)
        assert [keyspace.name for keyspace in node.ring.keyspaces] == ["default"]
        assert node.is_ready


def test_two_of_three_founders_wait_for_the_third() -> None:
    nodes = SteppedCluster()
    nodes.crash(nodes.names[2])
    nodes.run(FOUNDED_MS)
    assert not any(node.identity.founded for node in nodes.nodes.values())
    nodes.start(nodes.names[2])
    nodes.run(FOUNDED_MS)
    assert all(node.is_ready for node in nodes.nodes.values())


def test_a_single_node_founds_itself() -> None:
    alone = SteppedCluster(1)
    alone.run(FOUNDED_MS)
    assert statuses(alone.answer(alone.names[0], alone.put(b"k", b"v"))) == [Status.WRITTEN]
    assert values(get(alone, "n1", b"k")) == [b"v"]


def test_any_node_takes_writes_and_linearizable_reads(cluster: SteppedCluster) -> None:
    for number, name in enumerate(cluster.names):
        assert statuses(cluster.answer(name, cluster.put(b"key", b"%d" % number))) == [Status.WRITTEN]
        for reader in cluster.names:
            assert values(get(cluster, reader, b"key")) == [b"%d" % number]


def test_conditions_hold_or_nothing_is_written(cluster: SteppedCluster) -> None:
    first = cluster.answer("n1", cluster.put(b"key", b"1", condition=Condition.ABSENT.value))
    assert statuses(first) == [Status.WRITTEN]
    again = cluster.answer("n1", cluster.put(b"key", b"2", condition=Condition.ABSENT.value))
    assert statuses(again) == [Status.FAILED_CONDITION] and timestamp_of(again) == timestamp_of(first)
    swap = cluster.put(b"key", b"3", condition=Condition.TIMESTAMP.value, timestamp=timestamp_of(first))
    assert statuses(cluster.answer("n2", swap)) == [Status.WRITTEN]
    late = cluster.put(b"key", b"4", condition=Condition.TIMESTAMP.value, timestamp=timestamp_of(first))
    assert statuses(cluster.answer("n3", late)) == [Status.FAILED_CONDITION]
    assert values(get(cluster, "n1", b"key")) == [b"3"]


@pytest.mark.detects("operations-once")
def test_a_retry_gets_the_first_answer_and_changes_nothing(cluster: SteppedCluster) -> None:
    write = cluster.put(b"key", b"1", condition=Condition.ABSENT.value)
    first = cluster.answer("n1", write)
    cluster.answer("n1", cluster.put(b"key", b"2"))
    again = cluster.answer("n2", write)
    assert statuses(again) == [Status.WRITTEN] and timestamp_of(again) == timestamp_of(first)
    assert values(get(cluster, "n1", b"key")) == [b"2"]


def test_a_retry_is_exact_after_the_leader_crashed_and_every_state_was_flushed(cluster: SteppedCluster) -> None:
    write = cluster.put(b"key", b"1", condition=Condition.ABSENT.value)
    first = cluster.answer("n1", write)
    cluster.run(1_000)
    for name in cluster.names:
        cluster.crash(name)
        cluster.start(name)
    cluster.run(FOUNDED_MS)
    assert timestamp_of(cluster.answer("n3", write)) == timestamp_of(first)


def test_outcome_reports_how_an_operation_ended(cluster: SteppedCluster) -> None:
    cluster.answer("n1", cluster.put(b"key", b"1"))
    partition_id = cluster.partition_id_of(b"key")
    known = cluster.answer("n2", OutcomeRequest(partition_id, 77, cluster.sequence))  # type: ignore[arg-type]
    assert isinstance(known, OutcomeFound)
    assert msgspec.msgpack.decode(known.outcome)[0] == Status.WRITTEN
    unknown = cluster.answer("n2", OutcomeRequest(partition_id, 77, 999))  # type: ignore[arg-type]
    assert isinstance(unknown, OutcomeFound) and msgspec.msgpack.decode(unknown.outcome) is None


@pytest.mark.detects("batches-are-atomic")
def test_an_atomic_batch_happens_whole_or_not_at_all(cluster: SteppedCluster) -> None:
    partition_id = cluster.partition_id_of(b"a0")
    keys = [key for key in (b"a%d" % i for i in range(200)) if cluster.partition_id_of(key) == partition_id][:3]
    cluster.answer("n1", cluster.put(keys[2], b"there"))
    commands = [
        Command(500, Kind.PUT.value, keys[0], b"x"),
        Command(501, Kind.PUT.value, keys[1], b"y"),
        Command(502, Kind.PUT.value, keys[2], b"z", Condition.ABSENT.value),
    ]
    refused = cluster.answer("n1", cluster.batch(commands, atomic=True))
    assert statuses(refused) == [Status.NOT_EXECUTED, Status.NOT_EXECUTED, Status.FAILED_CONDITION]
    request = ReadRequest(partition_id, keys)  # type: ignore[arg-type]
    assert values(cluster.answer("n1", request)) == [None, None, b"there"]


def test_writes_continue_after_the_leader_is_gone_and_nothing_acknowledged_is_lost(cluster: SteppedCluster) -> None:
    leader = cluster.leader_of(b"key")
    cluster.answer(leader, cluster.put(b"key", b"1"))
    cluster.crash(leader)
    cluster.run(2_000)
    survivor = cluster.leader_of(b"key")
    assert survivor != leader
    assert values(get(cluster, survivor, b"key")) == [b"1"]
    assert statuses(cluster.answer(survivor, cluster.put(b"key", b"2"))) == [Status.WRITTEN]
    cluster.start(leader)
    cluster.run(2_000)
    assert values(get(cluster, leader, b"key")) == [b"2"]


def test_a_cut_off_leader_serves_no_linearizable_read_and_its_write_is_unknown_or_refused(
    cluster: SteppedCluster,
) -> None:
    leader = cluster.leader_of(b"key")
    cluster.answer(leader, cluster.put(b"key", b"1"))
    cluster.cut.add(leader)
    request_id = cluster.request(leader, cluster.put(b"key", b"2"))
    cluster.run(3_000)
    answer = cluster.answers[request_id]
    assert isinstance(answer, Failure) and not answer.definite
    request = ReadRequest(cluster.partition_id_of(b"key"), [b"key"])  # type: ignore[arg-type]
    assert isinstance(cluster.answer(leader, request), Failure)
    survivor = cluster.leader_of(b"key")
    assert survivor != leader
    assert statuses(cluster.answer(survivor, cluster.put(b"key", b"3"))) == [Status.WRITTEN]
    cluster.cut.clear()
    cluster.run(2_000)
    assert values(get(cluster, leader, b"key")) == [b"3"]


def test_followers_answer_within_the_requested_staleness(cluster: SteppedCluster) -> None:
    cluster.answer("n1", cluster.put(b"key", b"1"))
    cluster.run(1_000)
    for name in cluster.names:
        answer = get(cluster, name, b"key", ReadLevel.FOLLOWER, 500)
        assert values(answer) == [b"1"]
        assert isinstance(answer, Found) and answer.receipt.staleness_ms <= 500
    follower = next(name for name in cluster.names if name != cluster.leader_of(b"key"))
    served = get(cluster, follower, b"key", ReadLevel.FOLLOWER)
    assert isinstance(served, Found) and served.receipt.node == follower


@pytest.mark.parametrize("lease_reads", [True, False])
def test_a_follower_serves_reads_within_their_staleness_limit(lease_reads: bool) -> None:
    cluster = SteppedCluster(raft=RaftConfig(lease_reads=lease_reads))
    cluster.run(FOUNDED_MS)
    cluster.answer("n1", cluster.put(b"key", b"1"))
    cluster.run(1_000)
    leader = cluster.leader_of(b"key")
    follower = next(name for name in cluster.names if name != leader)
    bounded = get(cluster, follower, b"key", ReadLevel.FOLLOWER, 500)
    assert isinstance(bounded, Found) and bounded.receipt.node == follower and bounded.receipt.staleness_ms <= 500
    unbounded = get(cluster, follower, b"key", ReadLevel.FOLLOWER)
    assert isinstance(unbounded, Found) and unbounded.receipt.node == follower


def test_acks_all_is_answered_when_all_replicas_have_the_write(cluster: SteppedCluster) -> None:
    command = Command(900, Kind.PUT.value, b"key", b"1")
    answer = cluster.answer("n1", cluster.batch([command], acks=3))
    assert isinstance(answer, Written) and answer.receipt.on_disk == 3


@pytest.mark.detects("all-means-all")
def test_acks_all_waits_for_a_replica_that_is_down(cluster: SteppedCluster) -> None:
    leader = cluster.leader_of(b"key")
    follower = next(name for name in cluster.names if name != leader)
    cluster.crash(follower)
    request_id = cluster.request(
        leader, cluster.batch([Command(901, Kind.PUT.value, b"key", b"1")], acks=3), deadline_ms=60_000
    )
    cluster.run(1_500)
    assert request_id not in cluster.answers
    cluster.start(follower)
    cluster.run(3_000)
    answer = cluster.answers[request_id]
    assert isinstance(answer, Written) and answer.receipt.on_disk == 3


def test_acks_leader_answers_when_the_leader_alone_has_it(cluster: SteppedCluster) -> None:
    leader = cluster.leader_of(b"key")
    cluster.cut.add(leader)
    answer = cluster.answer(leader, cluster.batch([Command(902, Kind.PUT.value, b"key", b"1")], acks=1), ms=200)
    assert isinstance(answer, Written) and answer.receipt.on_disk == 1


@pytest.mark.detects("wiped-is-noticed", "lost-disk-is-noticed")
def test_a_node_that_lost_its_disk_recovers_before_it_votes(cluster: SteppedCluster) -> None:
    for number in range(20):
        cluster.answer("n1", cluster.put(b"key%d" % number, b"v"))
    cluster.wipe(cluster.names[0])
    cluster.start(cluster.names[0])
    node = cluster.nodes[cluster.names[0]]
    word = cluster.nodes[cluster.names[1]].liveness.heartbeat_for(node.me, cluster.instant())
    cluster.step(
        node.me, [FrameArrived(cluster.names[1], cluster.incarnations[cluster.names[1]], [(NODE_LEVEL, word)])]
    )
    assert node.identity.wiped
    assert [(host.id, host.raft.voter_status) for host in node.replicas.all()] == [
        (METADATA_GROUP, VoterStatus.RECOVERING)
    ]
    for _ in range(20):  # with perfect links that one recovers at once, and then opens the others
        if len(list(node.replicas.all())) == 1:
            cluster.run(10)
    partitions = [host for host in node.replicas.all() if host.id != METADATA_GROUP]
    assert partitions and all(host.raft.voter_status is VoterStatus.RECOVERING for host in partitions)
    cluster.run(6_000)
    assert all(host.raft.voter_status is VoterStatus.VOTER for host in node.replicas.all())
    assert node.is_ready
    cluster.crash(cluster.names[0])
    cluster.start(cluster.names[0])
    cluster.run(2_000)
    assert all(host.raft.voter_status is VoterStatus.VOTER for host in cluster.nodes[cluster.names[0]].replicas.all())
    for number in range(20):
        assert values(get(cluster, "n1", b"key%d" % number)) == [b"v"]


def test_a_keyspace_created_after_a_recovery_is_new_to_the_recovered_node(cluster: SteppedCluster) -> None:
    cluster.wipe(cluster.names[0])
    cluster.start(cluster.names[0])
    cluster.run(6_000)
    settings = Settings("fresh", partitions=4)
    assert cluster.answer("n2", CreateKeyspaceRequest(settings)) == AdminResult()
    cluster.run(100)
    ring = cluster.nodes[cluster.names[0]].ring
    assert ring is not None
    partition_ids = [partition.id for partition in ring.keyspace("fresh").partitions]
    hosts = [cluster.nodes[cluster.names[0]].replicas.get(partition_id) for partition_id in partition_ids]
    assert all(host is not None and host.raft.voter_status is VoterStatus.VOTER for host in hosts)


def test_a_follower_far_behind_gets_a_snapshot() -> None:
    parts = {
        "raft": RaftConfig(log_entries_max=16, snapshot_chunk_bytes=1024),
        "storage": StorageConfig(flush_rows_max=4, flush_interval_ms=20),
    }
    cluster = SteppedCluster(**parts)  # type: ignore[arg-type]
    cluster.run(FOUNDED_MS)
    leader = cluster.leader_of(b"key")
    follower = next(name for name in cluster.names if name != leader)
    cluster.crash(follower)
    for number in range(60):
        cluster.answer(leader, cluster.put(b"key", b"%d" % number * 50))
    cluster.run(2_000)  # the log is kept until the follower counts as down
    partition_id = cluster.partition_id_of(b"key")
    host = cluster.nodes[leader].replicas.get(partition_id)  # type: ignore[arg-type]
    assert host is not None and host.raft.log_start.index > 20
    cluster.start(follower)
    cluster.run(4_000)
    caught_up = cluster.nodes[follower].replicas.get(partition_id)  # type: ignore[arg-type]
    assert caught_up is not None and caught_up.state is not None
    assert caught_up.state.applied == host.raft.last
    answer = get(cluster, follower, b"key", ReadLevel.FOLLOWER)
    assert values(answer) == [b"59" * 50]
    cluster.crash(follower)
    cluster.start(follower)
    cluster.run(2_000)
    assert values(get(cluster, follower, b"key", ReadLevel.FOLLOWER)) == [b"59" * 50]


def test_a_damaged_value_is_refused_reported_and_repaired_from_a_replica(cluster: SteppedCluster) -> None:
    cluster.answer("n1", cluster.put(b"key", b"precious"))
    cluster.run(6_000)  # a flush
    leader = cluster.leader_of(b"key")
    rows = [row for row, _ in cluster.engines[leader].scan(b"v", b"w") if row.endswith(b"key")]
    record = cluster.engines[leader].get(rows[0])
    assert record is not None
    damaged = bytes(record[:-1]) + bytes([record[-1] ^ 1])
    from kvstore.storage.engine import DiskBatch

    batch = DiskBatch()
    batch.put(rows[0], damaged)
    cluster.engines[leader].commit(batch)
    request = ReadRequest(cluster.partition_id_of(b"key"), [b"key"])  # type: ignore[arg-type]
    assert code(cluster.answer(leader, request)) == "Corruption"
    assert cluster.nodes[leader].damage
    cluster.run(8_000)
    for name in cluster.names:
        assert values(get(cluster, name, b"key", ReadLevel.FOLLOWER)) == [b"precious"]
        assert values(get(cluster, name, b"key")) == [b"precious"]


def test_a_keyspace_with_too_many_partitions_is_refused_and_one_that_exists_is_not() -> None:
    cluster = SteppedCluster(1, limits=LimitsConfig(partitions_max=9))
    cluster.run(FOUNDED_MS)
    small = Settings("small", "leaderless", partitions=8, replicas=1)
    large = Settings("large", "leaderless", partitions=2, replicas=1)
    assert isinstance(cluster.answer("n1", CreateKeyspaceRequest(small)), AdminResult)
    assert code(cluster.answer("n1", CreateKeyspaceRequest(large))) == "InvalidRequest"
    assert isinstance(cluster.answer("n1", CreateKeyspaceRequest(small, if_absent=True)), AdminResult)


def test_keyspaces_come_and_go_at_run_time(cluster: SteppedCluster) -> None:
    settings = Settings("carts", partitions=2, replicas=2)
    assert cluster.answer("n3", CreateKeyspaceRequest(settings)) == AdminResult()
    assert code(cluster.answer("n2", CreateKeyspaceRequest(settings))) == "KeyspaceExists"
    assert cluster.answer("n1", CreateKeyspaceRequest(settings, if_absent=True)) == AdminResult()
    cluster.run(2_000)
    assert cluster.nodes[cluster.names[0]].ring.keyspace("carts").settings.replicas == 2  # type: ignore[union-attr]
    partition_id = cluster.partition_id_of(b"k", "carts")
    assert isinstance(cluster.answer("n2", DropKeyspaceRequest("carts")), AdminResult)
    cluster.run(10_000)
    assert code(cluster.answer("n1", DropKeyspaceRequest("carts"))) == "UnknownKeyspace"
    read = ReadRequest(partition_id, [b"k"])  # type: ignore[arg-type]
    assert code(cluster.answer("n1", read)) == "UnknownKeyspace"
    for engine in cluster.engines.values():
        assert not list(engine.scan(b"d", b"e")), "doomed states are removed"


@pytest.mark.detects("new-groups-are-not-dropped")
def test_bad_requests_change_nothing(cluster: SteppedCluster) -> None:
    partition_id = cluster.partition_id_of(b"key")
    leader = cluster.leader_of(b"key")
    too_long = cluster.batch([Command(1, Kind.PUT.value, b"key", b"v")])
    cases = {
        "MalformedFrame": msgspec.structs.replace(too_long, commands=b"\xc1garbage"),
        "KeyTooLarge": _with(cluster, partition_id, b"k" * 481, b"v"),
        "EmptyKey": _with(cluster, partition_id, b"", b"v"),
        "ValueTooLarge": _with(cluster, partition_id, b"key", b"v" * ((1 << 20) + 1)),
        "WrongPartition": _with(cluster, partition_id, _elsewhere(cluster, partition_id), b"v"),
        "NotReady": msgspec.structs.replace(too_long, group=4711),
    }
    for expected, request in cases.items():
        answer = cluster.answer(leader, request)
        assert code(answer) == expected
        assert isinstance(answer, Failure) and answer.definite
    assert values(get(cluster, leader, b"key")) == [None]


def _with(cluster: SteppedCluster, group: int, key: bytes, value: bytes):  # type: ignore[no-untyped-def]
    request = cluster.batch([Command(1, Kind.PUT.value, b"key", b"v")])
    from kvstore.data_model.commands import CommandBatch, encode

    return msgspec.structs.replace(
        request, commands=encode(CommandBatch(77, 0, False, [Command(1, Kind.PUT.value, key, value)]))
    )


def _elsewhere(cluster: SteppedCluster, group: int) -> bytes:
    return next(key for key in (b"x%d" % i for i in range(100)) if cluster.partition_id_of(key) != group)


def test_a_full_queue_answers_overloaded_with_a_retry_time() -> None:
    cluster = SteppedCluster(limits=LimitsConfig(queue_requests_max=3))
    cluster.run(FOUNDED_MS)
    leader = cluster.leader_of(b"key")
    cluster.cut.add(leader)
    request_ids = [cluster.request(leader, cluster.put(b"key", b"%d" % i)) for i in range(5)]
    refused = [cluster.answers[request_id] for request_id in request_ids if request_id in cluster.answers]
    assert [code(answer) for answer in refused] == ["Overloaded", "Overloaded"]
    assert all(isinstance(answer, Failure) and b"retry_after_ms" in answer.facts for answer in refused)


def test_a_full_disk_takes_deletes_only_and_recovers() -> None:
    cluster = SteppedCluster(
        1, storage=StorageConfig(map_bytes_max=1 << 20, map_bytes_start=1 << 20, flush_interval_ms=10)
    )
    cluster.run(FOUNDED_MS)
    written = 0
    while written < 100:
        answer = cluster.answer("n1", cluster.put(b"key%d" % written, b"v" * 40_000))
        if isinstance(answer, Failure):
            break
        written += 1
        cluster.run(150)
    assert code(answer) == "StorageFull"
    for number in range(written):
        assert statuses(cluster.answer("n1", cluster.delete(b"key%d" % number))) == [Status.WRITTEN]
    cluster.run(1_000)
    assert statuses(cluster.answer("n1", cluster.put(b"again", b"v" * 40_000))) == [Status.WRITTEN]


def test_a_node_whose_clock_is_far_ahead_takes_no_writes(cluster: SteppedCluster) -> None:
    leader = cluster.leader_of(b"key")
    node = cluster.nodes[leader]
    for peer in node.liveness.peers.values():
        peer.clock_ahead_ms = -60_000
    node.clock_guard.update(node.liveness.clock_ahead_ms())
    request_id = cluster.request(leader, cluster.put(b"key", b"v"))
    assert code(cluster.answers[request_id]) == "ClockTooFarAhead"


def test_leadership_moves_on_request(cluster: SteppedCluster) -> None:
    leader = cluster.leader_of(b"key")
    other = next(name for name in cluster.names if name != leader)
    request = TransferRequest(cluster.partition_id_of(b"key"), other)  # type: ignore[arg-type]
    assert cluster.answer("n1", request) == AdminResult()
    cluster.run(500)
    assert cluster.leader_of(b"key") == other


def test_a_scan_page_stops_at_its_limits_and_reports_that(cluster: SteppedCluster) -> None:
    keys = [b"p%03d" % i for i in range(200)]
    partition_id = cluster.partition_id_of(keys[0])
    mine = sorted(key for key in keys if cluster.partition_id_of(key) == partition_id)
    for key in mine:
        cluster.answer("n1", cluster.put(key, b"v" * 100))
    cluster.answer("n1", cluster.delete(mine[1]))
    left = [mine[0], *mine[2:]]
    page = cluster.answer("n1", PageRequest(partition_id, b"p", b"q", limit=3))  # type: ignore[arg-type]
    assert isinstance(page, PageFound) and page.more
    assert [row[0] for row in msgspec.msgpack.decode(page.rows)] == left[:3]
    small = cluster.answer("n1", PageRequest(partition_id, b"p", b"q", bytes_max=250))  # type: ignore[arg-type]
    assert isinstance(small, PageFound) and len(msgspec.msgpack.decode(small.rows)) == 3
    whole = cluster.answer("n1", PageRequest(partition_id, b"p", b"q", keys_only=True))  # type: ignore[arg-type]
    assert isinstance(whole, PageFound) and not whole.more
    assert [(row[0], row[2]) for row in msgspec.msgpack.decode(whole.rows)] == [(key, b"") for key in left]


def test_a_node_reports_on_itself_and_on_others(cluster: SteppedCluster) -> None:
    for requested in cluster.names:
        answer = cluster.answer("n1", StatusRequest(requested))
        assert isinstance(answer, AdminResult)
        report = msgspec.json.decode(answer.json)
        assert report["node"] == requested and report["healthy"] and report["problems"] == []
        assert len(report["groups"]) == 9


def test_a_request_whose_deadline_passes_is_answered_as_such(cluster: SteppedCluster) -> None:
    leader = cluster.leader_of(b"key")
    cluster.cut.add(leader)
    request_id = cluster.request(leader, cluster.put(b"key", b"v"), deadline_ms=100)
    cluster.run(400)
    assert code(cluster.answers[request_id]) == "DeadlineExceeded"


def test_a_stopping_node_hands_over_and_refuses(cluster: SteppedCluster) -> None:
    from kvstore.node.step.effects import Stopping

    name = cluster.leader_of(b"key")
    cluster.step(name, [Stopping()])
    cluster.run(1_000)
    assert cluster.nodes[name].leads_nothing
    request_id = cluster.request(name, cluster.put(b"key", b"v"))
    assert code(cluster.answers[request_id]) == "NotReady"
    assert cluster.now > Millis(0)


def test_a_lost_connection_wakes_the_quiesced_groups_that_the_peer_led(cluster: SteppedCluster) -> None:
    cluster.answer("n1", cluster.put(b"key", b"1"))
    cluster.run(25_000)
    leader = cluster.leader_of(b"key")
    assert all(host.raft.quiesced for host in cluster.nodes[leader].replicas.all())
    others = [name for name in cluster.names if name != leader]
    cluster.crash(leader)
    for name in others:
        cluster.step(name, [LinkLost(leader)])
        assert not cluster.nodes[name].liveness.peers[leader].up
    cluster.run(1_200)
    assert cluster.leader_of(b"key") in others


def test_the_end_of_a_connection_of_an_earlier_process_does_not_mark_the_peer_down(cluster: SteppedCluster) -> None:
    leader, peer, other = (
        cluster.leader_of(b"key"),
        *(name for name in cluster.names if name != cluster.leader_of(b"key")),
    )
    cluster.cut.add(other)
    write = cluster.request(peer, cluster.put(b"key", b"1"))  # forwarded to the leader
    cluster.step(peer, [LinkLost(leader, Incarnation(cluster.incarnations[leader] + 1))])
    assert cluster.nodes[peer].liveness.peers[leader].up and write not in cluster.answers
    cluster.run(200)
    assert statuses(cluster.answers[write]) == [Status.WRITTEN]
    cluster.step(peer, [LinkLost(leader, cluster.incarnations[leader])])
    assert not cluster.nodes[peer].liveness.peers[leader].up


def test_a_forwarded_request_fails_if_its_node_restarts_before_it_counts_as_down(cluster: SteppedCluster) -> None:
    """The long poll of a watch would wait for a minute."""
    leader = cluster.leader_of(b"key")
    follower = next(name for name in cluster.names if name != leader)
    request_id = cluster.request(follower, cluster.put(b"key", b"value"), deadline_ms=60_000)
    cluster.crash(leader)
    cluster.start(leader)
    cluster.run(1_000)
    assert cluster.answers[request_id].code == "OutcomeUnknown"


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_forwarded_long_poll_ends_within_twelve_seconds(cluster: SteppedCluster, is_lost: bool) -> None:
    leader, partition_id = cluster.leader_of(b"key"), cluster.partition_id_of(b"key")
    follower = next(name for name in cluster.names if name != leader)
    position = cluster.answer(leader, FeedRequest(partition_id)).position
    request_id = cluster.request(follower, FeedRequest(partition_id, position, wait_ms=60_000), deadline_ms=65_000)
    if is_lost:
        cluster.inbox.clear()
    cluster.run(12_000)
    assert cluster.answers[request_id].position == position


def test_a_forwarded_write_whose_frame_is_repeated_is_answered_once(cluster: SteppedCluster) -> None:
    """The node could refuse one copy and execute the other."""
    leader = cluster.leader_of(b"key")
    follower = next(name for name in cluster.names if name != leader)
    request_id = cluster.request(follower, cluster.put(b"key", b"value"))
    [(_, frame)] = [(to, event) for to, event in cluster.inbox if to == leader]
    cluster.inbox.clear()
    cluster.step(leader, [frame, frame])
    assert cluster.nodes[leader].open_requests.requests_open == 1
    cluster.run(100)
    assert isinstance(cluster.answers[request_id], Written)
