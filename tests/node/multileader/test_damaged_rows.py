"""Rows that are damaged at the source of a copy, or at all leaders."""

import pytest

from kvstore.clocks.causality import Sibling, Versions
from kvstore.clocks.encoding import encode
from kvstore.core.errors import Corruption
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import value_prefix
from tests.support.node.leaderless_moves import FAST, Moving
from tests.support.seeds import heavy_after


def damage(moving, node, key):
    machine, batch = moving.simulator.machines[node], DiskBatch()
    row = value_prefix(moving.host(node).replica_metadata.storage_id) + key
    batch.put(row, machine.disk.engine.get(row) + b"!")
    machine.disk.engine.commit(batch)
    machine.has_bit_rot = True


def moving_with_damage(nodes, replicas, **keyspace):
    """The row of `b` is damaged at all leaders."""
    moving = Moving(nodes, replicas, mode="multileader", storage={"flush_interval_ms": 100}, **keyspace)
    for key in "abc":
        moving.db.put(key, b"v", write="all")
    moving.cluster.sleep(1)
    for node in moving.old:
        damage(moving, node, b"b")
    return moving


@pytest.mark.parametrize("conflicts", heavy_after(1, ["siblings", "lww"]))
@pytest.mark.detects("missing-keys-survive-restart")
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
        assert moving.host(new).replica_metadata.missing_keys == ()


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


@pytest.mark.detects("hashes-show-damaged-keys")
def test_a_leader_that_compares_hashes_does_not_take_a_damaged_key_for_absent():
    settings = FAST | {"multileader": {"log_bytes_max": 1_024}}
    with Moving(3, 3, mode="multileader", storage={"flush_interval_ms": 100}, settings=settings) as moving:
        moving.cluster.kill("n3")
        for key in ["b", *"a" * 50]:
            moving.db.put(key, b"v" * 100, context=moving.db.read(key), write=2)
        moving.db.delete("a")  # no other key may differ: any page would show the damage
        moving.cluster.sleep(5)
        for node in ("n1", "n2"):
            damage(moving, node, b"b")
            moving.cluster.kill(node)
        for node in moving.old:
            moving.cluster.start(node, wait=False)
        moving.cluster.sleep(30)
        with pytest.raises(Corruption, match="no replica has a copy"):
            moving.db.get("b")


def test_a_record_ahead_of_the_vector_is_refused_also_after_a_restart():
    with moving_with_damage(3, 3) as moving:
        replica = moving.host("n1").replica
        replica.state.on_damage(b"b")
        replica.state.row_repair.restore(
            replica.state, b"b", encode(Versions({9: 1}, (Sibling(9, 1, 1, b"early"),))), {9: 1}
        )
        moving.db.put("a", b"w", write="all")
        for node in moving.old:
            moving.cluster.kill(node)
        moving.cluster.start("n1", wait=False)
        moving.wait(lambda: moving.host("n1"))
        replica = moving.host("n1").replica
        with pytest.raises(Corruption, match="is being repaired"):
            replica.state.row_repair.check(replica.state, b"b")


def test_a_tombstone_from_a_repair_is_collected():
    with moving_with_damage(1, 1, conflicts="lww") as moving:
        replica = moving.host("n1").replica
        tombstone = Sibling(replica.state.actor, replica.state.counter, 1, None)
        replica.state.on_damage(b"b")
        replica.state.row_repair.restore(
            replica.state, b"b", encode(Versions(replica.state.vector, (tombstone,))), replica.state.vector
        )
        moving.db.put("a", b"w")
        moving.wait(lambda: not replica.state.table.record(b"b"))


@pytest.mark.detects("repairs-advance-the-clock")
def test_a_write_after_a_repair_wins_over_the_repaired_value_of_a_clock_that_is_ahead():
    with moving_with_damage(1, 1, conflicts="lww") as moving:
        replica = moving.host("n1").replica
        ahead = moving.db.put("a", b"w").stamp + (5_000 << 16)
        value = Sibling(replica.state.actor, replica.state.counter, ahead, b"repaired")
        replica.state.on_damage(b"b")
        replica.state.row_repair.restore(
            replica.state, b"b", encode(Versions(replica.state.vector, (value,))), replica.state.vector
        )
        assert moving.db.put("b", b"later").stamp > ahead
