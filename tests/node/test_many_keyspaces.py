"""Many keyspaces in shared groups: what a change and an idle second cost does not depend on their number."""

import sys

import msgspec

from kvstore.node import status
from kvstore.node.config import RaftConfig, StorageConfig
from kvstore.node.requests import (
    AdminResult,
    CreateKeyspaceRequest,
    DropKeyspaceRequest,
    ScrubRequest,
    TransferRequest,
)
from kvstore.node.storage import snapshot_transfer
from kvstore.placement.keyspaces import Settings
from kvstore.storage.partition_rows import load_partitions
from tests.node.three_nodes import Trio


def cluster(keyspaces, partitions=8):
    trio = Trio(raft=RaftConfig(log_entries_max=16), storage=StorageConfig(flush_interval_ms=300))
    trio.run(3_000)
    create(trio, range(keyspaces), partitions)
    return trio


def create(trio, numbers, partitions=8):
    for number in numbers:
        assert trio.answer("n1", CreateKeyspaceRequest(Settings(f"k{number}", partitions=partitions))) == AdminResult()
    trio.run(3_000)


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


def assert_rows_follow_the_metadata(trio):
    for name, node in trio.nodes.items():
        wanted = [(each.group, each.carrier) for keyspace in node.ring.keyspaces for each in keyspace.partitions]
        assert [(number, row.group) for number, row in load_partitions(trio.engines[name])] == wanted


def test_the_work_for_a_change_and_for_idling_does_not_grow_with_the_keyspaces():
    def work(trio):
        create(trio, ["new"])
        assert trio.answer("n1", DropKeyspaceRequest("knew")) == AdminResult()
        trio.run(3_000)

    few, many = cluster(20, 16), cluster(250, 16)
    assert calls_of(lambda: work(many)) < 1.2 * calls_of(lambda: work(few))
    assert not any(list(node.groups.leader_partitions(only_used=True)) for node in many.nodes.values())


def test_a_node_without_its_disk_gets_all_keyspaces_in_several_parts(monkeypatch):
    monkeypatch.setattr(snapshot_transfer, "PARTITIONS_PER_PART", 7)
    trio = cluster(60)
    trio.wipe("n3")
    trio.start("n3")
    trio.run(10_000)
    trio.crash("n3")
    trio.start("n3")
    assert trio.nodes["n3"].groups.metadata == trio.nodes["n1"].groups.metadata
    assert_rows_follow_the_metadata(trio)


def test_a_leader_that_returns_drops_what_was_created_and_dropped_while_another_one_led():
    trio = cluster(2)
    group = trio.nodes["n1"].ring.keyspace("default").partitions[0]
    first, second, _ = group.replicas
    trio.cut = {first}
    trio.run(3_000)
    assert trio.answer(second, CreateKeyspaceRequest(Settings("brief"))) == AdminResult()
    trio.run(1_000)
    carrier = trio.nodes[second].groups.host(group.carrier)
    assert trio.nodes[second].ring.keyspace("brief").partitions[0].carrier == group.carrier
    for node in trio.nodes.values():  # the drop does not reach the log under the other leader
        node.groups.host(group.carrier)._has_left = lambda partition, row: False
    assert trio.answer(second, DropKeyspaceRequest("brief")) == AdminResult()
    trio.cut = set()
    trio.run(500)
    del trio.nodes[first].groups.host(group.carrier)._has_left
    trio.answer(carrier.raft.leader, TransferRequest(group.group, first))
    trio.run(8_000)
    assert_rows_follow_the_metadata(trio)


def test_a_report_lists_some_partitions_of_every_group_and_counts_all(monkeypatch):
    monkeypatch.setattr(status, "LISTED_PARTITIONS_MAX", 10)
    trio = cluster(5)
    reports = [status.node_status(node, trio.instant()) for node in trio.nodes.values()]
    for report in reports:
        assert len(report.groups) == 1 + 10 + 1 and len({group.raft_group for group in report.groups}) == 4
        assert (report.replicas, report.leads, sum(report.unlisted.values())) == (48, 16, 37)


def test_a_scrub_passes_many_empty_partitions_in_a_step():
    trio = cluster(40)
    scrubbed = msgspec.json.decode(trio.answer("n1", ScrubRequest(""), ms=400).json)
    assert not scrubbed["damaged"] and not list(trio.nodes["n1"].groups.leader_partitions(only_used=True))
