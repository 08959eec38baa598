"""Large reads, and many at once, take a limited effort in each step of the leader."""

import pytest

from kvstore.node.config import RaftConfig
from kvstore.node.effects import ClientRequest
from kvstore.node.leader.mvcc_store import PartitionRows
from kvstore.node.requests import Failure, Found, PageFound, PageRequest, ReadRequest
from tests.node.three_nodes import SteppedCluster

KEY, MIB = b"large", 1 << 20


def cluster_with_a_large_value(**raft):
    cluster = SteppedCluster(raft=RaftConfig(**raft))
    cluster.run(3_000)
    cluster.answer(cluster.leader_of(KEY), cluster.put(KEY, bytes(MIB)))
    cluster.run(200)
    return cluster


@pytest.mark.parametrize("spans", [False, True])
def test_a_read_of_too_many_values_stops_at_the_limit(monkeypatch, spans):
    cluster, keys, read = cluster_with_a_large_value(), [], PartitionRows.read
    monkeypatch.setattr(PartitionRows, "read", lambda self, key: keys.append(key) or read(self, key))
    answer = cluster.answer(cluster.leader_of(KEY), ReadRequest(cluster.group_of(KEY), [KEY] * 500, spans=spans))
    assert isinstance(answer, Failure) and answer.code == "RequestTooLarge"
    assert len(keys) == 17 and answer.error().facts["value_bytes"] == MIB


@pytest.mark.parametrize("lease_reads", [True, False])
@pytest.mark.parametrize("is_page", [False, True])
def test_many_large_reads_are_spread_over_steps_that_follow_at_once(monkeypatch, lease_reads, is_page):
    cluster = cluster_with_a_large_value(lease_reads=lease_reads)
    leader, group = cluster.leader_of(KEY), cluster.group_of(KEY)
    node, answered = cluster.nodes[leader], []
    request = PageRequest(group, b"") if is_page else ReadRequest(group, [KEY])
    events = [ClientRequest(1_000 + number, request, cluster.now + 5_000) for number in range(100)]
    execute, wake_at = cluster._execute_effects, []

    def counted(name, effects):
        if name == leader:
            answered.append(len(effects.replies))
            wake_at.append(effects.wake_at)
        execute(name, effects)

    monkeypatch.setattr(cluster, "_execute_effects", counted)
    cluster.step(leader, events)
    cluster.settle()
    while wake_at[-1] <= cluster.now:
        cluster.step(leader, [])
        cluster.settle()
    assert sum(answered) == 100 and max(answered) <= 48 and not node.open_requests.is_open(1_099)
    assert all(isinstance(cluster.answers[1_000 + number], Found | PageFound) for number in range(100))
