"""A hint stays valid while its node is down, whichever nodes join meanwhile."""

import pytest

from kvstore.faults import Mend, Partition, between
from kvstore.testing import SimCluster


@pytest.mark.detects("all-members-vote-on-tombstones")
def test_the_last_copy_of_a_sloppy_write_survives_a_join():
    settings = {"leaderless": {"collect_after_ms": 100}}
    with SimCluster(5, mode="leaderless", partitions=1, replicas=2, sloppy=True, settings=settings) as cluster:
        db = cluster.client(near=4)
        db.cluster.move(db.where("k").group, ["n4", "n5"])
        cluster.sleep(5)
        cluster.kill(1, 5)
        cluster.sleep(2)
        assert db.write("k", b"acknowledged").receipt.sloppy, "it is on n4, and as a hint on n2"
        no_handoff = Partition("sides", tuple(between(["n2"], ["n5"])))
        cluster.inject(no_handoff)
        cluster.kill(4)
        cluster.wipe(4)
        for node in (1, 4, 5):
            cluster.start(node, wait=False)
        cluster.wait_ready([4])
        cluster.kill(2)
        cluster.inject(Mend(no_handoff))
        cluster.add_node()
        db.put("other", b"")
        db.delete("other")
        cluster.sleep(7)
        cluster.start(2)
        cluster.sleep(3)
        assert db.get("k") == b"acknowledged"
