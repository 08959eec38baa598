"""A scan merges the pages of many partitions, at a cost that depends only on its rows and pages."""

import pytest

from kvstore.client.rpc import scan
from kvstore.testing import SimCluster


@pytest.mark.parametrize("limit", [None, 1, 700])
def test_a_chunk_examines_only_the_partitions_with_rows_in_it(limit, monkeypatch):
    monkeypatch.setattr(scan, "PAGE_BYTES_MAX", 50)
    examined, pop_rows = [], scan.PartitionPages.pop_rows
    monkeypatch.setattr(scan.PartitionPages, "pop_rows", lambda *each: examined.append(each) or pop_rows(*each))
    rows = {b"k%04d" % number: b"v" for number in range(1_000)}
    with SimCluster(1, partitions=128) as cluster:
        db = cluster.client()
        db.put_many(rows)
        assert list(db.scan(limit=limit)) == list(rows.items())[:limit]
    assert len(examined) <= len(rows)
