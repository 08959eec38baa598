"""Version vectors do not grow with orderly restarts, and no actor continues on a disk that lacks its writes."""

import pytest

from kvstore.faults import CopyDisk, RestoreDisk
from kvstore.testing import SimCluster

both_modes = pytest.mark.parametrize("mode", ["leaderless", "multileader"])


def actor_of_write(cluster, value):
    """Add a sibling at n1, and return its actor."""
    cluster.sleep(2)
    with cluster.client(near=1) as db:
        assert db.write("k", value, write=2).receipt.node == "n1"
        host = cluster._cluster.machines["n1"].node.replicas.partition(db.where("k").group)
    return host.replica.state.actor


def restart(cluster):
    cluster.stop(1)
    cluster.start(1)


def values_of(cluster):
    return sorted(each.value for each in cluster.client(near=2).read("k").siblings)


@both_modes
@pytest.mark.parametrize("down", [(), (2,)])
def test_an_actor_continues_after_orderly_restarts(mode, down):
    with SimCluster(mode=mode, partitions=1) as cluster:
        for node in down:
            cluster.stop(node)
        first = actor_of_write(cluster, b"1")
        restart(cluster)
        assert actor_of_write(cluster, b"2") == first
        restart(cluster)
        restart(cluster)
        assert actor_of_write(cluster, b"3") == first
        assert values_of(cluster) == [b"1", b"2", b"3"]


def test_a_leaderless_actor_ends_with_a_crash():
    with SimCluster(mode="leaderless", partitions=1) as cluster:
        first = actor_of_write(cluster, b"1")
        restart(cluster)
        assert actor_of_write(cluster, b"2") == first
        cluster.kill(1)
        cluster.start(1)
        assert actor_of_write(cluster, b"3") != first
        assert values_of(cluster) == [b"1", b"2", b"3"]


@both_modes
@pytest.mark.detects("actors-need-witnesses")
def test_a_snapshot_of_a_stopped_disk_uses_no_dot_again(mode):
    """Only n2 knows of the first start from the snapshot, and only n3 of the second."""
    with SimCluster(mode=mode, partitions=1) as cluster:
        actor_of_write(cluster, b"1")
        cluster.sleep(6)
        cluster.stop(1)
        cluster.inject(CopyDisk("n1"))
        cluster.stop(3)
        cluster.start(1)
        second = actor_of_write(cluster, b"2")
        cluster.stop(2)
        cluster.inject(RestoreDisk("n1"))
        cluster.sleep(1)  # its last heartbeats must not reach n3
        cluster.start(3, wait=False)
        cluster.start(1)
        assert actor_of_write(cluster, b"3") != second
