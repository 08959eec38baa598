"""Splits with crashes, cut links, lost disks and cancellations."""

import pytest

from kvstore.clocks.causality import Sibling, Versions
from kvstore.clocks.encoding import encode
from kvstore.core.errors import Corruption
from kvstore.faults import Crash, FullDisk, Heal
from kvstore.node.step.effects import FrameArrived
from kvstore.partitioning.split import SplitStage
from kvstore.replication.leaderless.messages import Store
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import value_prefix
from kvstore.storage.split_records import load_split_records
from tests.support.node.splitting import SplittingCluster

both_modes = pytest.mark.parametrize("mode", ["leaderless", "multileader"])
RARE_FLUSHES = {"storage": {"flush_interval_ms": 60_000}}


def wait_for_stored_seal(cluster, name):
    engine = cluster.machines[name].disk.engine
    cluster.wait(lambda: any(record.seal for record in load_split_records(engine)))


def crash_after_write(mode, nodes, victims, writes):
    """Cut the power when n1 has issued this many disk writes of a split. Return whether it was still at work."""
    with SplittingCluster(mode, nodes, keys=30) as cluster:
        cluster.put(b"unflushed", b"v")
        cluster.begin(2)
        node = cluster.machines["n1"].node

        def issued():
            return node.pending_writes.next_rows + node.pending_writes._batch_number

        def is_over():
            return node.replicas.metadata.last_split and not node.split_copies.by_parent

        last = issued() + writes
        cluster.wait(lambda: issued() >= last or is_over())
        cluster.inject(Crash(victims, torn=writes % 2 == 0))
        cluster.inject(Heal())
        cluster.wait_ready()
        cluster.put(b"later", b"v")
        cluster.wait(lambda: cluster.keyspace.ancestors)
        cluster.check()
        return not is_over()


@both_modes
@pytest.mark.parametrize(
    ("nodes", "victims"),
    [
        (1, ("n1",)),
        pytest.param(3, ("n1",), marks=pytest.mark.heavy),
        pytest.param(3, ("n1", "n2", "n3"), marks=pytest.mark.heavy),
    ],
)
def test_a_split_survives_a_crash_at_every_disk_write(mode, nodes, victims):
    writes = 0
    while crash_after_write(mode, nodes, victims, writes):
        writes += 1
    assert writes > 8


@both_modes
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.detects("fences-survive-restarts", "no-timer-lifts-a-fence")
def test_a_parent_that_misses_the_switch_acknowledges_no_write(mode, restarts):
    with SplittingCluster(mode, settings=RARE_FLUSHES, write_quorum=1) as cluster:
        name = cluster.follower
        cluster.begin()
        cluster.isolate_at_switch(name)
        if restarts:
            cluster.restart(name)
            assert cluster.machines[name].node.replicas.metadata.split is None
        cluster.sleep(5)
        assert cluster.replica_on(name)
        if cluster.put_at(name, b"k", b"v"):
            cluster.values[b"k"] = b"v"
        cluster.heal()
        cluster.check()


@both_modes
def test_a_node_learns_of_the_switch_from_a_snapshot(mode):
    settings = {"raft": {"log_entries_max": 16}, "storage": {"flush_interval_ms": 50}}
    with SplittingCluster(mode, settings=settings) as cluster:
        name = cluster.follower
        cluster.begin()
        cluster.isolate_at_switch(name)
        replicas = cluster.machines[name].node.replicas
        metadata_rows = replicas.metadata_group.replica_metadata.storage_id
        copied = list(cluster.record_on(name).division.children.values())
        cluster.kill(name)
        for number in range(40):
            cluster.db.alter_keyspace("default", ttl=1_000 + number)
            cluster.sleep(0.06)
        cluster.inject(Heal())
        cluster.check()
        replicas = cluster.machines[name].node.replicas
        assert replicas.metadata_group.replica_metadata.storage_id != metadata_rows
        assert [replicas.storage_id_of(each.id) for each in cluster.keyspace.partitions] == copied


@both_modes
@pytest.mark.parametrize("disk", ["wiped", "half copied", "sealed"])
def test_children_recover_on_a_disk_that_has_missed_two_splits(mode, disk):
    with SplittingCluster(mode) as cluster:
        machine = cluster.machines["n2"]
        cluster.begin(2)
        cluster.wait(lambda: any(record.rows_copied for record in load_split_records(machine.disk.engine)))
        if disk == "sealed":
            wait_for_stored_seal(cluster, "n2")
        machine.copy_disk()
        assert not cluster.wait_for_end()
        cluster.put(b"k", b"v")
        cluster.split(4)
        cluster.sleep(0.5)
        if disk == "wiped":
            machine.wipe()
        else:
            machine.restore_disk()
        cluster.start("n2")
        cluster.check()
        assert not machine.lost_write_files


@pytest.mark.detects("unsealed-children-recover", "seals-name-their-attempt")
def test_the_seal_of_an_earlier_attempt_is_not_used_even_if_no_peer_detects_the_older_disk():
    with SplittingCluster("leaderless", settings=RARE_FLUSHES) as cluster:
        cluster.pause_repair()
        name = cluster.follower
        machine = cluster.machines[name]
        cluster.begin()
        wait_for_stored_seal(cluster, name)
        stale = DiskBatch()
        cluster.kill(name)
        for key, row in machine.disk.engine.scan(b"y", b"z"):
            stale.put(key, row)
        children = next(load_split_records(machine.disk.engine)).division.children
        cluster.wait(lambda: cluster.metadata.split.attempt == 2)
        cluster.start(name)
        cluster.put(b"k", b"v", write="all")
        cluster.isolate_at_switch(name)
        cluster.kill(name)
        for storage_id in children.values():
            stale.delete(value_prefix(storage_id) + b"k")
        machine.disk.engine.commit(stale)
        cluster.inject(Heal())
        cluster.check()


@pytest.mark.parametrize(("mode", "replicas"), [("leaderless", 1), ("multileader", 1), ("multileader", 3)])
@pytest.mark.detects("unsealed-parents-are-set-aside")
def test_writes_that_only_a_parent_on_an_older_disk_has_are_set_aside(mode, replicas):
    with SplittingCluster(mode, replicas=replicas) as cluster:
        name = cluster.parent.replicas[0]
        machine = cluster.machines[name]
        machine.copy_disk()
        cluster.split()
        cluster.sleep(1)
        cluster.partition([name])
        machine.restore_disk()
        cluster.start(name, wait=False)
        cluster.sleep(5)
        assert cluster.put_at(name, b"k", b"v")
        cluster.heal()
        if replicas == 1:  # the children have no complete replica, and wait for the operator
            cluster.sleep(10)
            assert cluster.client().cluster.recover().needs_timeline
        cluster.wait_until_clean()
        (saved,) = machine.lost_write_files.values()
        assert {each.key: each.value for each in saved} == cluster.values | {b"k": b"v"}
        assert "writes to default may have been lost" in str(machine.node.lost_writes.losses[0])


def test_a_crdt_that_is_set_aside_can_be_imported():
    with SplittingCluster("leaderless", replicas=1, keys=0, conflicts="crdt") as cluster:
        cluster.db.counter("hits", ttl=3600).add(3)
        cluster.db.persist("hits")
        name = cluster.parent.replicas[0]
        machine = cluster.machines[name]
        machine.copy_disk()
        cluster.split()
        cluster.sleep(1)
        machine.restore_disk()
        cluster.start(name, wait=False)
        cluster.sleep(15)
        cluster.client().cluster.recover()
        cluster.wait_until_clean()

        ((saved,),) = machine.lost_write_files.values()
        assert saved.expires == 0
        db = cluster.client()
        db.put("imported", saved.value)
        assert db.counter("imported").value() == 3


@pytest.mark.detects("splits-report-hints")
def test_a_write_that_is_left_only_as_a_hint_reaches_the_children():
    with SplittingCluster("leaderless", 4, replicas=3) as cluster:
        cluster.pause_repair()
        sender, owner, _ = cluster.parent.replicas
        (fallback,) = set(cluster.nodes) - set(cluster.parent.replicas)
        cluster.begin()
        cluster.wait(lambda: cluster.metadata.split.stage is SplitStage.FENCED)
        hint = Store(1, [(b"k", encode(Versions({5: 1}, (Sibling(5, 1, 1, b"v"),))))], owner)
        identity = cluster.machines[sender].node.identity
        frame = FrameArrived(sender, identity.incarnation, [(cluster.parent.id, hint)], identity.boot)
        cluster.machines[fallback].receive(frame)
        cluster.values[b"k"] = b"v"
        cluster.sleep(1)
        cluster.resume_repair()
        assert not cluster.wait_for_end()
        cluster.check()


def test_old_differences_are_repaired_before_the_fence():
    with SplittingCluster("leaderless", write_quorum=1) as cluster:
        cluster.pause_repair()
        cluster.partition(["n1"], ["n2"])
        cluster.sleep(3)
        for sequence, name in enumerate(cluster.nodes, 1):
            assert cluster.put_at(name, name.encode(), b"v", sequence)
            cluster.values[name.encode()] = b"v"
        cluster.restart(*cluster.nodes)
        cluster.heal()
        cluster.wait_ready()
        cluster.split()
        assert cluster.metadata.last_split.split.attempt == 1 and cluster.metadata.last_split.pause_ms < 200
        cluster.check()


def damage(cluster, name, key):
    machine = cluster.machines[name]
    row = value_prefix(cluster.replica_on(name).state.data) + key
    batch = DiskBatch()
    batch.put(row, machine.disk.engine.get(row) + b"!")
    machine.disk.engine.commit(batch)
    machine.has_bit_rot = True


@both_modes
def test_a_damaged_row_is_repaired_in_the_child(mode):
    with SplittingCluster(mode) as cluster:
        damage(cluster, "n1", b"key:0007")
        cluster.split()
        cluster.sleep(0.5)
        assert cluster.client(near="n1").get("key:0007") == b"7"
        cluster.sleep(2)
        cluster.check()


def test_a_key_that_is_damaged_everywhere_does_not_hold_up_the_split():
    with SplittingCluster("multileader") as cluster:
        for name in cluster.nodes:
            damage(cluster, name, b"key:0007")
        with pytest.raises(Corruption):
            cluster.db.get("key:0007")
        cluster.split()
        with pytest.raises(Corruption):
            cluster.db.get("key:0007")


@both_modes
@pytest.mark.parametrize("stage", SplitStage)
def test_a_cancelled_split_leaves_nothing_and_the_parent_serves_again(mode, stage):
    with SplittingCluster(mode) as cluster:
        name = cluster.follower
        cluster.begin()
        cluster.wait(
            lambda: (record := cluster.record_on(name)) and record.rows_copied and record.position.stage == stage
        )
        cluster.kill(name)
        cluster.sleep(0.1)
        cluster.cancel()
        assert "operator" in cluster.wait_for_end()
        cluster.start(name)
        cluster.put(b"k", b"v", write="all")
        cluster.check()


def test_a_drop_deletes_the_unfinished_children():
    with SplittingCluster("leaderless", keys=300) as cluster:
        cluster.begin()
        cluster.wait(lambda: (record := cluster.record_on("n1")) and record.rows_copied)
        cluster.db.drop_keyspace("default")
        assert "dropped" in cluster.wait_for_end()
        cluster.wait_until_clean()


def test_a_full_disk_cancels_the_split():
    with SplittingCluster("multileader", keys=300) as cluster:
        cluster.begin()
        cluster.inject(FullDisk("n2"))
        assert "the disk of n2 is full" in cluster.wait_for_end()
        cluster.check()


def test_outcomes_that_would_fill_the_disk_cancel_the_split_before_they_are_copied():
    with SplittingCluster("multileader", 1) as cluster:
        for number in range(600):
            cluster.put(b"%d" % number, b"v")
        cluster.sleep(1)
        engine = cluster.machines["n1"].disk.engine
        engine.size_bytes_max = engine.size_bytes() + (5 << 19)
        cluster.begin(256)
        cluster.wait(lambda: cluster.metadata.split is None or engine.free_bytes() < 2 << 20)
        assert engine.free_bytes() >= 2 << 20
        assert "choose fewer partitions" in cluster.wait_for_end()
        cluster.split(4)
        cluster.check()
