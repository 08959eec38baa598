"""The arguments and the steps of a range delete."""

import pytest

from kvstore.client.aio import range_delete
from kvstore.errors import InvalidRequest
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


@pytest.mark.parametrize("atomic", [False, True])
def test_an_empty_prefix_or_bound_deletes_nothing(atomic):
    with SimCluster(1, partitions=1) as cluster:
        db = cluster.client()
        db.put_many(dict.fromkeys(["app", "log:1", "user:1"], b""))
        for wrong in (
            {"prefix": ""},
            {"prefix": "", "start": "log:"},
            {"start": "log:", "end": ""},
            {"start": "log:", "end": None},
            {"start": b"", "end": "m"},
        ):
            with pytest.raises(InvalidRequest, match=r"is empty, so nothing was deleted.*everything=True"):
                db.delete_range(**wrong, atomic=atomic)

        assert db.delete_range(start="m", atomic=atomic) == db.delete_range(end="b", atomic=atomic) == 1
        assert list(db.scan(keys_only=True)) == [b"log:1"]
        assert db.delete_range(everything=True, atomic=atomic) == 1
