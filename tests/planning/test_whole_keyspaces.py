"""Keyspaces that stay in one Raft group: pinned by an operator, or kept because of their load."""

from random import Random

import pytest

from kvstore.core.errors import InvalidRequest
from kvstore.node.metadata import plan_executor
from kvstore.planning.cluster_plan import Leave, Rebalance, Replace, SetGrouping, SetReplicas
from kvstore.planning.spreading import CallMix
from tests.support.node.model_cluster import MB, ModelCluster

TRANSACTIONS = CallMix(single=300, spanning=700)
GATHER, SPREAD = SetGrouping("orders", is_whole=True), SetGrouping("orders", is_whole=False)


def cluster_of(nodes, *, others=0, **options):
    """The keyspace `orders` has the id 1."""
    cluster = ModelCluster(nodes, **options)
    cluster.create("orders")
    for number in range(others):
        cluster.create(f"other{number}", size=100 * MB, partitions=16)
    return cluster


def groups(cluster):
    return len({each.shared_group for each in cluster.ring.keyspace("orders").partitions})


def grow(cluster, count=1):
    for _ in range(count):
        cluster.join()
    cluster.settle()


def run_periodic_checks(cluster):
    cluster.step(plan_executor.REST_MS)
    for _ in range(plan_executor.UNEVEN_CHECKS + 1):
        cluster.step(plan_executor.CHECK_INTERVAL_MS)
    cluster.settle()


@pytest.mark.parametrize(("nodes", "zones", "others"), [(4, 1, 0), (9, 3, 0), (9, 3, 2), (6, 2, 1)])
def test_a_keyspace_is_gathered_as_the_plan_shows_and_spread_again(nodes, zones, others):
    cluster = cluster_of(nodes, zones=zones, others=others)
    cluster.settle()
    cluster.act(GATHER)
    planned = {member.node: member.bytes_after for member in cluster.show().members}
    cluster.settle()
    assert groups(cluster) == 1
    assert planned == {node: cluster.held()[node] for node in planned}
    assert all(cluster.copied[node] == 0 for node in set(planned) - set(cluster.held("orders")))

    cluster.commit(Rebalance())
    cluster.settle()
    assert groups(cluster) == 1
    (advice,) = cluster.show().advice
    assert f"stays in one Raft group, on 3 of {nodes} nodes, because of `keyspace spread --leaders 1`" in advice.text

    cluster.act(SPREAD)
    cluster.settle()
    assert len(cluster.held("orders")) == nodes
    assert cluster.show().advice == ()


@pytest.mark.detects("whole-keyspaces-are-not-divided")
def test_a_pinned_keyspace_stays_whole_through_all_changes_and_the_others_spread():
    cluster = cluster_of(3, others=1)
    cluster.act(GATHER)
    assert cluster.show().is_settled
    cluster.load = {1: 20_000.0}
    grow(cluster, 4)
    assert (groups(cluster), len(cluster.held("other0"))) == (1, 7)

    cluster.commit(Leave(min(cluster.held("orders"))), SetReplicas("orders", 5))
    cluster.settle()
    cluster.down.add(dead := min(cluster.held("orders")))
    cluster.commit(Replace(dead, cluster.join()))
    cluster.settle()
    run_periodic_checks(cluster)
    assert (groups(cluster), len(cluster.held("orders"))) == (1, 5)


@pytest.mark.parametrize("seed", range(4))
def test_gathering_ends_although_leaders_change_and_a_node_dies(seed):
    cluster = cluster_of(7, others=1, seed=seed)
    cluster.act(GATHER)
    cluster.run(Random(seed).randrange(8, 30))

    # The model cannot end a move whose target has died.
    targets = {node for change in cluster.metadata.changes for node in change.arriving}
    cluster.down.add(dead := min(set(cluster.held("orders")) - targets))
    cluster.commit(Leave(dead), force=True)
    cluster.settle(leader_changes=0.05)
    assert groups(cluster) == 1
    assert cluster.states()[dead] == "gone"


def test_gathering_chooses_nodes_with_room_and_is_refused_if_there_are_none():
    cluster = cluster_of(4)
    cluster.room = dict.fromkeys(["n1", "n2"], 75 * MB)
    cluster.step()
    with pytest.raises(InvalidRequest, match="orders does not fit into one group"):
        cluster.act(GATHER)

    del cluster.room["n2"]
    cluster.step()
    cluster.act(GATHER)
    cluster.settle()
    assert set(cluster.held("orders")) == {"n2", "n3", "n4"}


def test_it_needs_leader_mode():
    cluster = ModelCluster()
    cluster.create("orders", mode="multileader")
    with pytest.raises(InvalidRequest, match="is in mode multileader"):
        cluster.act(GATHER)


@pytest.mark.parametrize(
    ("calls", "room_mb", "is_divided"),
    [
        (TRANSACTIONS, 1_000, False),
        (TRANSACTIONS, 120, True),
        (CallMix(single=700, spanning=300), 1_000, True),
        (CallMix(spanning=10), 1_000, True),
    ],
)
def test_a_join_divides_a_keyspace_unless_its_calls_span_and_it_has_room(calls, room_mb, is_divided):
    cluster = cluster_of(3)
    cluster.calls, cluster.room = {1: calls}, {"n1": room_mb * MB}
    grow(cluster)
    assert (groups(cluster) > 1) == is_divided


def test_the_plan_says_why_a_join_has_not_divided_it_and_how_to_do_that():
    cluster = cluster_of(3)
    cluster.calls = {1: TRANSACTIONS}
    assert cluster.show().advice == ()
    grow(cluster)
    (advice,) = cluster.show().advice
    assert advice.text.endswith("on 3 of 4 nodes, because the load is mainly transactions or batches across partitions")
    assert advice.command == "kvstore keyspace spread orders"

    cluster.act(SPREAD)
    cluster.settle()
    assert len(cluster.held("orders")) == 4


def test_a_quiet_time_does_not_divide_it_but_another_load_does():
    cluster = cluster_of(3)
    cluster.calls = {1: TRANSACTIONS}
    grow(cluster, 3)

    cluster.calls, cluster.load = {1: CallMix(single=5_000)}, {1: 20.0}
    cluster.change_leader()
    run_periodic_checks(cluster)
    assert groups(cluster) == 1

    cluster.load = {1: 5_000.0}
    run_periodic_checks(cluster)
    assert len(cluster.held("orders")) == 6
    assert cluster.metadata.plan.groupings == {}
