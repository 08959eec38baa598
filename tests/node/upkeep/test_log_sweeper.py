"""The entries that are cut off a log are deleted in the background, and no keyspace waits for them."""

import pytest

from kvstore.core.ids import Instant
from kvstore.data_model.log_entries import Entry
from kvstore.node.step.output import StepOutput
from kvstore.node.step.pending_writes import PendingWrites
from kvstore.node.upkeep import log_sweeper
from kvstore.node.upkeep.log_sweeper import LogSweeper
from kvstore.partitioning.keyspaces import MODES
from kvstore.storage import entry_log
from kvstore.storage.keys import LOG, log_range
from kvstore.storage.memory_engine import MemoryEngine
from kvstore.storage.replica_metadata import load_all_metadata
from kvstore.testing import SimCluster
from tests.support.node.cold_disks import use_cold_disks

DATA = {b"key%02d" % number: bytes([number]) * 20_000 for number in range(40)}
SETTINGS = {
    "storage": {"flush_interval_ms": 1_000, "flush_slice_rows": 8},
    "raft": {"log_entries_max": 16},
    "multileader": {"log_bytes_max": 1_024},
}
GROUP = 7


def cut_entries(machine):
    """Return the number of entries on a disk that are before the starts of their logs."""
    engine = machine.disk.engine
    ranges = (entry_log.range_upto(each, metadata.log_cut) for each, metadata in load_all_metadata(engine))
    return sum(1 for bounds in ranges for _ in engine.scan(*bounds))


def write_and_evict(cluster, disks, mode):
    """Fill the logs of a keyspace, which its next flush cuts, and drop their entries from memory."""
    db = cluster.client()
    db.create_keyspace("large", mode=mode, partitions=1)
    for key, value in DATA.items():
        db.keyspace("large").put(key, value)
    for disk in disks.values():
        disk.evict([LOG])
    return db


@pytest.fixture
def disks(monkeypatch):
    return use_cold_disks(monkeypatch, lambda rows: 50 + 200_000 * rows)


@pytest.mark.detects("cut-entries-wait-for-their-load")
@pytest.mark.parametrize("mode", MODES)
def test_another_keyspace_does_not_wait_while_a_cold_log_is_cut(disks, mode):
    with SimCluster(settings=SETTINGS) as cluster:
        db = write_and_evict(cluster, disks, mode)
        machines = [disk.machine for disk in disks.values()]
        terms = [group.raft.term for group in machines[0].node.replicas.raft_groups()]

        most_waiting = 0
        for _ in range(60):
            began = cluster.now
            db.put("quiet", b"1")
            assert cluster.now - began < 0.1
            most_waiting = max(most_waiting, *map(cut_entries, machines))
            cluster.sleep(0.1)

        cluster.sleep(15)
        assert most_waiting > 16
        assert not any(map(cut_entries, machines))
        assert not any(disk.commit_faults for disk in disks.values())
        assert [group.raft.term for group in machines[0].node.replicas.raft_groups()] == terms


@pytest.mark.parametrize("mode", MODES)
def test_a_start_deletes_the_entries_that_a_power_cut_has_left(disks, mode):
    with SimCluster(settings=SETTINGS) as cluster:
        db = write_and_evict(cluster, disks, mode)
        machines = [disk.machine for disk in disks.values()]
        cluster.sleep(4 if mode == "leader" else 2)
        cluster.kill(*cluster.nodes)
        assert all(map(cut_entries, machines))

        for disk in disks.values():
            disk.evicted.clear()
        for name in cluster.nodes:
            cluster.start(name, wait=False)
        cluster.sleep(0.2)  # less than it takes until the next flush
        assert not any(map(cut_entries, machines))
        assert db.keyspace("large").get_many(DATA) == DATA


@pytest.mark.parametrize("mode", ["leader", "multileader"])
def test_no_disk_ever_lacks_the_first_entry_after_its_stored_start(mode, monkeypatch):
    checked = []
    sync = MemoryEngine.sync

    def check_after_sync(engine, *arguments):
        sync(engine, *arguments)
        for each, metadata in load_all_metadata(engine):
            entry_log.load(engine, each, metadata.log_start.index, count=1_000)
            checked.append(metadata.log_start.index)

    monkeypatch.setattr(MemoryEngine, "sync", check_after_sync)
    with SimCluster(settings=SETTINGS) as cluster:
        db = write_and_evict(cluster, {}, mode)
        for _ in range(3):
            for key in DATA:
                db.keyspace("large").put(key, bytes(200))
            cluster.sleep(5)
    assert max(checked) > len(DATA)


class Log:
    """One log with 20 entries, and a sweeper whose slices have four rows."""

    def __init__(self, size_bytes=10):
        self.engine = MemoryEngine()
        self.writes = PendingWrites()
        self.sweeper = LogSweeper(self.engine, self.writes, slice_rows=4)
        out = self.begin()
        self.append(out, 20, size_bytes)
        self.end(out)

    def begin(self, cut=None):
        out = StepOutput(Instant(0, 0))
        if cut is not None:
            out.batch.put(b"start", b"%d" % cut)
            out.cut_log(GROUP, cut)
        return out

    def append(self, out, count, size_bytes=10):
        entry_log.append(out.batch, GROUP, [Entry(1, index + 1, bytes(size_bytes)) for index in range(count)], None)

    def end(self, out, *, completes_batch=True, completes_rows=True):
        self.sweeper.step(out)
        self.writes.add_step(out)
        self.engine.commit(out.batch)
        if completes_batch:
            self.writes.on_persisted(self.writes.next_batch, out.effects, lambda _: None)
        if out.pending_rows and completes_rows:
            self.engine.commit(out.rows)
            self.writes.on_rows_written(out.effects.rows_ticket, lambda _: None)
        return out

    def first_after_each_step(self, steps):
        return [self.end(self.begin()) and self.first for _ in range(steps)]

    @property
    def first(self):
        return entry_log.index_of(next(self.engine.scan(*log_range(GROUP)))[0])


def test_a_small_cut_needs_no_commit_of_its_own():
    log = Log()
    assert log.end(log.begin(cut=4)).pending_rows is None
    assert log.first == 5


@pytest.mark.parametrize(("size_bytes", "firsts"), [(10, [5, 9, 11, 11]), (1 << 20, [3, 5, 7, 9, 11, 11])])
def test_a_large_cut_is_deleted_in_slices(size_bytes, firsts):
    log = Log(size_bytes)
    log.end(log.begin(cut=10))
    assert log.first_after_each_step(len(firsts)) == firsts


@pytest.mark.detects("entries-are-deleted-after-their-cut")
def test_no_slice_is_deleted_before_the_new_start_is_on_disk():
    log = Log()
    log.end(log.begin(cut=10), completes_batch=False)
    log.end(log.begin())
    assert log.first == 1
    assert log.first_after_each_step(1) == [5]


def test_one_slice_is_written_at_a_time():
    log = Log()
    log.end(log.begin(cut=10))
    assert log.end(log.begin(), completes_rows=False).pending_rows
    assert log.end(log.begin(cut=12)).pending_rows is None


@pytest.mark.parametrize("reason", ["little space", "far behind"])
def test_a_cut_does_not_wait_without_a_bound(reason, monkeypatch):
    monkeypatch.setattr(log_sweeper, "BEHIND_BYTES_MAX", 1_000)
    log = Log()
    log.end(log.begin(cut=18), completes_rows=False)
    out = log.begin()
    if reason == "little space":
        log.engine.size_bytes_max = log.engine.size_bytes() + 999
    else:
        out.batch.put(b"other", bytes(1_000))
    log.end(out)
    assert log.first == 19


@pytest.mark.detects("a-replaced-log-forgets-its-cuts")
@pytest.mark.parametrize("is_same_step", [False, True])
def test_a_log_that_begins_again_keeps_its_new_entries(is_same_step):
    log = Log()
    out = log.begin(cut=18)
    if not is_same_step:
        log.end(out)
        out = log.begin()
    entry_log.reset(out.batch, GROUP)
    log.append(out, 20)
    log.end(out)
    assert log.first_after_each_step(3) == [1, 1, 1]
