"""A leaderless or multileader replica whose log is damaged keeps its rows, which may be the last copy."""

import pytest

from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import log_range, meta_key
from tests.support.node.leaderless_moves import Moving

MODES = ("leaderless", "multileader")


def kill_and_damage(moving, node, row):
    data = moving.host(node).replica_metadata.storage_id
    moving.cluster.kill(node)
    machine, batch = moving.simulator.machines[node], DiskBatch()
    engine = machine.disk.engine
    key = meta_key(data) if row == "meta" else [key for key, _ in engine.scan(*log_range(moving.partition_id))][-1]
    batch.put(key, engine.get(key)[:-1] + bytes([engine.get(key)[-1] ^ 1]))
    engine.commit(batch)
    machine.has_bit_rot = True
    return machine


@pytest.mark.parametrize("row", ["log", "meta"])
@pytest.mark.parametrize("mode", MODES)
def test_the_node_does_not_start_and_recovers_with_an_empty_disk(mode, row):
    with Moving(nodes=3, mode=mode, storage={"flush_interval_ms": 500}) as moving:
        near = moving.cluster.client(near="n1", write="all").keyspace("moving")
        near.put("flushed", b"1")
        moving.cluster.sleep(1)
        near.put("logged", b"2")
        machine = kill_and_damage(moving, "n1", row)
        before = list(machine.disk.engine.scan(b"v", b"w"))
        moving.cluster.start("n1", wait=False)
        moving.cluster.sleep(2)
        assert "fails its checksum" in machine.failure and list(machine.disk.engine.scan(b"v", b"w")) == before
        moving.cluster.wipe("n1")
        moving.cluster.start("n1")
        moving.wait(lambda: moving.host("n1") and not moving.host("n1").replica_metadata.is_recovering)
        assert (moving.values_on("n1", "flushed"), moving.values_on("n1", "logged")) == ([b"1"], [b"2"])
