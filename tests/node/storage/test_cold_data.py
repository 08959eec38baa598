"""No step reads many rows that are not in memory, and the work that waits for them delays no other work."""

import asyncio
from collections import Counter
from contextlib import contextmanager
from itertools import islice
from random import Random

import pytest

from chaos.simulation.run import SimulationRun, config_of
from kvstore.core.errors import Overloaded
from kvstore.data_model.commands import encode
from kvstore.faults.units import SECOND
from kvstore.node.leader.state.partition_flusher import PartitionFlusher
from kvstore.node.step.cluster_requests import RestorePageRequest
from kvstore.node.step.requests import AdminResult
from kvstore.partitioning.keyspaces import MODES
from kvstore.replication.leaderless import peer_requests
from kvstore.replication.leaderless.messages import Fetch
from kvstore.storage.keys import ARCHIVE, HISTORY, LOG, VALUE
from kvstore.testing import SimCluster
from tests.support.node.cold_disks import use_cold_disks
from tests.support.offline_bond import Bond
from tests.support.seeds import heavy_after

DATA = {b"key%03d" % number: b"v" * 100 for number in range(200)}
ROW_US = 5_000
STEP_FAULTS_MAX = 6
"""A step may look at the first or last row of a few tables."""
SETTINGS = {"storage": {"flush_interval_ms": 200}, "raft": {"log_entries_max": 16}}


class Scene:
    def __init__(self, cluster, disks, mode):
        self.cluster = cluster
        self.disks = disks.values()
        self.db = cluster.client()
        options = {"history_seconds": 5} if mode == "leader" else {"conflicts": "lww"}
        self.db.create_keyspace("large", mode=mode, partitions=2, **options)
        self.space = self.db.keyspace("large")
        self.space.put_many(DATA)
        cluster.sleep(1)

    @contextmanager
    def cold(self, settle_s=0.1, tables=(VALUE, HISTORY)):
        """Check that the block needs rows from the disk, and that no step waits for them."""
        for disk in self.disks:
            disk.evict(tables)
        evicted = sum(len(disk.evicted) for disk in self.disks)
        yield
        self.cluster.sleep(settle_s)
        assert max([count for disk in self.disks for count in disk.faults.values()], default=0) <= STEP_FAULTS_MAX
        assert sum(len(disk.evicted) for disk in self.disks) <= evicted - len(DATA) // 4


@pytest.fixture(params=MODES)
def mode(request):
    return request.param


@pytest.fixture
def scene(mode, monkeypatch):
    disks = use_cold_disks(monkeypatch, lambda rows: 50 + ROW_US * rows)
    with SimCluster(settings=SETTINGS) as cluster:
        yield Scene(cluster, disks, mode)


@pytest.mark.detects(
    "requests-wait-for-rows", "messages-wait-for-rows", "followers-wait-for-rows", "slices-wait-for-rows"
)
def test_reads_writes_and_flushes(scene):
    with scene.cold():
        assert scene.space.get_many(DATA) == DATA
    # The client repeats a slow page at another node. The attempt that lost must end before its rows are evicted again.
    with scene.cold(settle_s=1):
        assert dict(scene.space.scan()) == DATA
    with scene.cold(settle_s=3):
        scene.space.put_many(dict.fromkeys(DATA, b"new"))
    with scene.cold(settle_s=3), scene.space.batch() as batch:
        for key in DATA:
            batch.delete(key)
    assert not list(scene.space.scan())


def test_another_keyspace_is_served_meanwhile(scene):
    async def main(db):
        reading = asyncio.ensure_future(db.keyspace("large").get_many(DATA))
        await asyncio.sleep(0.05)
        for _ in range(5):
            await db.put("quiet", b"1")
            assert await db.get("quiet") == b"1"
        assert not reading.done()
        assert await reading == DATA

    for disk in scene.disks:
        disk.delay_us = lambda rows: 500_000 if rows else 50
    with scene.cold():
        scene.cluster.run(main(scene.cluster.async_client()))


@pytest.mark.parametrize("mode", ["leaderless"])
def test_repetitions_of_a_waiting_fetch_are_not_served(scene, monkeypatch):
    served = Counter()
    on_fetch = peer_requests.on_fetch

    def count(replica, *arguments):
        fetch = next(each for each in arguments if isinstance(each, Fetch))
        served[id(replica), fetch.id] += 1
        on_fetch(replica, *arguments)

    monkeypatch.setattr(peer_requests, "on_fetch", count)
    for disk in scene.disks:
        disk.delay_us = lambda rows: 930_000 if rows else 50
    with scene.cold(settle_s=2):
        assert scene.space.get_many(DATA) == DATA
    assert max(served.values()) <= 2


def test_scrub_backup_restart_and_rebuild(scene, mode, tmp_path):
    cluster = scene.cluster
    with scene.cold():
        scene.db.backup(tmp_path / "backup")
    for number in range(40):  # so that the logs are cut
        scene.space.put(f"other{number}", b"")
    with scene.cold():
        assert all(each.rows >= len(DATA) for each in scene.db.scrub())
    with scene.cold(settle_s=8):
        cluster.kill("n2")
        cluster.wipe("n2")
        cluster.start("n2")
    if mode != "leader":
        with scene.cold(settle_s=3):
            cluster.kill("n1")
            cluster.start("n1")
    assert not any(node["problems"] for node in scene.db.status().nodes)


@pytest.mark.parametrize("mode", ["leader", "multileader"])
def test_a_peer_catches_up_from_the_log(mode, monkeypatch):
    disks = use_cold_disks(monkeypatch, lambda rows: 50 + ROW_US * rows)
    with SimCluster(settings=SETTINGS | {"raft": {"log_entries_max": 256}}) as cluster:
        scene = Scene(cluster, disks, mode)
        cluster.kill("n3")
        for key in DATA:
            scene.space.put(key, bytes(60_000))
        cluster.sleep(1)
        for name in "n1", "n2":
            disks[name].evict([LOG])
        evicted = sum(len(disk.evicted) for disk in scene.disks)
        cluster.start("n3")
        cluster.sleep(4)
        assert sum(len(disk.evicted) for disk in scene.disks) < evicted - 50
        assert all(count < 20 for disk in scene.disks for count in disk.faults.values())  # binary searches
        flushed = disks["n3"].machine.disk.engine.scan(VALUE, VALUE + b"\xff")
        assert sum(len(row) > 60_000 for _, row in flushed) == len(DATA)


@pytest.mark.parametrize("mode", ["leader"])
def test_reads_of_old_versions(scene):
    before = scene.space.put("mark", b"")
    for value in b"second", b"third":
        scene.space.put_many(dict.fromkeys(DATA, value))
    scene.db.create_keyspace("long", partitions=1, history_versions=100)
    long = scene.db.keyspace("long")
    for number in range(80):
        long.put("often", b"%d" % number)
    scene.cluster.sleep(1)
    with scene.cold():
        assert scene.space.get_many(DATA, as_of=before) == DATA
    with scene.cold():
        assert dict(scene.space.scan(prefix="key", as_of=before)) == DATA
    with scene.cold():
        assert len(long.history("often")) == 80


@pytest.mark.parametrize(("mode", "is_archived"), [*((mode, False) for mode in MODES), ("leader", True)])
def test_a_watch_that_is_far_behind(mode, is_archived, monkeypatch):
    disks = use_cold_disks(monkeypatch, lambda rows: 50 + ROW_US * rows)
    with SimCluster(settings=SETTINGS | {"raft": {"log_entries_max": 256}}) as cluster:
        scene = Scene(cluster, disks, mode)
        scene.db.create_keyspace("watched", mode=mode, partitions=1)
        space = scene.db.keyspace("watched")
        with space.watch() as events:
            space.put("first", b"")
            cursor = next(events).cursor
        for key in DATA:
            space.put(key, bytes(30_000), if_absent=mode == "leader")
        for _ in range(400 * is_archived):
            scene.db.put_many(dict.fromkeys(islice(DATA, 12), b""))
        cluster.sleep(1)
        with scene.cold(tables=(VALUE, LOG, ARCHIVE)), space.watch(since=cursor) as events:
            missing = set(DATA)
            while missing:
                missing.discard(next(events).key)


@pytest.mark.parametrize("mode", ["leader"])
def test_a_watch_of_expirations(scene):
    with scene.space.watch(prefix="key", expirations=True) as events:
        scene.space.put_many(DATA, ttl="14s")
        assert {event.key for event in islice(events, len(DATA))} == set(DATA)
        cursor = events.cursor
    scene.cluster.sleep(13)  # until the polls of that watch have ended
    scene.space.put_many(dict.fromkeys("abcdef", b""))
    with scene.cold(), scene.space.watch(prefix="key", since=cursor, expirations=True) as events:
        assert {event.key for event in islice(events, len(DATA))} == set(DATA)


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_page_of_a_restore_that_is_sent_again(scene):
    machine = next(iter(scene.disks)).machine
    node = machine.node
    partitions = [node.replicas.causal_partition(each.id) for each in node.ring.keyspace("large").partitions]
    answers = []
    pages = {each.id: encode(each.state.page(b"", b"", 0, 1 << 20)[0]) for each in partitions}
    with scene.cold(settle_s=2):
        for request_id, (partition_id, rows) in enumerate(pages.items(), 1 << 30):
            machine.request(request_id, RestorePageRequest(partition_id, "", rows), 5_000, answers.append)
    assert [type(answer) for answer in answers] == [AdminResult] * 2


def test_commits_of_an_offline_leader(monkeypatch):
    disks = use_cold_disks(monkeypatch, lambda rows: 50 + ROW_US * rows)
    bond = Bond(0, b"")
    for value in b"old", b"new":
        bond.away.is_offline = True
        bond.cluster.run_for(SECOND)
        for key in DATA:
            bond.put(bond.away, key, value)
        bond.cluster.run_for(SECOND)
        for name in bond.cluster.names:
            disks[name].evict()
        bond.away.is_offline = False
        bond.until(lambda: all(len(disks[name].evicted) < len(DATA) // 4 for name in bond.cluster.names))
        assert all(count <= STEP_FAULTS_MAX for name in bond.cluster.names for count in disks[name].faults.values())
        bond.until(bond.is_even)
        bond.cluster.run_for(SECOND)


@pytest.mark.parametrize("mode", ["leader"])
def test_a_flush_loads_rows_again_that_were_evicted_while_their_partition_waited(mode, monkeypatch):
    monkeypatch.setattr("kvstore.node.leader.state.partition_flusher.LOADED_ROWS", 50)
    disks = use_cold_disks(monkeypatch, lambda _: 1_000)  # the loads of both partitions end together
    next_slice = PartitionFlusher.next_slice

    def evict_after_partition(flusher, *arguments):
        rows = next_slice(flusher, *arguments)
        if not flusher.has_slices:
            flusher._flush._engine.prefetcher.evict()
        return rows

    with SimCluster(settings=SETTINGS) as cluster:
        scene = Scene(cluster, disks, mode)
        monkeypatch.setattr(PartitionFlusher, "next_slice", evict_after_partition)
        for disk in scene.disks:
            disk.evict()
        scene.space.put_many(dict.fromkeys(DATA, b"new"))
        cluster.sleep(3)
        assert all(node.flush_scheduler.is_idle for node in (disk.machine.node for disk in scene.disks))
        assert all(count <= STEP_FAULTS_MAX for disk in scene.disks for count in disk.faults.values())


def test_removal_of_expired_values(scene, mode):
    scene.space.put_many(DATA, ttl="2s")
    scene.cluster.sleep(1)
    with scene.cold(settle_s=25 if mode == "leader" else 65):
        pass


@pytest.mark.heavy
@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_split(scene):
    with scene.cold():
        list(scene.db.splits.follow(scene.db.splits.start("large", 4), timeout=60))
    assert scene.space.get_many(DATA) == DATA


@pytest.mark.parametrize("mode", ["leaderless"])
def test_repair(scene):
    scene.cluster.pause_repair()
    scene.cluster.kill("n3")
    scene.space.put("missed", b"")
    scene.cluster.start("n3")
    scene.cluster.sleep(1)
    with scene.cold():
        scene.db.repair("large")


@pytest.mark.parametrize("mode", ["leader"])
def test_validation_of_a_transaction(scene):
    with scene.cold(settle_s=3), scene.space.transaction() as transaction:
        transaction.put("count", b"%d" % len(list(transaction.scan())))
        for disk in scene.disks:
            disk.evict()
    assert scene.space.get("count") == b"200"


@pytest.mark.parametrize("mode", ["leader"])
@pytest.mark.detects("waiting-writes-keep-their-order")
def test_a_put_does_not_pass_a_waiting_delete_of_its_key(scene):
    async def main(space):
        await space.put("first", b"")
        deleting = asyncio.gather(*map(space.delete, DATA))
        await asyncio.sleep(0.05)
        await space.put("key000", b"later")
        await deleting

    with scene.cold():
        scene.cluster.run(main(scene.cluster.async_client().keyspace("large")))
    assert scene.space.get("key000") == b"later"


@pytest.mark.parametrize("mode", ["leader"])
def test_a_write_that_finds_too_many_waiting_is_refused_and_not_executed(scene, monkeypatch):
    monkeypatch.setattr("kvstore.node.cold_data.disk_waits.WAITING_MAX", 0)
    with pytest.raises(Overloaded, match="waits for its disk"):
        scene.space.delete("key000", timeout=1)
    monkeypatch.undo()
    assert scene.space.get("key000") == DATA[b"key000"]


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.heavy) for seed in range(1, 12))])
@pytest.mark.parametrize("kind", heavy_after(3, ["leaderless", "multileader", "transactions", "leader"]))
def test_the_guarantees_hold_under_faults_if_loads_end_in_any_order(kind, seed, monkeypatch):
    rng = Random(seed)
    use_cold_disks(monkeypatch, lambda _: rng.randrange(200_000 if rng.random() < 0.05 else 3_000))
    result = SimulationRun(config_of(seed, kind)).execute(5)
    assert result.valid, result
