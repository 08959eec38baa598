"""The lock of the workload has one holder, and its resource refuses former holders."""

import pytest

from chaos.checkers.locks import Resource
from chaos.workloads.lock import LOCK
from kvstore.core.errors import LockHeld
from kvstore.testing import SimCluster


@pytest.mark.detects("resources-check-fences")
def test_the_resource_refuses_a_fence_below_the_largest():
    resource = Resource()
    assert [resource.write(fence) for fence in (1, 2, 1, 2)] == [True, True, False, True]


@pytest.mark.detects("locks-are-taken-if-absent")
def test_a_held_lock_is_not_granted_again():
    with SimCluster(nodes=1) as cluster, cluster.client().lock(LOCK), pytest.raises(LockHeld):
        cluster.client().lock(LOCK, timeout=0.5).acquire()
