"""A read that takes a lock treats an expired value as other reads do."""

import pytest

from kvstore.testing import SimCluster


@pytest.mark.detects("locking-reads-see-expiries")
def test_a_pessimistic_transaction_finds_no_value_that_has_just_expired():
    with SimCluster(partitions=1) as cluster:
        db = cluster.client()
        # The leader logs its time for the first expiry, and would wait before it does so again.
        db.put("earlier", b"", ttl=0.5)
        db.put("hold", b"held", ttl=0.52)
        cluster.sleep(0.53)

        with db.transaction(strategy="pessimistic") as tx:
            assert tx.get("hold") is None
