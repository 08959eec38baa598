"""A leaderless or multileader replica whose log is damaged recovers from the others."""

import pytest

from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import log_range, meta_key
from tests.node.leaderless.moving import Moving

MODES = ("leaderless", "multileader")


def kill_and_damage(moving, node, row):
    data = moving.host(node).group_metadata.data
    moving.cluster.kill(node)
    machine, batch = moving.simulator.machines[node], DiskBatch()
    engine = machine.disk.engine
    key = meta_key(data) if row == "meta" else [key for key, _ in engine.scan(*log_range(moving.group))][-1]
    batch.put(key, engine.get(key)[:-1] + bytes([engine.get(key)[-1] ^ 1]))
    engine.commit(batch)
    machine.has_bit_rot = True
    return machine


@pytest.mark.parametrize("row", ["log", "meta"])
@pytest.mark.parametrize("mode", MODES)
def test_it_gets_all_writes_again_and_takes_new_ones(mode, row):
    with Moving(nodes=3, mode=mode, storage={"flush_interval_ms": 500}) as moving:
        near = moving.cluster.client(near="n1", write="all").keyspace("moving")
        near.put("flushed", b"1")
        moving.cluster.sleep(1)
        near.put("logged", b"2")
        kill_and_damage(moving, "n1", row)
        for _ in range(2):
            moving.cluster.start("n1")
            moving.wait(lambda: not moving.host("n1").group_metadata.voter_status)
            near.put("logged", b"3", context=near.read("logged"))
            for node in moving.cluster.nodes:
                assert (moving.values_on(node, "flushed"), moving.values_on(node, "logged")) == ([b"1"], [b"3"])
            moving.cluster.kill("n1")


@pytest.mark.parametrize("mode", MODES)
def test_the_only_replica_is_not_emptied(mode):
    with Moving(nodes=1, replicas=1, mode=mode) as moving:
        moving.db.put("key", b"value")
        machine = kill_and_damage(moving, "n1", "log")
        moving.cluster.start("n1", wait=False)
        moving.cluster.sleep(3)
        assert "fails its checksum" in machine.failure
