"""Quotas while clients write faster than the meter reads."""

from itertools import count

import pytest

from kvstore.core.errors import StorageFull
from kvstore.node.storage import row_sizes
from kvstore.testing import SimCluster

QUOTA = 100_000


@pytest.fixture
def cluster(monkeypatch):
    """The meter reads 100 rows a second."""
    monkeypatch.setattr(row_sizes, "SLICE_ROWS", 10)
    with SimCluster(1, settings={"storage": {"flush_interval_ms": 200}}) as started:
        started.client().create_keyspace("limited", partitions=1, quota_bytes=QUOTA, history_seconds=1)
        yield started


def keys_of(turn):
    return [f"{turn:06}:{number:02}" for number in range(30)]


def test_a_steady_writer_of_ascending_keys_reaches_the_quota(cluster):
    db = cluster.client(keyspace="limited")
    with pytest.raises(StorageFull):
        for turn in count():
            assert turn * 30 * 130 < 10 * QUOTA
            db.put_many(dict.fromkeys(keys_of(turn), bytes(100)))
            cluster.sleep(0.1)
    assert turn * 30 * 140 > QUOTA


def test_a_queue_that_stays_small_is_not_refused(cluster):
    db = cluster.client(keyspace="limited")
    for turn in range(300):
        db.put_many(dict.fromkeys(keys_of(turn), bytes(100)), ttl=1)
        cluster.sleep(0.1)
    assert cluster._machine("n1").node.quota_meter.usage()["limited"][0] < QUOTA


def test_values_that_change_their_partition_count_once():
    with SimCluster(1, settings={"storage": {"flush_interval_ms": 200}}) as cluster:
        cluster.client().create_keyspace("limited", partitions=64, quota_bytes=25 * 500_000, history_seconds=1)
        db = cluster.client(keyspace="limited")
        for number in range(200):
            db.delete(f"{number - 20}")
            db.put(f"{number}", bytes(500_000))
            cluster.sleep(0.2)
        assert cluster._machine("n1").node.quota_meter.usage()["limited"][0] < 25 * 500_000
