"""Real nodes: the replicas of a leaderless partition move while a client counts."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from kvstore.client.sync.client import Client
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology

pytestmark = [pytest.mark.cluster]

TIMEOUT_S = 60.0


def test_a_counter_is_exact_after_its_only_replica_has_moved(tmp_path):
    with (
        ProcessCluster.create(Topology.plain(3, name="moves"), folder=tmp_path / "moves") as cluster,
        Client(cluster.url, timeout=TIMEOUT_S) as db,
        ThreadPoolExecutor(1) as pool,
    ):
        db.create_keyspace("hits", mode="leaderless", conflicts="crdt", replicas=1, partitions=1)
        hits = db.keyspace("hits")
        (partition,) = hits.partitions()
        others = [name for name in ("n1", "n2", "n3") if name not in partition.replicas][:1]
        db.cluster.set_balancing(False)
        hits.counter("before").add(7)
        db.cluster.move(partition.group, others)
        moved, count = pool.submit(db.cluster.wait, timeout=TIMEOUT_S), 0
        while not moved.done():
            hits.counter("during").add(1)
            count += 1
            assert hits.counter("during").value() == count
        moved.result()
        assert list(hits.partitions()[0].replicas) == others
        assert (hits.counter("before").value(), hits.counter("during").value()) == (7, count)
