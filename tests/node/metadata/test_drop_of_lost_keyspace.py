"""The replacement of a lost node ends when the keyspaces that it has left without a quorum are dropped."""

import pytest

from kvstore.testing import SimCluster


@pytest.mark.each_value_once
@pytest.mark.parametrize("is_moving", [False, True])
@pytest.mark.parametrize("replicas", [1, 2])
def test_a_drop_ends_the_move_of_a_lost_group(replicas, is_moving):
    with SimCluster(3) as cluster:
        db = cluster.client()
        db.create_keyspace("cache", replicas=replicas, partitions=1)
        (partition,), successor = db.keyspace("cache").partitions(), cluster.add_node()
        lost, *others = partition.replicas
        if is_moving:
            cluster.sleep(1)
            db.cluster.move(partition.group, [next(n for n in cluster.nodes if n not in partition.replicas), *others])
        cluster.kill(lost)
        cluster.sleep(4)
        db.cluster.replace(lost, successor)
        db.cluster.commit(force=True)
        cluster.sleep(3)
        db.drop_keyspace("cache", force=True)
        db.cluster.wait(timeout=60)
        cluster.sleep(3)
        assert db.status().healthy
