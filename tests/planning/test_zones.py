"""The home zone, and what the plan and the status say about the loss of a zone."""

from collections import Counter

import pytest

from kvstore.client.status.cluster_view import combine_reports
from kvstore.errors import KvError
from kvstore.partitioning.keyspaces import MODES
from kvstore.partitioning.nodes import NodeInfo
from kvstore.planning.cluster_plan import Leave, Rebalance, SetWeight, StageChange, describe_losses
from kvstore.planning.zones import present_zone_losses
from kvstore.testing import SimCluster
from tests.support.node.model_cluster import ModelCluster


def with_all_modes(cluster, replicas=3):
    for mode in MODES:
        cluster.create(mode, mode=mode, replicas=replicas, partitions=16)
    cluster.settle()
    return cluster


def spare_zones(cluster):
    """Return the zones without which the voters and all partitions keep a majority."""
    ring = cluster.ring
    replica_lists = [
        ring.voters,
        *(replica_list for keyspace in ring.keyspaces for replica_list in keyspace.replica_lists()),
    ]
    zones = sorted({node.zone for node in ring.nodes.values()})
    spare = [
        zone
        for zone in zones
        if all(
            2 * sum(ring.nodes[n].zone == zone for n in replica_list) < len(replica_list)
            for replica_list in replica_lists
        )
    ]
    assert [loss.zone for loss in present_zone_losses(ring) if not loss.stops] == spare
    return spare


@pytest.mark.parametrize(("nodes", "replicas"), [(4, 3), (6, 3), (8, 5)])
def test_a_cluster_that_is_founded_in_two_zones_can_lose_one(nodes, replicas):
    cluster = with_all_modes(ModelCluster(nodes, zones=2), replicas)
    assert spare_zones(cluster) == ["z1"]
    assert cluster.moves() == []
    assert {replica_list[0] for replica_list in cluster.ring.keyspace("leader").replica_lists()} == set(
        cluster.ring.nodes
    )

    plan = cluster.show()
    assert plan.warnings == ()
    assert describe_losses(plan.zones) == (
        "the cluster can lose zone z1; the loss of z0 stops the metadata and keyspaces leader, leaderless"
    )


def test_nodes_that_share_machines_have_a_home_zone_too():
    hosts = {"a": "eu", "b": "eu", "c": "eu", "d": "us", "e": "us"}
    nodes = [NodeInfo(f"{host}{number}", zone, machine=host) for host, zone in hosts.items() for number in range(2)]
    cluster = with_all_modes(ModelCluster(nodes))
    assert spare_zones(cluster) == ["us"]
    assert cluster.show().warnings == ()


def test_a_second_zone_that_joins_gets_one_replica_of_each_partition_evenly():
    cluster = with_all_modes(ModelCluster(3))
    added = [cluster.join(zone="far") for _ in range(3)]
    cluster.settle()
    assert spare_zones(cluster) == ["far"]
    assert all(4 <= cluster.held("leaderless")[node] <= 6 for node in added)


@pytest.mark.detects("surplus-replicas-are-at-home")
def test_the_leader_zone_moves_the_home_but_joins_and_weights_do_not():
    cluster = with_all_modes(ModelCluster(6, zones=2))
    new = cluster.join(zone="z1")
    cluster.settle()
    assert set(+cluster.copied) == {new}
    cluster.commit(SetWeight("n2", 200))
    cluster.settle()
    assert spare_zones(cluster) == ["z1"]

    cluster.executor.leader_zone = "z1"
    cluster.commit(Rebalance())
    cluster.settle()
    assert spare_zones(cluster) == ["z0"]


def test_a_leave_and_a_new_keyspace_do_not_move_the_home():
    cluster = with_all_modes(ModelCluster(8, zones=2))
    cluster.commit(Leave("n1"))
    cluster.settle()
    cluster.create("later", mode="leaderless")
    cluster.create("wider", replicas=5)
    assert spare_zones(cluster) == ["z1"]


def test_five_replicas_in_three_zones_have_no_home():
    cluster = with_all_modes(ModelCluster(9, zones=3), replicas=5)
    by_zone = Counter(cluster.ring.nodes[node].zone for node in cluster.held("leaderless").elements())
    assert max(by_zone.values()) - min(by_zone.values()) <= 3
    assert describe_losses(cluster.show().zones) == "the cluster can lose any one zone"


def test_the_plan_warns_if_both_zones_are_needed_and_its_remedy_helps():
    cluster = with_all_modes(ModelCluster(6, zones=2))
    cluster.move(cluster.ring.keyspace("leaderless").first_partition, ("n1", "n2", "n4"))
    (warning,) = cluster.show().warnings
    assert warning.startswith("the cluster can lose no zone; ")
    assert warning.endswith("the loss of z1 stops keyspace leaderless: run `cluster balance now`")

    cluster.commit(Rebalance())
    cluster.settle()
    assert spare_zones(cluster) == ["z1"]


def test_a_leave_says_beforehand_that_a_node_will_be_alone_in_its_zone():
    cluster = with_all_modes(ModelCluster(6, zones=3))
    assert cluster.show().warnings == ()
    cluster.act(StageChange(Leave("n2")))
    assert cluster.show().warnings == ("n5 stores everything because it is alone in zone z1: add a node there",)


def test_the_home_zone_has_all_leaders_until_a_third_zone_joins():
    with SimCluster(2) as cluster:
        db = cluster.client()

        def zones_with_leaders():
            db.cluster.wait()
            cluster.sleep(15)
            view = combine_reports(db.status().nodes, True)
            return view.leader_zone, {cluster.zone_of(each.leader) for each in view.data}

        for zone in ("z1", "z0"):
            cluster.add_node(zone=zone)
            db.cluster.wait()
        db.create_keyspace("orders")
        assert zones_with_leaders() == ("z1", {"z1"})

        cluster.add_node(zone="z2")
        leader_zone, zones = zones_with_leaders()
        assert leader_zone == "" and len(zones) > 1


def test_the_home_zone_goes_on_alone_as_the_status_says():
    with SimCluster(2, settings={"raft": {"leader_zone": "z1"}}) as cluster:
        for zone in ("z0", "z1"):
            cluster.add_node(zone=zone)
        db = cluster.client(near="n2")
        db.cluster.wait()
        db.drop_keyspace("default")
        db.create_keyspace("orders")
        assert [each["zone"] for each in db.status().nodes[0]["zones"] if not each["stops"]] == ["z0"]

        cluster.partition(["n1", "n3"])
        cluster.sleep(3)
        db.create_keyspace("carts", mode="leaderless")
        for name in ("orders", "carts"):
            db.keyspace(name).put_many({f"key:{number}": b"x" for number in range(40)})
        with pytest.raises(KvError):
            cluster.client(near="n1").keyspace("orders").put("key", b"x", timeout=1)
