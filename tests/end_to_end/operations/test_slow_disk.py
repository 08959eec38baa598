"""A real node with a slow disk reports it, and its clients leave."""

import time

import pytest

from kvstore.faults import SlowDisk
from kvstore.testing import LocalCluster


@pytest.mark.cluster
def test_clients_leave_a_node_with_a_slow_disk():
    with LocalCluster(3, mode="leaderless", conflicts="lww", partitions=1) as cluster:
        db = cluster.client(near=1, timeout=30)
        cluster.inject(SlowDisk("n1", 400_000, 400_000))

        give_up_at = time.monotonic() + 90
        while db.write("key", b"").receipt.node == "n1" or "n1's disk takes" not in str(db.status().nodes):
            assert time.monotonic() < give_up_at
            time.sleep(0.2)
