"""Writes with `acks="all"` while a replica is down."""

import pytest

from kvstore.core.errors import DeadlineExceeded
from kvstore.testing import SimCluster


def test_the_leader_does_not_keep_a_write_after_its_deadline():
    with SimCluster(seed=1, partitions=1, acks="all") as cluster:
        db = cluster.client()
        (place,) = db.partitions()
        cluster.kill(3)
        with pytest.raises(DeadlineExceeded, match="for a replica that is down"):
            db.put("key", b"value")
        cluster.sleep(1)
        groups = [machine.node.replicas.raft_group(place.group) for machine in cluster._cluster.up()]
        assert not any(group.proposals.awaiting_all_replicas for group in groups)
