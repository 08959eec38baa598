"""Plans on disks of limited size. Each keyspace has eight partitions of 10 MB."""

from contextlib import suppress
from random import Random

import pytest

from kvstore.core.errors import InvalidRequest
from kvstore.planning.cluster_plan import ClearPlan, Leave, Rebalance, Replace, SetReplicas, SetWeight
from kvstore.planning.disk_room import DiskUsage, room_on
from tests.support.node.model_cluster import MB, ModelCluster
from tests.support.seeds import heavy_after

MODES = ("leader", "leaderless", "multileader")


def cluster_of(nodes, *modes, **options):
    cluster = ModelCluster(nodes, **options)
    for mode in modes:
        cluster.create(mode, mode=mode, replicas=3)
    return cluster


def test_room_allows_for_the_margin_and_for_the_overhead_of_the_present_data():
    disks = {"old": DiskUsage(50 * MB, used_bytes=900 * MB, row_bytes=600 * MB), "new": DiskUsage(1_000 * MB)}
    assert room_on(disks) == {"old": 0, "new": 600 * MB}


@pytest.mark.detects("plans-fit-disks")
@pytest.mark.parametrize("mode", MODES)
def test_a_small_node_gets_what_fits_and_the_plan_says_so(mode):
    cluster = cluster_of(3, mode)
    cluster.room[cluster.join()] = 35 * MB
    cluster.step()
    assert cluster.show().bytes == 30 * MB
    cluster.settle()
    assert cluster.held()["n4"] == 30 * MB
    assert "n4 gets less than its share, because it has room for 5 MiB more" in cluster.show().warnings[0]
    cluster.room["n4"] = 500 * MB
    cluster.commit(Rebalance())
    cluster.settle()
    assert cluster.held()["n4"] == 60 * MB
    assert not cluster.show().warnings


@pytest.mark.parametrize("mode", MODES)
def test_a_leave_avoids_a_full_node(mode):
    cluster = cluster_of(5, mode)
    cluster.room["n1"] = cluster.held()["n1"]
    cluster.commit(Leave("n5"))
    cluster.settle()
    assert cluster.states()["n5"] == "gone"
    assert not cluster.copied["n1"]


@pytest.mark.parametrize("change", [Leave("n3"), Replace("n3", "n4"), SetReplicas("leader", 4)])
def test_a_change_that_fits_nowhere_is_refused(change):
    cluster = cluster_of(3, "leader")
    cluster.room[cluster.join()] = 35 * MB
    cluster.down = {"n3"} if isinstance(change, Replace) else set()
    cluster.step()
    with pytest.raises(InvalidRequest, match="n4 would get 80 MiB, but has room for 35 MiB"):
        cluster.commit(change, force=True)
    assert "n4 would get 80 MiB" in cluster.show().refusals[0]


@pytest.mark.detects("moves-wait-for-room")
def test_moves_wait_while_another_program_fills_the_disk():
    cluster = cluster_of(3, "leaderless")
    cluster.join()
    cluster.step()
    cluster.commit(Leave("n3"))
    cluster.step()
    cluster.room["n4"] = 25 * MB
    cluster.run(60)
    assert cluster.held()["n4"] == 20 * MB
    assert "n4 would get 10 MiB, but has room for 5 MiB" in cluster.show().waits_for[0]
    del cluster.room["n4"]
    cluster.settle()
    assert cluster.states()["n3"] == "gone"


@pytest.mark.parametrize("seed", heavy_after(7, range(20)))
@pytest.mark.parametrize("has_large_tags", [False, True])
def test_random_plans_end_and_overfill_no_disk(seed, has_large_tags):
    rng = Random(seed)
    cluster = cluster_of(rng.randint(4, 6), *MODES, zones=rng.choice([1, 3]), seed=seed)
    if has_large_tags:
        partitions = [each for keyspace in cluster.metadata.keyspaces for each in keyspace.partitions]
        cluster.uneven_sizes = {each.id: rng.choice([0, 1, 1, 40]) * MB for each in partitions}
    cluster.load = {1: rng.choice([0, 50_000])}
    cluster.join()
    cluster.room = {name: cluster.held()[name] + rng.choice([0, 15, 45, 300]) * MB for name in cluster.states()}
    cluster.step()
    for change in rng.sample([Leave("n1"), SetWeight("n2", 300), SetReplicas("leader", 4), Rebalance()], 3):
        with suppress(InvalidRequest):
            cluster.commit(change)
        cluster.act(ClearPlan())
        cluster.settle(leader_changes=0.02, steps=1_000)
        assert all(size <= cluster.room[name] for name, size in cluster.held().items())


@pytest.mark.parametrize("mode", MODES)
def test_a_small_node_does_not_get_the_partition_of_a_large_tag(mode):
    for large in range(8):
        cluster = cluster_of(3, mode)
        partition_ids = [partition.id for partition in cluster.metadata.keyspaces.get(mode).partitions]
        cluster.uneven_sizes = dict.fromkeys(partition_ids, MB) | {partition_ids[large]: 73 * MB}
        cluster.room[cluster.join()] = 35 * MB
        cluster.settle()
        assert 5 * MB <= cluster.held()["n4"] <= 7 * MB
