"""A refused write frees its value without a garbage collection."""

import pytest

from kvstore.core.errors import QuorumUnreachable
from kvstore.testing import SimCluster
from tests.support.garbage import VALUE, no_values_in_cycles


def test_a_coordinator_without_a_quorum_frees_the_value():
    with SimCluster(seed=1, mode="leaderless") as cluster:
        db = cluster.client()
        db.put("k", b"")
        cluster.kill("n2")
        cluster.kill("n3")
        cluster.sleep(10)
        with no_values_in_cycles(), pytest.raises(QuorumUnreachable):
            db.put("k", VALUE, timeout=1)
