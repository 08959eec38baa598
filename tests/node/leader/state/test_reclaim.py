"""The removal of outdated rows and dropped keyspaces: it is steady, and each step reads little."""

import pytest

from kvstore.node.leader.state import group_reclaimer
from kvstore.node.node import Node
from kvstore.storage.keys import HISTORY, VALUE
from kvstore.storage.memory_engine import MemoryEngine
from kvstore.testing import SimCluster

LARGE = bytes(1_000_000)


def stored_bytes(engine: MemoryEngine) -> int:
    return sum(len(row) for table in (VALUE, HISTORY) for _, row in engine.scan(table, table + b"\xff"))


def node_of(cluster: SimCluster) -> Node:
    return cluster._machine("n1").node


def largest_removal(cluster: SimCluster) -> int:
    """Wait until all large values are gone, and return how many of them went at once."""
    engine = node_of(cluster).engine
    counts = [stored_bytes(engine) // len(LARGE)]
    while counts[-1]:
        assert cluster.now < 100
        cluster.sleep(0.05)
        counts.append(stored_bytes(engine) // len(LARGE))
    assert counts[0] > 15
    return max(map(int.__sub__, counts, counts[1:]))


@pytest.mark.parametrize(("count", "value_bytes"), [(5_000, 100), (60, 500_000)])
def test_empty_partitions_do_not_slow_down_the_removal_of_expired_rows(count, value_bytes):
    with SimCluster(1, partitions=1, history_seconds=1) as cluster:
        db, engine = cluster.client(), node_of(cluster).engine
        db.create_keyspace("empty", partitions=1_024)
        db.put_many({f"{number}": bytes(value_bytes) for number in range(count)}, ttl=10)
        cluster.sleep(8)
        assert stored_bytes(engine) > 500_000
        cluster.sleep(120)
        assert stored_bytes(engine) < 10_000


@pytest.mark.parametrize("cause", ["expiry", "delete", "drop"])
def test_large_values_are_removed_a_few_at_a_time(cause):
    with SimCluster(1) as cluster:
        cluster.client().create_keyspace("large", partitions=1, history_seconds=15)
        db = cluster.client(keyspace="large")
        for number in range(40):
            db.put(f"key:{number}", LARGE, ttl=10 if cause == "expiry" else None)
        cluster.sleep(7)
        if cause == "delete":
            db.delete_range("key:")
            cluster.sleep(10)
        elif cause == "drop":
            db.drop_keyspace("large")
        assert largest_removal(cluster) <= 20


def test_a_step_reads_little_of_all_partitions_together(monkeypatch):
    monkeypatch.setattr(group_reclaimer, "RECLAIMED_BYTES_MAX", len(LARGE))
    with SimCluster(1, partitions=8, history_seconds=1) as cluster:
        cluster.client().put_many({f"{number}": LARGE for number in range(16)}, ttl=10)
        cluster.sleep(8)
        assert largest_removal(cluster) <= 5
