"""The sizes that plans use, in a keyspace with a large hash tag."""

import pytest

from kvstore.node.members import keyspace_sizes
from kvstore.testing import SimCluster


@pytest.mark.parametrize("tag", ["ann", "bob"])
def test_a_large_tag_counts_once_whether_or_not_it_is_in_the_first_partition(tag, monkeypatch):
    monkeypatch.setattr(keyspace_sizes, "SAMPLE_ROWS", 1)
    with SimCluster(1, mode="leaderless", partitions=8, hash_tags=True) as cluster:
        db = cluster.client()
        db.put_many({"{ann}:small": b"", f"{{{tag}}}:large": bytes(500_000)})
        cluster.sleep(6)
        cluster.add_node()
        cluster.sleep(2)
        assert db.cluster.plan().members[0].bytes == pytest.approx(500_000, rel=0.01)
