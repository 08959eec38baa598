"""The values of a transaction expire together, also if a participant gets the decision much later."""

import pytest

from kvstore.core.errors import DuplicateValue
from kvstore.faults import ClockJump
from kvstore.testing import SimCluster


def let_time_pass(cluster, seconds):
    for node in cluster.nodes:
        cluster.inject(ClockJump(node, 1000 * seconds))


@pytest.mark.usefixtures("followed_jumps")
def test_a_document_does_not_outlive_its_index_entries():
    with SimCluster(3) as cluster:
        db = cluster.client()
        for number, partition in enumerate(db.partitions()):
            if partition.leader != (node := f"n{number % 3 + 1}"):
                db.hand_over(partition.group, node)
        users = db.documents("u/", dict)
        users.create_index("mail", unique=True)
        users.put("1", {"mail": "old@x"})
        users.put("1", {"mail": "a@x"}, ttl="1h")
        cluster.kill(*cluster.nodes)
        let_time_pass(cluster, 1800)
        for node in cluster.nodes:
            cluster.start(node, wait=False)
        cluster.wait_ready()
        cluster.sleep(3)
        with pytest.raises(DuplicateValue):
            users.put("2", {"mail": "a@x"})
        let_time_pass(cluster, 2000)
        cluster.sleep(3)
        assert (users.get("1"), users.find(mail="a@x")) == (None, {})
