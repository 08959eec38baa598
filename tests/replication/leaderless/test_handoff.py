"""Sloppy quorums: the choice of fallback nodes, which hints count, and what happens when they are refused."""

import pytest

from kvstore.core.errors import KvError, QuorumNotMet, QuorumUnreachable
from kvstore.core.ids import Millis, NodeId
from kvstore.data_model.commands import Command, Kind
from kvstore.partitioning.nodes import fallback_nodes_of
from kvstore.replication.leaderless.effects import Refused, WriteRequested, WritesRequested
from kvstore.replication.leaderless.messages import NotStored, Store
from tests.support.leaderless.cluster import LeaderlessCluster

N1, N2, N3, N4, N5 = (NodeId(f"n{i}") for i in range(1, 6))


def five(**more: object) -> LeaderlessCluster:
    """n1 to n3 are the replicas, n4 and n5 have none."""
    return LeaderlessCluster(3, fallback_nodes=2, **more)  # type: ignore[arg-type]


def stores(cluster: LeaderlessCluster) -> list[tuple[NodeId, NodeId]]:
    """Return which fallback node is requested to keep which hints for which replica."""
    return [(to, message.owner) for _, to, message in cluster.in_flight if isinstance(message, Store)]


def error_of(cluster: LeaderlessCluster, request_id: int) -> KvError:
    answer = cluster.answers[request_id]
    assert isinstance(answer, Refused), answer
    return answer.error


def test_the_order_begins_after_the_last_replica() -> None:
    nodes = [N5, N1, N3, N2, N4]
    assert fallback_nodes_of(nodes, [N1, N2, N3]) == (N4, N5)
    assert fallback_nodes_of(nodes, [N2, N3, N4]) == (N5, N1)
    assert fallback_nodes_of(nodes, [N4, N5, N1]) == (N2, N3)
    assert fallback_nodes_of(nodes, [N1, N2, N3, N4, N5]) == ()


def test_each_missing_replica_has_one_fallback_node_and_no_node_stands_for_two() -> None:
    cluster = five()
    cluster.crash(N2)
    cluster.crash(N3)
    request_id = cluster.write(N1, b"k", b"v", needed=3, sloppy=True)
    assert stores(cluster) == [(N4, N2), (N5, N3)]
    cluster.settle()
    wrote = cluster.wrote(request_id)
    assert wrote.on_disk == 3 and wrote.sloppy
    assert cluster.fallback_nodes[N4].count(N2) == cluster.fallback_nodes[N5].count(N3) == 1


def test_replicas_that_are_enough_are_not_sloppy() -> None:
    cluster = five()
    cluster.crash(N3)
    request_id = cluster.write(N1, b"k", b"v", needed=2, sloppy=True)
    assert stores(cluster) == [(N2, ""), (N4, N3)]
    cluster.deliver(0)
    cluster.sync(N1)
    cluster.sync(N2)
    cluster.deliver(1)
    assert not cluster.wrote(request_id).sloppy
    cluster.settle()
    assert cluster.fallback_nodes[N4].count(N3) == 1, "the hint is kept all the same"


@pytest.mark.parametrize("needed", [2, 3])
def test_a_strict_write_never_counts_a_fallback_node(needed: int) -> None:
    cluster = five()
    cluster.crash(N2)
    cluster.crash(N3)
    refused = cluster.write(N1, b"k", b"v", needed=needed)
    error = error_of(cluster, refused)
    assert isinstance(error, QuorumUnreachable) and error.definite
    assert not cluster.in_flight, "no fallback node was used"


def test_a_strict_write_in_flight_does_not_count_hints_for_replicas_that_die() -> None:
    cluster = five()
    request_id = cluster.write(N1, b"k", b"v", needed=2)
    cluster.crash(N2)
    cluster.crash(N3)
    cluster.settle()
    error = error_of(cluster, request_id)
    assert isinstance(error, QuorumNotMet) and not error.definite
    assert not any(hint_store.count(owner) for hint_store in cluster.fallback_nodes.values() for owner in cluster.names)
    assert cluster.replicas[N1].hints.count(N2) == cluster.replicas[N1].hints.count(N3) == 1


def test_a_strict_write_in_a_message_with_a_sloppy_one_counts_replicas_only() -> None:
    cluster = five()
    strict, sloppy = (
        WriteRequested(
            request_id,
            7,
            [Command(request_id, Kind.PUT.value, b"k%d" % request_id, b"v")],
            2,
            Millis(9_000),
            request_id == 92,
        )
        for request_id in (91, 92)
    )
    cluster.handle_event(N1, WritesRequested([strict, sloppy]))
    cluster.sync(N1)
    cluster.crash(N2)
    cluster.crash(N3)
    cluster.settle()
    assert cluster.wrote(92).sloppy and cluster.wrote(92).on_disk == 2
    error = error_of(cluster, 91)
    assert isinstance(error, QuorumNotMet) and (error.facts["got"], error.facts["replicas"]) == (1, "n1")


def test_a_sloppy_write_in_flight_finds_fallback_nodes_for_replicas_that_die() -> None:
    cluster = five()
    request_id = cluster.write(N1, b"k", b"v", needed=2, sloppy=True)
    cluster.crash(N2)
    cluster.crash(N3)
    cluster.settle()
    assert cluster.wrote(request_id).sloppy and cluster.wrote(request_id).on_disk >= 2


def test_a_fallback_node_that_dies_is_replaced() -> None:
    cluster = five()
    cluster.crash(N2)
    cluster.crash(N3)
    cluster.crash(N5)
    request_id = cluster.write(N1, b"k", b"v", needed=2, sloppy=True)
    assert stores(cluster) == [(N4, N2)]
    cluster.start(N5)
    cluster.crash(N4)
    assert (N5, N2) in stores(cluster)
    cluster.settle()
    assert cluster.wrote(request_id).sloppy and cluster.fallback_nodes[N5].count(N2) == 1


def test_with_too_few_nodes_left_the_reachable_ones_are_named() -> None:
    cluster = five()
    for name in (N2, N3, N4):
        cluster.crash(name)
    error = error_of(cluster, cluster.write(N1, b"k", b"v", needed=3, sloppy=True))
    assert isinstance(error, QuorumUnreachable) and error.definite
    assert error.facts["got"] == 2 and "n5" in str(error)


def test_a_lost_hint_is_sent_again() -> None:
    cluster = five()
    cluster.crash(N2)
    cluster.crash(N3)
    request_id = cluster.write(N1, b"k", b"v", sloppy=True)
    cluster.drop(to=N4)
    cluster.drop(to=N5)
    cluster.run(500)
    assert cluster.wrote(request_id).sloppy


def test_a_full_fallback_node_refuses_and_another_one_is_used() -> None:
    cluster = five(guest_hints_max=1)
    cluster.crash(N3)
    cluster.write(N1, b"a", b"v", needed=3, sloppy=True)
    cluster.settle()
    second = cluster.write(N1, b"b", b"v", needed=3, sloppy=True)
    cluster.settle()
    assert cluster.wrote(second).sloppy and cluster.fallback_nodes[N5].count(N3) == 1
    assert cluster.replicas[N1].hints.refused == 1
    third = cluster.write(N1, b"c", b"v", needed=2, sloppy=True)
    cluster.settle()
    assert not cluster.wrote(third).sloppy, "a write that has its quorum succeeds, whatever becomes of the hint"
    fourth = cluster.write(N1, b"d", b"v", needed=3, sloppy=True)
    cluster.settle()
    assert isinstance(error_of(cluster, fourth), QuorumNotMet)


def test_a_replica_refuses_hints_for_others_with_a_reason() -> None:
    cluster = five()
    cluster.write(N1, b"k", b"v")
    (store,) = [message for _, to, message in cluster.in_flight if to == N2 and isinstance(message, Store)]
    cluster.in_flight = [(N1, N2, Store(store.id + 1, store.records, N3))]
    cluster.deliver()
    (refusal,) = [message for _, _, message in cluster.in_flight if isinstance(message, NotStored)]
    assert refusal.id == store.id + 1 and "n2 is a replica of these keys itself" in refusal.why
    assert cluster.replicas[N2].hints.refused == 1
    assert not cluster.tables[N2].rows


def test_hints_are_returned_by_the_node_that_keeps_them() -> None:
    """Also when the coordinator is gone, with the hints in its memory."""
    cluster = five()
    cluster.crash(N3)
    for number in range(30):
        cluster.write(N1, b"k%d" % number, b"v", needed=3, sloppy=True)
    cluster.settle()
    cluster.crash(N1)
    cluster.crash(N2)
    cluster.start(N3)
    cluster.run(500)
    assert len(cluster.tables[N3].rows) == 30
    assert cluster.tables[N3].rows == cluster.tables[N1].rows
    assert cluster.fallback_nodes[N4].count(N3) == 0 and cluster.fallback_nodes[N4].is_done
