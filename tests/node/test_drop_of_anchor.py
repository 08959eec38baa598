"""A transaction that was acknowledged stays whole in the keyspaces that remain."""

import pytest

from kvstore.testing import SimCluster


@pytest.mark.parametrize("drops", [False, True])
def test_participants_commit_after_the_anchor_was_dropped(drops):
    with SimCluster(3) as cluster:
        db = cluster.client()
        for name, node in (("scratch", "n2"), ("checking", "n1"), ("savings", "n3")):
            db.create_keyspace(name, partitions=1)
            cluster.sleep(1)
            (partition,) = db.keyspace(name).partitions()
            if partition.leader != node:
                db.hand_over(partition.group, node)
        cluster.slow("n3", 50)
        with db.transaction() as transaction:
            for name in ("scratch", "checking", "savings"):
                transaction.keyspace(name).put("key", b"value")
        cluster.partition(["n3"], ["n1", "n2"])
        cluster.kill("n2")
        cluster.sleep(0.1)
        cluster.heal()
        if drops:
            db.drop_keyspace("scratch", if_exists=True)
        cluster.sleep(5)
        assert [db.keyspace(name).get("key") for name in ("checking", "savings")] == [b"value", b"value"]
