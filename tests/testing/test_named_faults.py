"""`inject` of the test clusters accepts the names of the fault table."""

import pytest

from kvstore.errors import InvalidRequest, KvError
from kvstore.faults.catalog import FAULT_SETS, FAULTS
from kvstore.testing import SimCluster


def test_every_name_is_injected_and_mended():
    with SimCluster(3) as cluster:
        db = cluster.client()
        for name in [*FAULTS, *FAULT_SETS]:
            db.put("last", name.encode(), timeout=120)
            cluster.inject(name)
            cluster.sleep(0.2)
            cluster.mend()
            assert db.get("last", timeout=120) == name.encode()


def test_faults_of_messages_add_up_until_heal():
    with SimCluster(3) as cluster:
        cluster.inject("loss")
        both = cluster.inject("reorder")[0].network
        assert both.loss_per_mille > 0 and not both.in_order
        cluster.heal()
        assert cluster.inject("reorder")[0].network.loss_per_mille == 0


def test_the_leader_is_isolated_until_heal():
    with SimCluster(3, partitions=1) as cluster:
        db = cluster.client()
        leader = db.write("key", b"1").receipt.node
        assert all(leader in link for link in cluster.inject("isolate-leader")[0].links)
        with pytest.raises(KvError):
            db.put("key", b"2", acks="all")
        cluster.heal()
        db.put("key", b"3", acks="all")


@pytest.mark.parametrize(
    ("fault", "advice"), [("los", "there are: kill"), (7, "pass a name"), ("halves", "two or more")]
)
def test_an_impossible_fault_is_refused(fault, advice):
    with SimCluster(1) as cluster, pytest.raises(InvalidRequest, match=advice):
        cluster.inject(fault)


@pytest.mark.parametrize("sides", [[[1, 2, 3]], [[]], [[1, 2, 3], []], []])
def test_a_partition_that_cuts_nothing_is_refused_and_keeps_the_present_one(sides):
    with SimCluster(3, partitions=1) as cluster:
        cluster.partition(1, 2, 3)
        with pytest.raises(InvalidRequest, match=r"cut no link.* heal\(\)"):
            cluster.partition(*sides)

        with pytest.raises(KvError):
            cluster.client(near=1).put("k", b"", timeout=2)
