"""The guarantees of plans: distinct nodes, even zones, bounded load, little movement, the same on every machine."""

import os
import subprocess
import sys
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.core.errors import InvalidRequest
from kvstore.core.ids import KeyspaceId, NodeId, PartitionId
from kvstore.partitioning.keyspaces import Keyspace, Partition, Settings
from kvstore.partitioning.nodes import MembershipState, NodeInfo
from kvstore.planning.ring_plan import NodeLoad, ReplicaMove, RingPlan, plan_replica_lists

ROOT = Path(__file__).parents[2]
POWERS = st.sampled_from([1, 2, 4, 8, 16, 32, 64])


def cluster(size: int, zones: int = 1, first: int = 1) -> list[NodeInfo]:
    """Nodes n1, n2, … dealt to zones a, b, … in turn."""
    return [NodeInfo(NodeId(f"n{i}"), zone="abcdefgh"[i % zones]) for i in range(first, first + size)]


def loads(plan: RingPlan, nodes: Sequence[NodeInfo]) -> tuple[list[int], list[int]]:
    """Replicas and leaderships per node, in the order of the nodes."""
    replicas = Counter(node for replica_list in plan.replica_lists for node in replica_list)
    leaders = Counter(replica_list[0] for replica_list in plan.replica_lists)
    return [replicas[node.id] for node in nodes], [leaders[node.id] for node in nodes]


def ceiling(total: int, among: int) -> int:
    return -(-total // among)


@st.composite
def clusters(draw: st.DrawFn, weighted: bool = True) -> tuple[list[NodeInfo], int]:
    """Up to 12 nodes in up to 4 zones of any size, and a number of replicas they can hold."""
    size = draw(st.integers(1, 12))
    weights = st.integers(1, 400) if weighted else st.just(100)
    nodes = [NodeInfo(NodeId(f"n{i}"), zone=draw(st.sampled_from("abcd")), weight=draw(weights)) for i in range(size)]
    return nodes, draw(st.integers(1, min(5, size)))


def check_replica_lists(plan: RingPlan, nodes: list[NodeInfo], partitions: int, replicas: int) -> None:
    """Check the guarantees that hold for every plan, whatever the previous one was."""
    zone = {node.id: node.zone for node in nodes}
    sizes = Counter(zone.values())
    assert len(plan.replica_lists) == partitions
    for replica_list in plan.replica_lists:
        assert len(replica_list) == len(set(replica_list)) == replicas, "distinct nodes"
        assert set(replica_list) <= set(zone)
        counts = Counter(zone[node] for node in replica_list)
        assert len(counts) == min(replicas, len(sizes)), "as many zones as possible"
        for name, size in sizes.items():
            others = (count for other, count in counts.items() if other != name)
            assert counts[name] == size or counts[name] >= max(others, default=0) - 1, "zones as even as their sizes"


@given(clusters(), POWERS)
def test_a_first_plan_keeps_the_guarantees(drawn: tuple[list[NodeInfo], int], partitions: int) -> None:
    nodes, replicas = drawn
    plan = plan_replica_lists(nodes, partitions=partitions, replicas=replicas)
    check_replica_lists(plan, nodes, partitions, replicas)
    assert plan.moves == ()
    assert plan.new_leaders == ()


@given(st.integers(1, 4), st.integers(1, 4), POWERS, st.data())
def test_load_is_the_average_rounded(zones: int, each: int, partitions: int, data: st.DataObject) -> None:
    """With equal weights in zones of equal size, each node has the average load, rounded up or down."""
    nodes = cluster(zones * each, zones)
    replicas = data.draw(st.integers(1, min(5, len(nodes))))
    held, led = loads(plan_replica_lists(nodes, partitions=partitions, replicas=replicas), nodes)
    assert max(held) == ceiling(partitions * replicas, len(nodes))
    assert min(held) == partitions * replicas // len(nodes)
    assert max(led) == ceiling(partitions, len(nodes))
    assert min(led) == partitions // len(nodes)


@given(clusters(), clusters(), POWERS, st.data())
def test_any_change_of_nodes_keeps_the_guarantees(
    drawn: tuple[list[NodeInfo], int], other: tuple[list[NodeInfo], int], partitions: int, data: st.DataObject
) -> None:
    """From any cluster to any other, with other zones, weights and numbers of replicas."""
    (nodes, replicas), (later, fewer_or_more) = drawn, other
    before = plan_replica_lists(nodes, partitions=partitions, replicas=replicas).replica_lists
    plan = plan_replica_lists(later, partitions=partitions, replicas=fewer_or_more, before=before)
    check_replica_lists(plan, later, partitions, fewer_or_more)
    check_moves(plan, before)


@given(st.integers(1, 3), st.integers(1, 3), POWERS, st.data())
def test_load_is_bounded_whatever_was_before(zones: int, each: int, partitions: int, data: st.DataObject) -> None:
    """Starts from arbitrary replica lists, on nodes that are partly gone; afterwards the load is even again."""
    nodes = cluster(zones * each, zones)
    replicas = data.draw(st.integers(1, min(4, len(nodes))))
    seen = [node.id for node in cluster(zones * each + 2)]
    replica_list = st.permutations(seen).map(lambda order: tuple(order[: min(replicas, len(order))]))
    before = data.draw(st.lists(replica_list, min_size=partitions, max_size=partitions))
    plan = plan_replica_lists(nodes, partitions=partitions, replicas=replicas, before=before)
    check_replica_lists(plan, nodes, partitions, replicas)
    held, led = loads(plan, nodes)
    assert max(held) == ceiling(partitions * replicas, len(nodes))
    assert min(held) == partitions * replicas // len(nodes)
    assert max(led) == ceiling(partitions, len(nodes))


def test_load_is_passed_through_third_nodes_where_there_is_no_direct_way() -> None:
    """n2 has one too few, and no overloaded node has a replica list that n2 could join: a third node passes one on."""
    nodes = [NodeInfo(NodeId(f"n{i}"), zone=zone) for i, zone in enumerate("babaa", 1)]
    replica_lists = ("n1 n3 n4", "n5 gone n4", "n5 n4 n3", "n1 n5 n4")
    before = [tuple(map(NodeId, replicas.split())) for replicas in replica_lists]
    plan = plan_replica_lists(nodes, partitions=4, replicas=3, before=before)
    assert loads(plan, nodes)[0] == [2, 2, 2, 3, 3]
    assert len(plan.moves) == 3


def check_moves(plan: RingPlan, before: tuple[tuple[NodeId, ...], ...]) -> None:
    """Check that the reported moves are exactly the difference between the tables."""
    replica_lists = [set(replicas) for replicas in before]
    for move in plan.moves:
        assert move.leaving != move.arriving
        if move.leaving is not None:
            replica_lists[move.partition].remove(move.leaving)
        if move.arriving is not None:
            assert move.arriving not in replica_lists[move.partition]
            replica_lists[move.partition].add(move.arriving)
    assert replica_lists == [set(replicas) for replicas in plan.replica_lists]
    changed = [p for p, (old, new) in enumerate(zip(before, plan.replica_lists, strict=True)) if old[0] != new[0]]
    assert list(plan.new_leaders) == changed


@given(clusters(), POWERS)
def test_nothing_moves_without_a_reason(drawn: tuple[list[NodeInfo], int], partitions: int) -> None:
    nodes, replicas = drawn
    first = plan_replica_lists(nodes, partitions=partitions, replicas=replicas)
    again = plan_replica_lists(reversed(nodes), partitions=partitions, replicas=replicas, before=first.replica_lists)
    assert again == first


@given(st.integers(3, 12), st.sampled_from([1, 3]), POWERS)
def test_a_new_node_takes_its_share_and_nothing_else_moves(size: int, zones: int, partitions: int) -> None:
    """Where zones force nothing new, exactly what the new node gets has moved, and it came from the others' surplus."""
    nodes = cluster(size, zones)
    before = plan_replica_lists(nodes, partitions=partitions, replicas=3)
    plan = plan_replica_lists(cluster(size + 1, zones), partitions=partitions, replicas=3, before=before.replica_lists)
    newcomer = NodeId(f"n{size + 1}")
    arrived = sum(newcomer in replicas for replicas in plan.replica_lists)
    assert arrived <= ceiling(3 * partitions, size + 1) if zones == 1 else arrived <= partitions
    slack = 0 if zones == 1 else 2
    assert len(plan.moves) <= arrived + slack


@given(st.integers(4, 12), st.sampled_from([1, 3]), POWERS, st.data())
def test_a_node_that_leaves_moves_only_what_it_held(
    size: int, zones: int, partitions: int, data: st.DataObject
) -> None:
    nodes = cluster(size, zones)
    before = plan_replica_lists(nodes, partitions=partitions, replicas=3)
    gone = data.draw(st.sampled_from(nodes))
    stay = [node for node in nodes if node != gone]
    plan = plan_replica_lists(stay, partitions=partitions, replicas=3, before=before.replica_lists)
    held = sum(gone.id in replicas for replicas in before.replica_lists)
    uneven = zones == 3 and size % 3 != 1  # losing a node of a small zone shifts other zones' shares too
    assert len(plan.moves) <= (3 * partitions if uneven else held + 2)
    assert all(gone.id not in replicas for replicas in plan.replica_lists)


def test_moves_where_zones_are_uneven() -> None:
    """What the property above leaves open, as a number: nothing but what the dead node held moves here."""
    nodes = cluster(6, 3)
    before = plan_replica_lists(nodes, partitions=1024, replicas=3)
    plan = plan_replica_lists(nodes[1:], partitions=1024, replicas=3, before=before.replica_lists)
    assert len(plan.moves) == sum(nodes[0].id in replicas for replicas in before.replica_lists) == 512


def test_leaders_stay_when_a_node_joins() -> None:
    """Only the new node's share of leaderships moves."""
    before = plan_replica_lists(cluster(5), partitions=1024, replicas=3)
    plan = plan_replica_lists(cluster(6), partitions=1024, replicas=3, before=before.replica_lists)
    assert len(plan.new_leaders) <= ceiling(1024, 6) + 6
    assert max(loads(plan, cluster(6))[1]) == ceiling(1024, 6)


def test_replicas_that_stay_keep_their_order() -> None:
    before = plan_replica_lists(cluster(5), partitions=64, replicas=3).replica_lists
    plan = plan_replica_lists(cluster(6), partitions=64, replicas=3, before=before)
    for old, new in zip(before, plan.replica_lists, strict=True):
        followers = [node for node in new[1:] if node in old]
        assert followers == [node for node in old if node in followers]
        assert new[1 : 1 + len(followers)] == tuple(followers), "a newcomer stands behind them, unless it leads"


def test_a_first_plan_for_three_nodes() -> None:
    """The usual case: every node holds every partition and leads a third."""
    held, led = loads(plan_replica_lists(cluster(3), partitions=8, replicas=3), cluster(3))
    assert held == [8, 8, 8]
    assert sorted(led) == [2, 3, 3]


def test_a_small_zone_holds_every_partition_and_leads_no_more_than_others() -> None:
    nodes = [NodeInfo(NodeId(f"n{i}"), zone=zone) for i, zone in enumerate("abbcc")]
    held, led = loads(plan_replica_lists(nodes, partitions=64, replicas=3), nodes)
    assert held == [64, 32, 32, 32, 32]
    assert sorted(led) == [12, 13, 13, 13, 13]


def test_a_strong_node_holds_and_leads_more() -> None:
    nodes = [NodeInfo(NodeId(f"n{i}"), weight=200 if i == 0 else 100) for i in range(5)]
    held, led = loads(plan_replica_lists(nodes, partitions=64, replicas=2), nodes)
    assert sum(held) == 128
    assert held[0] in (42, 43), "two sixths of all"
    assert set(held[1:]) <= {21, 22}
    assert led[0] in (21, 22)
    assert max(led[1:]) - min(led[1:]) <= 1


def test_equal_nodes_do_not_always_meet_in_the_same_rows() -> None:
    """So that the loss of one node is made up for by many."""
    plan = plan_replica_lists(cluster(10), partitions=256, replicas=3)
    neighbours = {other for replicas in plan.replica_lists if "n1" in replicas for other in replicas} - {"n1"}
    assert len(neighbours) == 9


def test_other_keyspaces_decide_which_node_gets_the_extra_replica() -> None:
    nodes = cluster(3)
    other_load = NodeLoad([(NodeId("n1"),)] * 4)
    plan = plan_replica_lists(nodes, partitions=2, replicas=1, other_load=other_load)
    assert sorted(plan.replica_lists) == [("n2",), ("n3",)], "n1 holds four elsewhere"
    other_load.remove([(NodeId("n1"),)] * 4)
    assert not +other_load.replicas
    assert not +other_load.leaders


def keyspaces(nodes: list[NodeInfo], count: int, partitions: int = 8) -> list[Keyspace]:
    """Keyspaces as they come to be, one after the other, each seeing the load of those before."""
    made: list[Keyspace] = []
    other_load = NodeLoad()
    for number in range(count):
        replica_lists = plan_replica_lists(
            nodes, partitions=partitions, replicas=3, other_load=other_load
        ).replica_lists
        other_load.add(replica_lists)
        made.append(keyspace(number, replica_lists))
    return made


def keyspace(number: int, replica_lists: tuple[tuple[NodeId, ...], ...]) -> Keyspace:
    partitions = tuple(
        Partition(PartitionId(1 + number * len(replica_lists) + i), replicas)
        for i, replicas in enumerate(replica_lists)
    )
    return Keyspace(KeyspaceId(number), Settings(f"k{number}", partitions=len(replica_lists)), partitions)


def test_many_small_keyspaces_are_balanced_together() -> None:
    """8 x 3 replicas on 5 nodes leave an odd one each time; it must not always be the same node's."""
    other_load = NodeLoad([replicas for space in keyspaces(cluster(5), 25) for replicas in space.replica_lists()])
    assert sorted(other_load.replicas.values()) == [120] * 5
    assert sorted(other_load.leaders.values()) == [40] * 5


def replan(spaces, nodes):
    """Plan each keyspace anew, against the load of all others."""
    other_load = NodeLoad([replica_list for space in spaces for replica_list in space.replica_lists()])
    plans = {}
    for space in spaces:
        before = space.replica_lists()
        other_load.remove(before)
        replicas = space.settings.replicas
        plan = plan_replica_lists(
            nodes, partitions=len(before), replicas=replicas, before=before, other_load=other_load
        )
        other_load.add(plan.replica_lists)
        plans[space.id] = plan
    return plans


def test_replanning_everything_balances_over_all_keyspaces() -> None:
    spaces = keyspaces(cluster(4), 25)
    plans = replan(spaces, cluster(5))
    other_load = NodeLoad([replicas for plan in plans.values() for replicas in plan.replica_lists])
    assert max(other_load.replicas.values()) - min(other_load.replicas.values()) <= 10
    assert sum(len(plan.moves) for plan in plans.values()) <= 25 * 24 / 5 + 10
    for plan in plans.values():
        check_replica_lists(plan, cluster(5), 8, 3)


def test_the_load_of_a_keyspace_does_not_count_against_itself() -> None:
    (space,) = keyspaces(cluster(4), 1)
    alone = plan_replica_lists(cluster(5), partitions=8, replicas=3, before=space.replica_lists())
    assert replan([space], cluster(5)) == {space.id: alone}


def test_replanning_without_a_change_moves_nothing() -> None:
    spaces = keyspaces(cluster(5, 3), 10)
    assert all(not plan.moves and not plan.new_leaders for plan in replan(spaces, cluster(5, 3)).values())


@pytest.mark.parametrize("replicas", [0, 4])
def test_too_few_nodes_are_named(replicas: int) -> None:
    with pytest.raises(InvalidRequest, match=f"{replicas} replicas need as many nodes that are up.* 3: n1, n2, n3"):
        plan_replica_lists(cluster(3), partitions=8, replicas=replicas)


def test_nodes_that_are_not_up_get_nothing() -> None:
    nodes = [*cluster(3), NodeInfo(NodeId("n4"), standing=MembershipState.JOINING)]
    before = plan_replica_lists(cluster(4), partitions=8, replicas=3).replica_lists
    assert all(
        "n4" not in replicas
        for replicas in plan_replica_lists(nodes, partitions=8, replicas=3, before=before).replica_lists
    )
    with pytest.raises(InvalidRequest, match="there are 0: none"):
        plan_replica_lists(nodes[3:], partitions=8, replicas=1)


def test_partitions_are_a_power_of_two() -> None:
    with pytest.raises(InvalidRequest, match="6 partitions"):
        plan_replica_lists(cluster(3), partitions=6, replicas=3)


def test_a_plan_is_printed_in_one_line() -> None:
    before = plan_replica_lists(cluster(3), partitions=2, replicas=3).replica_lists
    plan = plan_replica_lists(cluster(4)[1:], partitions=2, replicas=3, before=before)
    assert plan.moves == (ReplicaMove(plan.moves[0].partition, NodeId("n1"), NodeId("n4")), plan.moves[1])
    assert str(plan.moves[0]) == "p00 n1 → n4"
    assert str(plan) == f"2 partitions: 2 replicas move, {len(plan.new_leaders)} leaders change"


def test_the_same_plan_on_every_machine() -> None:
    """Two interpreters whose sets and dicts of strings are ordered differently agree to the last replica list."""
    script = (
        "from kvstore.partitioning.nodes import NodeInfo as N\n"
        "from kvstore.planning.ring_plan import plan_replica_lists\n"
        "nodes = [N(f'node-{i}', zone=f'z{i % 4}', weight=50 + i) for i in range(9)]\n"
        "first = plan_replica_lists(nodes, partitions=64, replicas=3)\n"
        "print(first, plan_replica_lists(nodes[2:], partitions=64, replicas=3, before=first.replica_lists), "
        "first.replica_lists)\n"
    )
    reported = [
        subprocess.run(
            [sys.executable, "-c", script],
            env={**os.environ, "PYTHONHASHSEED": seed, "PYTHONPATH": str(ROOT)},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for seed in ("1", "2")
    ]
    assert reported[0] == reported[1] != ""


def test_the_largest_keyspace_is_planned_and_replanned() -> None:
    """4,096 partitions on 24 nodes take some 0.2 s; the test's time limit would notice anything quadratic."""
    nodes = cluster(24, 4)
    first = plan_replica_lists(nodes, partitions=4096, replicas=3)
    second = plan_replica_lists(nodes[1:], partitions=4096, replicas=3, before=first.replica_lists)
    check_replica_lists(second, nodes[1:], 4096, 3)
    assert len(second.moves) <= sum("n1" in replicas for replicas in first.replica_lists) + 24
