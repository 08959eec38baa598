"""Many keyspaces in shared groups: what a change and an idle second cost does not depend on their number."""

import sys

import msgspec

from kvstore.client.status.cluster_view import combine_reports
from kvstore.node.config import RaftConfig, StorageConfig
from kvstore.node.raft.snapshots import rolling as rolling_snapshot
from kvstore.node.step.requests import (
    AdminResult,
    CreateKeyspaceRequest,
    DropKeyspaceRequest,
    HandOverRequest,
    ReadRequest,
    ScrubRequest,
    TransferRequest,
)
from kvstore.partitioning.hand_over import Stage
from kvstore.partitioning.keyspaces import Settings
from kvstore.storage.replica_metadata import load_partitions
from tests.support.node.three_nodes import SteppedCluster


def cluster(keyspaces, partitions=8):
    stepped = SteppedCluster(raft=RaftConfig(log_entries_max=16), storage=StorageConfig(flush_interval_ms=300))
    stepped.run(3_000)
    create(stepped, range(keyspaces), partitions)
    return stepped


def create(stepped, numbers, partitions=8):
    for number in numbers:
        assert (
            stepped.answer("n1", CreateKeyspaceRequest(Settings(f"k{number}", partitions=partitions))) == AdminResult()
        )
    stepped.run(3_000)


def calls_of(action):
    """Return the number of functions that an action calls."""
    calls = 0

    def count(frame, event, argument):
        nonlocal calls
        calls += 1

    sys.setprofile(count)
    try:
        action()
    finally:
        sys.setprofile(None)
    return calls


def assert_rows_follow_the_metadata(stepped):
    for name, node in stepped.nodes.items():
        wanted = [(each.id, each.shared_group) for keyspace in node.ring.keyspaces for each in keyspace.partitions]
        assert sorted((number, row.group) for number, row in load_partitions(stepped.engines[name])) == wanted


def test_the_work_for_a_change_and_for_idling_does_not_grow_with_the_keyspaces():
    def work(stepped):
        create(stepped, ["new"])
        assert isinstance(stepped.answer("n1", DropKeyspaceRequest("knew")), AdminResult)
        stepped.run(3_000)

    few, many = cluster(20, 16), cluster(250, 16)
    many.run(25_000)  # the periodic pass over all archives is repeated after it has met changes of the metadata
    assert calls_of(lambda: work(many)) < 1.2 * calls_of(lambda: work(few))
    assert not any(list(node.replicas.leader_partitions(only_used=True)) for node in many.nodes.values())


def test_a_node_without_its_disk_gets_all_keyspaces_in_several_parts(monkeypatch):
    monkeypatch.setattr(rolling_snapshot, "PARTITIONS_PER_CHUNK", 7)
    stepped = cluster(60)
    stepped.wipe("n3")
    stepped.start("n3")
    stepped.run(10_000)
    stepped.crash("n3")
    stepped.start("n3")
    assert stepped.nodes["n3"].replicas.metadata == stepped.nodes["n1"].replicas.metadata
    assert_rows_follow_the_metadata(stepped)


def test_a_leader_that_returns_drops_what_was_created_and_dropped_while_another_one_led():
    stepped = cluster(2)
    group = stepped.nodes["n1"].ring.keyspace("default").partitions[0]
    first, second, _ = group.replicas
    stepped.cut = {first}
    stepped.run(3_000)
    assert stepped.answer(second, CreateKeyspaceRequest(Settings("brief"))) == AdminResult()
    stepped.run(1_000)
    raft_group = stepped.nodes[second].replicas.by_id(group.shared_group)
    assert stepped.nodes[second].ring.keyspace("brief").partitions[0].shared_group == group.shared_group
    for node in stepped.nodes.values():  # the drop does not reach the log under the other leader
        node.replicas.by_id(group.shared_group)._has_left = lambda partition, row: False
    assert isinstance(stepped.answer(second, DropKeyspaceRequest("brief")), AdminResult)
    for number in range(40):  # so that the returning leader needs a snapshot
        stepped.answer(second, stepped.put(b"key", b"%d" % number))
    stepped.run(6_000)
    assert raft_group.raft.log_start.index > stepped.nodes[first].replicas.by_id(group.shared_group).raft.last.index
    stepped.cut = set()
    stepped.run(500)
    del stepped.nodes[first].replicas.by_id(group.shared_group)._has_left
    stepped.answer(raft_group.raft.leader, TransferRequest(group.id, first))
    stepped.run(8_000)
    assert_rows_follow_the_metadata(stepped)


def test_a_partition_is_removed_if_its_keyspace_was_dropped_before_the_adoption():
    stepped = cluster(1)
    partition = stepped.nodes["n1"].ring.keyspace("k0").partitions[0]
    groups = [host for node in stepped.nodes.values() for host in node.replicas.raft_groups() if host.id]
    for group in groups:
        group.changes._missing_adoption = lambda out, state: []
    stepped.answer("n1", HandOverRequest(partition.id, partition.replicas[1]))
    stepped.run(3_000)
    assert stepped.nodes["n1"].replicas.hand_over.stage == Stage.ADOPTING
    assert isinstance(stepped.answer("n1", DropKeyspaceRequest("k0")), AdminResult)
    stepped.run(100)
    for group in groups:
        del group.changes._missing_adoption
    create(stepped, ["next"])
    stepped.run(8_000)
    assert_rows_follow_the_metadata(stepped)


def test_a_report_lists_some_partitions_of_every_group_and_counts_all(monkeypatch):
    monkeypatch.setattr("kvstore.node.status.replicas.LISTED_PARTITIONS_MAX", 10)
    stepped = cluster(5)
    reports = [node.status.report(stepped.instant()) for node in stepped.nodes.values()]
    for report in reports:
        assert len(report.groups) == 1 + 10 + 1 and len({group.raft_group for group in report.groups}) == 4
        assert (report.replicas, report.leads, sum(report.unlisted.values())) == (48, 16, 37)
    stepped.crash("n3")
    stepped.run(3_000)
    reports = [msgspec.json.encode(node.status.report(stepped.instant())) for node in stepped.nodes.values()]
    view = combine_reports([msgspec.json.decode(report) for report in reports], healthy=False)
    assert (view.keyspaces, view.partition_count, view.under_replicated) == (6, 48, 48)


def test_a_scrub_passes_many_empty_partitions_in_a_step():
    stepped = cluster(40)
    scrubbed = msgspec.json.decode(stepped.answer("n1", ScrubRequest(""), ms=400).json)
    assert not scrubbed["damaged"] and not list(stepped.nodes["n1"].replicas.leader_partitions(only_used=True))


def test_a_node_keeps_no_counts_of_a_dropped_keyspace():
    stepped = cluster(1)
    leader = stepped.leader_of(b"key", "k0")
    usage = stepped.nodes[leader].usage
    stepped.answer(leader, ReadRequest(stepped.partition_id_of(b"key", "k0"), [b"key"]))
    assert usage.totals().total() == 1
    assert isinstance(stepped.answer("n1", DropKeyspaceRequest("k0")), AdminResult)
    stepped.run(500)
    assert not usage.totals()
