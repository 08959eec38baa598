"""A leaderless replica copies records only while its disk has room for them; on simulated nodes."""

import pytest

from kvstore.faults import FullDisk, RoomyDisk
from kvstore.testing import SimCluster

RECORDS = {f"{number}": bytes(20_000) for number in range(600)}


def engine_of(cluster, node):
    return cluster._machine(node).disk.engine


@pytest.mark.parametrize("is_rebuilt", [False, True])
def test_a_copy_waits_for_room_on_the_disk(is_rebuilt):
    with SimCluster(seed=1, mode="leaderless", partitions=1, replicas=3 if is_rebuilt else 1) as cluster:
        db = cluster.client()
        db.put_many(RECORDS)
        db.create_keyspace("other", partitions=1, acks="all")
        db.keyspace("other").put("key", b"")
        cluster.sleep(5)
        node = min(cluster.nodes, key=lambda each: engine_of(cluster, each).size_bytes())
        if is_rebuilt:
            cluster.kill(node)
            cluster.wipe(node)
            cluster.start(node, wait=False)
        cluster.inject(FullDisk(node))
        engine_of(cluster, node).reserve_bytes = 8 << 20
        if not is_rebuilt:
            db.cluster.commit(version=db.cluster.set_replicas("default", 3).version)
        cluster.sleep(20)
        assert db.keyspace("other").delete("key"), "the copy does not block the disk"
        cluster.inject(RoomyDisk(node))
        cluster.sleep(30)
        assert engine_of(cluster, node).size_bytes() > 12_000_000
        assert db.cluster.plan().is_settled
        assert len(list(db.with_options(read="all").scan())) == len(RECORDS)
