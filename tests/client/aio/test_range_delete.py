"""The steps of a range delete."""

from kvstore.client.aio import range_delete
from kvstore.node.leader.rows import mvcc_store
from kvstore.testing import SimCluster


def test_large_values_are_deleted_in_smaller_steps(monkeypatch):
    delete, steps = range_delete._delete, []
    monkeypatch.setattr(range_delete, "_delete", lambda space, keys: steps.append(len(keys)) or delete(space, keys))
    monkeypatch.setattr(mvcc_store, "UNUSED_BYTES_MAX", 50_000)
    with SimCluster(1, partitions=2) as cluster:
        db = cluster.client()
        db.put_many({f"k{number}": bytes(10_000) for number in range(100)})
        assert db.delete_range("k") == 100 and not list(db.scan())
    assert max(steps) <= 10
