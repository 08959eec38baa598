"""Nodes that have lost their disks begin no second cluster, unless the operator asks for one."""

import pytest

from kvstore.errors import KvError, NotConnected
from kvstore.testing import SimCluster


def assert_serves_nothing(cluster, node):
    with pytest.raises(KvError):
        cluster.client(near=node, timeout=3).get("balance")


@pytest.mark.detects("founding-needs-permit")
@pytest.mark.parametrize("count", [1, 3])
def test_nodes_that_have_lost_all_disks_wait_for_a_request(count):
    with SimCluster(count, seed=1) as cluster:
        cluster.client().put("balance", b"100")
        for node in cluster.nodes:
            cluster.kill(node)
            cluster.wipe(node)
        for node in cluster.nodes:
            cluster.start(node, wait=False)
        cluster.sleep(10)
        assert_serves_nothing(cluster, "n1")
        with pytest.raises(NotConnected, match=r"answers, but names no cluster yet.*node bootstrap"):
            cluster.client().get("balance")

        cluster.bootstrap()
        cluster.wait_ready()
        assert cluster.client().get("balance") is None


@pytest.mark.detects("founding-needs-permit")
def test_a_node_that_began_alone_recovers_from_those_that_joined_it():
    with SimCluster(1, seed=1) as cluster:
        cluster.add_node()
        cluster.add_node()
        db = cluster.client()
        db.cluster.wait()
        db.cluster.set_replicas("default", 3)
        db.cluster.commit()
        db.cluster.wait()
        db.put("balance", b"100")

        cluster.kill("n1")
        cluster.wipe("n1")
        cluster.partition(["n1"])
        cluster.start("n1", wait=False)
        cluster.sleep(10)
        assert_serves_nothing(cluster, "n1")

        cluster.heal()
        cluster.wait_ready()
        assert cluster.client(near="n1").get("balance", consistency="follower") == b"100"
