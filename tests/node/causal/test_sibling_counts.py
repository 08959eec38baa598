"""A receipt counts the siblings that a client has to resolve."""

import pytest

from kvstore.testing import SimCluster


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_tombstone_beside_a_value_is_not_counted(mode):
    with SimCluster(3, mode=mode) as cluster:
        db = cluster.client()
        db.put("k", b"deleted")
        db.delete("k")
        for count in (1, 2):
            assert db.write("k", b"%d" % count).receipt.siblings == count
            record = db.read("k")
            assert record.receipt.siblings == len(record.siblings) == count
