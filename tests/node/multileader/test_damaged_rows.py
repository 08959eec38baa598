"""Rows that are damaged at the source of a copy, or at all leaders."""

import pytest

from kvstore.core.errors import Corruption
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import value_prefix
from tests.node.leaderless.moving import Moving


def moving_with_damage(nodes, replicas, **keyspace):
    """The row of `b` is damaged at all leaders."""
    moving = Moving(nodes, replicas, mode="multileader", storage={"flush_interval_ms": 100}, **keyspace)
    for key in "abc":
        moving.db.put(key, b"v", write="all")
    moving.cluster.sleep(1)
    for node in moving.old:
        machine, batch = moving.simulator.machines[node], DiskBatch()
        row = value_prefix(moving.host(node).group_metadata.data) + b"b"
        batch.put(row, machine.disk.engine.get(row) + b"!")
        machine.disk.engine.commit(batch)
        machine.has_bit_rot = True
    return moving


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_a_key_that_a_copy_lacks_is_refused_also_after_a_restart_until_it_is_deleted(conflicts):
    with moving_with_damage(3, 1, conflicts=conflicts) as moving:
        new = moving.spare[0]
        moving.begin(new)
        moving.wait(lambda: moving.step is None, 60)
        moving.cluster.kill(new)
        moving.cluster.start(new)
        assert moving.db.get("a") == b"v"
        for call in (lambda: moving.db.get("b"), lambda: moving.db.put("b", b"w"), lambda: list(moving.db.scan())):
            with pytest.raises(Corruption, match="no replica has a copy: delete the key"):
                call()
        moving.db.delete("b")
        moving.cluster.kill(new)
        moving.cluster.start(new)
        assert moving.db.get("b") is None and len(list(moving.db.scan())) == 2
        assert moving.host(new).group_metadata.missing_keys == ()


def test_a_lost_key_is_deleted_only_when_all_leaders_have_answered():
    with moving_with_damage(3, 3) as moving:
        moving.cluster.kill("n3")
        moving.cluster.sleep(3)
        for _ in range(2):
            with pytest.raises(Corruption, match="is being repaired"):
                moving.db.delete("b")
            moving.cluster.sleep(5)
        moving.cluster.start("n3")
        moving.cluster.sleep(5)
        moving.db.delete("b")
        moving.db.put("b", b"w")
        moving.cluster.sleep(5)
        assert [moving.values_on(node, "b") for node in moving.old] == [[b"w"]] * 3


def test_a_damaged_row_does_not_block_the_other_keys_of_its_batch():
    with moving_with_damage(1, 1, conflicts="lww") as moving:
        with pytest.raises(Corruption), moving.db.batch() as batch:
            batch.put("a", b"w")
            batch.put("b", b"w")
        moving.db.put("a", b"x")
        assert moving.db.get("a") == b"x"
