"""The removal of outdated rows and dropped keyspaces: it is steady, and each step reads little."""

import pytest

from kvstore.node.node import Node
from kvstore.storage.keys import HISTORY, VALUE
from kvstore.storage.memory_engine import MemoryEngine
from kvstore.testing import SimCluster

LARGE = bytes(1_000_000)


def stored_bytes(engine: MemoryEngine) -> int:
    return sum(len(row) for table in (VALUE, HISTORY) for _, row in engine.scan(table, table + b"\xff"))


def node_of(cluster: SimCluster) -> Node:
    return cluster._machine("n1").node


def test_empty_partitions_do_not_slow_down_the_removal_of_expired_rows():
    with SimCluster(1, partitions=1, history_seconds=1) as cluster:
        db, engine = cluster.client(), node_of(cluster).engine
        db.create_keyspace("empty", partitions=1_024)
        db.put_many({f"{number}": bytes(100) for number in range(5_000)}, ttl=10)
        cluster.sleep(8)
        assert stored_bytes(engine) > 500_000
        cluster.sleep(120)
        assert stored_bytes(engine) < 10_000


@pytest.mark.parametrize("cause", ["expiry", "delete", "drop"])
def test_large_values_are_removed_a_few_at_a_time(cause):
    with SimCluster(1) as cluster:
        cluster.client().create_keyspace("large", partitions=1, history_seconds=15)
        db, engine = cluster.client(keyspace="large"), node_of(cluster).engine
        for number in range(40):
            db.put(f"key:{number}", LARGE, ttl=10 if cause == "expiry" else None)
        cluster.sleep(7)
        if cause == "delete":
            db.delete_range("key:")
            cluster.sleep(10)
        elif cause == "drop":
            db.drop_keyspace("large")
        sizes = [stored_bytes(engine) // len(LARGE)]
        while sizes[-1]:
            assert cluster.now < 100
            cluster.sleep(0.05)
            sizes.append(stored_bytes(engine) // len(LARGE))
        assert sizes[0] >= 20 and max(map(int.__sub__, sizes, sizes[1:])) <= 20
