"""An offline leader has writes that the cluster has lost with a disk."""

import pytest

from kvstore.replication.multileader.offline_leaders import count_unsendable_writes
from tests.support.multileader.cluster import MultileaderCluster


def unsendable(cluster):
    replica = cluster.replicas["laptop"]
    return count_unsendable_writes(replica.state, replica.state.vector)


@pytest.mark.parametrize("came_as_state", [True, False])
def test_lost_writes_can_be_sent_back_unless_they_came_in_a_state_transfer(came_as_state):
    cluster = MultileaderCluster(2, 1, {"laptop": b""}, log_bytes_max=1)
    cluster.run(200)
    cluster.cut_off("laptop")
    for key in (b"a", b"b", b"c"):
        cluster.write("n1", key, b"replicated")
        cluster.run(200)
    if came_as_state:
        cluster.flush("n1")
    cluster.cut_off("n2")
    cluster.write("n1", b"d", b"lost")
    cluster.settle()
    cluster.heal_between("n1", "laptop")
    cluster.run(3_000)
    cluster.cut_off("laptop")
    cluster.wipe("n1")
    cluster.start("n1")
    cluster.heal_between("n1", "n2")
    cluster.run(3_000)
    cluster.write("laptop", b"e", b"later")
    cluster.heal_between("n1", "laptop")
    cluster.settle()
    assert unsendable(cluster) == 0, "n2 may have the write"
    cluster.heal()
    cluster.settle()
    assert unsendable(cluster) == came_as_state
    cluster.run(10_000)
    assert cluster.tables["n2"].known(b"e").values == ([] if came_as_state else [b"later"])
