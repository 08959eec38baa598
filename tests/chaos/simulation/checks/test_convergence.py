"""What the final comparison of multi-leader replicas leaves out."""

from chaos.simulation.checks.leaderless_final_checks import _without_expiring
from kvstore.testing import SimCluster


def test_only_crdts_with_a_deadline_are_left_out():
    with SimCluster(1, mode="multileader", conflicts="crdt", partitions=1) as cluster:
        db = cluster.client()
        db.increment("lasting")
        db.increment("expiring", ttl=60)

        node = cluster._machine("n1").node
        state = node.replicas.partition(node.ring.partition_of("default", b"lasting").id).state
        records = [(key, state.record(key)) for key in (b"lasting", b"expiring")]

    assert [key for key, _ in _without_expiring(records)] == [b"lasting"]
