"""The choice of the node for a request, from rings and hints."""

from collections import Counter
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.client.routes.routing import ClusterMap
from kvstore.core.errors import UnknownKeyspace, WrongCluster, WrongTimeline
from kvstore.partitioning.hashing import partition_of
from kvstore.v1 import ring_pb2
from tests.support.client.fake_cluster import FakeCluster


def known(cluster: FakeCluster) -> ClusterMap:
    directory = ClusterMap()
    directory.update(cluster.ring(compact=False))
    return directory


def order(directory: ClusterMap, group: int, *avoid: str) -> list[str]:
    return directory.nodes_to_try(group, any_replica=False, avoid=avoid, rng=Random(0))


@given(st.binary(min_size=1, max_size=40), st.sampled_from([1, 2, 8, 4096]))
def test_keys_go_where_the_cluster_puts_them(key: bytes, partitions: int) -> None:
    keyspace = ring_pb2.RingKeyspace(id=1, name="k")
    for number in range(partitions):
        keyspace.partitions.add(group=number + 10)
    directory = ClusterMap()
    directory.update(ring_pb2.Ring(epoch=1, cluster="c", level=9, timeline=1, keyspaces=[keyspace]))
    assert directory.route("k").partition_of(key) == partition_of(key, partitions, hash_tags=False)
    assert directory.route("k").partition_id_of(key) == partition_of(key, partitions, hash_tags=False) + 10


def test_the_order_is_leader_then_replicas_then_other_nodes() -> None:
    cluster = FakeCluster(nodes=5)
    directory = known(cluster)
    partition = cluster.partitions[1]
    partition.leader = partition.replicas[2]
    directory.update(cluster.ring(compact=False))
    assert order(directory, 1) == ["n3", "n1", "n2", "n4", "n5"]
    assert order(directory, 1, "n3") == ["n1", "n2", "n4", "n5", "n3"]
    assert order(directory, 1, "n3", "n1") == ["n2", "n4", "n5", "n3", "n1"]


def test_an_unknown_group_goes_to_any_node() -> None:
    assert sorted(order(known(FakeCluster()), 999)) == ["n1", "n2", "n3"]


def test_follower_reads_are_spread_over_the_replicas() -> None:
    directory, rng = known(FakeCluster(nodes=5)), Random(0)
    requested = [directory.nodes_to_try(1, any_replica=True, avoid=(), rng=rng) for _ in range(100)]
    assert {first for first, *_ in requested} == {"n1", "n2", "n3"}
    assert all(set(nodes[:3]) == {"n1", "n2", "n3"} and set(nodes[3:]) == {"n4", "n5"} for nodes in requested)


def leaderless_map(client: int) -> ClusterMap:
    ring = ring_pb2.Ring(epoch=1, cluster="c", level=9, timeline=1)
    names = [f"n{number}" for number in range(6)]
    for name in names:
        ring.nodes.add(id=name)
    keyspace = ring.keyspaces.add(id=1, name="k", mode="leaderless")
    for number in range(64):
        keyspace.partitions.add(group=number, replicas=[names[(number + more) % 6] for more in range(3)])
    directory = ClusterMap(client)
    directory.update(ring)
    return directory


def test_all_clients_prefer_the_same_replica_of_a_partition_and_the_partitions_use_all_nodes() -> None:
    (preferred,) = {tuple(map(leaderless_map(client).preferred_node, range(64))) for client in range(10)}
    assert len(set(preferred)) == 6


def test_each_spread_client_prefers_few_nodes_and_all_clients_use_all() -> None:
    load: Counter[str] = Counter()
    for client in range(600):
        directory = leaderless_map(client)
        directory.spread()
        requested = Counter(directory.preferred_node(number) for number in range(64))
        assert len(requested) <= 4 and requested == Counter(order(directory, number)[0] for number in range(64))
        load += requested
    assert max(load.values()) < 1.2 * min(load.values())


def test_hints_are_kept_and_replaced() -> None:
    directory = known(FakeCluster())
    assert directory.leader_of(1) == "n1"
    assert directory.set_leader(1, "n2") and not directory.set_leader(1, "n2")
    directory.clear_leader(1, "n3")  # a refusal of n3 says nothing about n2
    assert directory.leader_of(1) == "n2"
    directory.clear_leader(1, "n2")
    assert directory.leader_of(1) == ""
    assert not directory.set_leader(999, "n1")


def test_a_ring_update_reports_what_moved() -> None:
    cluster = FakeCluster()
    directory = known(cluster)
    cluster.partitions[2].leader = "n3"
    assert directory.update(cluster.ring(compact=False)).new_leaders == [2]
    assert directory.update(cluster.ring(compact=False)).new_leaders == []


def test_a_new_ring_keeps_hints_it_does_not_contradict() -> None:
    cluster = FakeCluster()
    directory = known(cluster)
    directory.set_leader(1, "n3")
    cluster.partitions[1].leader = ""
    cluster.epoch += 1
    directory.update(cluster.ring(compact=False))
    assert directory.leader_of(1) == "n3"


def test_an_older_ring_is_ignored() -> None:
    cluster = FakeCluster()
    old = cluster.ring(compact=False)
    cluster.add_keyspace("carts")
    directory = known(cluster)
    cluster.partitions[1].leader = "n2"
    directory.update(cluster.ring(compact=False))
    assert directory.update(old).new_leaders == []
    assert directory.leader_of(1) == "n2" and directory.names == ["carts", "default"]


def test_routes_live_until_their_keyspace_is_dropped_or_made_anew() -> None:
    cluster = FakeCluster()
    cluster.add_keyspace("carts")
    directory = known(cluster)
    carts, default = directory.route("carts"), directory.route("default")
    cluster.drop_keyspace("carts")
    cluster.add_keyspace("carts")
    change = directory.update(cluster.ring(compact=False))
    assert change.dropped == [carts] and directory.route("carts") is not carts
    assert directory.route("default") is default


def test_an_unknown_keyspace_names_the_known_ones() -> None:
    with pytest.raises(UnknownKeyspace, match="known: default"):
        known(FakeCluster()).route("cart")


def test_created_and_dropped_keyspaces_count_at_once() -> None:
    cluster = FakeCluster()
    directory = known(cluster)
    made = cluster.add_keyspace("carts")
    made.partitions[0].leader = "n3"
    directory.add_keyspace(made)
    assert directory.route("carts").info.partitions == 4
    assert directory.leader_of(made.partitions[0].group) == "n3"
    assert directory.remove_keyspace("carts") is not None and directory.remove_keyspace("carts") is None


def test_other_clusters_and_timelines_are_refused() -> None:
    cluster = FakeCluster()
    directory = known(cluster)
    cluster.timeline += 1
    with pytest.raises(WrongTimeline, match="restored"):
        directory.update(cluster.ring(compact=False))
    cluster.cluster = "other"
    with pytest.raises(WrongCluster, match="other"):
        directory.update(cluster.ring(compact=False))


def test_where_and_partitions_return_readable_records() -> None:
    directory = known(FakeCluster())
    where = directory.where("default", b"a")
    assert where.group == directory.route("default").partition_id_of(b"a") and where.leader == "n3"
    assert str(where).endswith("n3* n1 n2")
    partitions = directory.partitions("default")
    assert [partition.number for partition in partitions] == [0, 1, 2, 3]
    assert str(partitions[1]) == "default p01 group=2 n2* n3 n1"


def test_replicas_in_the_zone_of_the_client_come_first() -> None:
    cluster = FakeCluster()
    notes = cluster.add_keyspace("notes")
    notes.mode = "multileader"
    first, second, _ = order(known(cluster), notes.partitions[0].group)
    ring = cluster.ring(compact=False)
    for node in ring.nodes:
        node.zone = "here" if node.id == second else "there"
    directory = ClusterMap()
    directory.zone = "here"
    directory.update(ring)
    assert order(directory, notes.partitions[0].group)[:2] == [second, first]
    directory.zone = "there"
    assert order(directory, 1)[0] == "n1", "a leader is asked wherever it is"


def test_a_node_without_a_ring_is_not_taken_for_a_restored_cluster() -> None:
    cluster = FakeCluster()
    directory = known(cluster)
    directory.check(cluster.cluster, 0)
    with pytest.raises(WrongCluster):
        directory.check("other", 0)


def test_a_latest_ring_is_read_again_only_if_the_map_may_differ_from_it(monkeypatch: pytest.MonkeyPatch) -> None:
    keyspaces = [ring_pb2.RingKeyspace(id=1, name="a", raft_groups=[9])]
    ring = ring_pb2.Ring(epoch=1, cluster="c", level=9, timeline=1, next_keyspace=2, keyspaces=keyspaces)
    ring.raft_groups.add(group=9, replicas=["n1"])
    restricted = ring_pb2.Ring(
        epoch=1, cluster="c", level=9, timeline=1, restricted_to=ring_pb2.RingRestriction(user="u")
    )
    directory = ClusterMap()
    directory.update(restricted)
    directory.update(ring, is_latest=True)
    assert directory.names == ["a"]
    directory.remove_keyspace("a")
    directory.update(ring, is_latest=True)
    assert directory.names == ["a"]
    with monkeypatch.context() as patch:
        patch.delattr(ClusterMap, "_put_keyspace")
        directory.update(ring, is_latest=True)
    directory.update(restricted, is_latest=True)
    assert directory.names == []


def test_a_ring_that_names_no_leader_does_not_make_the_same_leader_new() -> None:
    def ring(leader, **fields):
        groups = [ring_pb2.RingPartition(group=9, replicas=["n1", "n2"], leader=leader)]
        return ring_pb2.Ring(epoch=1, cluster="c", level=9, timeline=1, raft_groups=groups, **fields)

    directory = ClusterMap()
    keyspace = ring_pb2.RingKeyspace(id=1, name="a", mode="leader", first_partition=10, raft_groups=[9, 9])
    directory.update(ring("n1", keyspaces=[keyspace]))
    directory.route("a")
    directory.update(ring("n1", base_epoch=1))
    directory.clear_leader(10, "n1")
    directory._partitions[11].leader = "unvisited"
    directory.update(ring("", base_epoch=1))
    assert directory.update(ring("n1", base_epoch=1)).new_leaders == [10]
    assert directory.update(ring("n2", base_epoch=1)).new_leaders == [10, 11]
