"""What must stay bounded, or keep working, after many restarts and long times."""

import asyncio
from itertools import islice, takewhile

import pytest

import kvstore
from kvstore.core.errors import StorageFull
from kvstore.faults import ClockJump
from kvstore.testing import SimCluster
from tests.support.node.disks import MIB, log_bytes, table_bytes
from tests.support.node.leaderless_moves import Moving

SMALL_LOGS = {"raft": {"log_bytes_max": MIB}, "multileader": {"log_bytes_max": MIB}}
MODES = {"leader": {}, "multileader": {"conflicts": "lww"}}


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.usefixtures("followed_jumps")
def test_a_watch_continues_with_a_backlog_of_months(mode):
    with SimCluster(1, mode=mode, partitions=1, **MODES[mode]) as cluster:
        db = cluster.client()
        with db.watch() as events:
            cursor = events.cursor
        for number in range(3):
            db.put(f"old{number}", bytes(600_000))
        cluster.inject(ClockJump("n1", 100 * 86_400_000))
        cluster.sleep(2)
        db.put("new", b"v")
        with db.watch(since=cursor) as events:
            keys = (event.key for event in events if event.key)
            assert list(islice(keys, 4)) == [b"old0", b"old1", b"old2", b"new"]


@pytest.mark.parametrize("mode", MODES)
def test_a_log_keeps_its_limit_if_each_process_writes_less_than_that(mode):
    with SimCluster(1, mode=mode, partitions=1, settings=SMALL_LOGS, **MODES[mode]) as cluster:
        db = cluster.client()
        with db.watch():  # an unwatched log is shorter
            pass
        for _ in range(8):
            for _ in range(6):
                db.put("k", bytes(100_000))
            cluster.sleep(6)
            cluster.stop("n1")
            cluster.start("n1")
        assert 0.8 * MIB < log_bytes(cluster._cluster.machines["n1"]) < 1.5 * MIB


def test_a_multileader_replica_keeps_the_records_of_its_copy_only_in_its_rows():
    with Moving(2, 1, mode="multileader", settings=SMALL_LOGS) as moving:
        moving.db.put_many({f"k{number}": bytes(100_000) for number in range(80)})
        (new,) = moving.spare
        moving.move(new)
        moving.cluster.sleep(10)
        in_memory = sum(
            len(record) for _, step in moving.host(new).replica.state.log._tail for _, record in step.records
        )
        assert in_memory < 3 * MIB and log_bytes(moving.simulator.machines[new]) < 3 * MIB


@pytest.mark.parametrize("nodes", [1, 3])
def test_an_idle_group_removes_deleted_and_expired_values_and_then_writes_nothing(nodes):
    with SimCluster(nodes, partitions=2) as cluster:
        db, machine = cluster.client(), cluster._cluster.machines["n1"]
        db.put("expires", bytes(100_000), ttl=30)
        db.put("deleted", bytes(100_000))
        cluster.sleep(6)
        db.delete("deleted")
        cluster.sleep(40)
        assert table_bytes(machine, b"v") > 100_000 and table_bytes(machine, b"h") > 100_000
        cluster.sleep(80)
        assert table_bytes(machine, b"v") < 1_000 and table_bytes(machine, b"h") == 0
        logged = log_bytes(machine)
        cluster.sleep(40)
        assert log_bytes(machine) == logged


@pytest.mark.parametrize("mode", [*MODES, "leaderless"])
def test_expired_values_do_not_count_for_a_quota_although_they_are_kept(mode):
    with SimCluster(3) as cluster:
        client = cluster.client()
        client.create_keyspace("cache", mode=mode, quota_bytes=MIB)
        db = client.keyspace("cache")
        cluster.kill("n3")
        db.put_many({f"k{number}": bytes(100_000) for number in range(12)}, ttl=30)
        cluster.sleep(10)
        with pytest.raises(StorageFull):
            db.put("more", b"v")
        cluster.sleep(25)
        db.put("more", b"v")


def test_a_node_scrubs_although_it_restarts_more_often_than_the_interval():
    with SimCluster(1, settings={"storage": {"scrub_interval_s": 10}}) as cluster:
        passes = 0
        for _ in range(8):
            cluster.sleep(7)
            passes += cluster._cluster.machines["n1"].node.scrubber.status.passes
            cluster.stop("n1")
            cluster.start("n1")
        assert passes >= 2


@pytest.mark.usefixtures("followed_jumps")
def test_transactions_and_backups_work_after_the_clock_was_ahead(tmp_path):
    with SimCluster(1) as cluster:
        db = cluster.client()
        for by_ms in (365 * 86_400_000, -365 * 86_400_000):
            cluster.inject(ClockJump("n1", by_ms))
            db.put("a", b"1")
        cluster.kill("n1")
        cluster.start("n1")
        db.run_transaction(lambda tx: [tx.put(f"k{number}", tx.get("a")) for number in range(5)])
        assert db.get("k4") == b"1" and db.backup(tmp_path).name


def test_an_embedded_database_that_is_open_briefly_applies_no_earlier_writes_at_its_start(tmp_path):
    for number in range(2):
        with kvstore.open(tmp_path) as db:
            groups = db.embedded.transport._runtime.node.replicas.all()
            assert not any(getattr(group.state, "dirty_rows", 0) for group in groups if group.id)
            assert db.get("k0") == (b"v" if number else None)
            db.put_many({f"k{number}": b"v" for number in range(3_000)})


def test_an_idle_single_node_does_not_take_the_time_of_a_clock_that_has_jumped():
    with SimCluster(1) as cluster:
        db = cluster.client()
        db.put("k", b"1")
        db.put("k", b"2")
        cluster.sleep(6)
        for by_ms in (365 * 86_400_000, -365 * 86_400_000):
            cluster.inject(ClockJump("n1", by_ms))
            cluster.sleep(3)
        assert [record.value for record in db.history("k")] == [b"2", b"1"]


async def test_an_embedded_database_closes_without_errors_while_writes_are_in_flight(tmp_path, caplog):
    db = await kvstore.open_async(tmp_path)
    writes = [asyncio.ensure_future(db.put_many({f"k{number}": b"v"})) for number in range(20)]
    for _ in range(4):
        await asyncio.sleep(0)
    await db.close()
    await asyncio.gather(*writes, return_exceptions=True)
    assert not [record for record in caplog.records if record.levelname in ("ERROR", "CRITICAL")]


def test_a_multileader_put_replaces_expired_values_while_a_leader_is_away():
    with SimCluster(3, mode="multileader", partitions=1) as cluster:
        db = cluster.client(near="n1")
        cluster.kill("n3")
        for number in range(110):
            db.put("k", b"%d" % number, ttl=0.05)
            cluster.sleep(0.1)
        for ttl in (None, 0.05, 0.05):
            db.put("lasting", b"w" if ttl else b"v", ttl=ttl)
            cluster.sleep(0.1)
        assert db.get("lasting") == b"v"


def test_a_late_multileader_watch_gets_the_put_of_a_value_that_has_expired():
    with SimCluster(1, mode="multileader", partitions=1) as cluster:
        db = cluster.client()
        with db.watch() as events:
            cursor = events.cursor
        cluster.stop("n1")
        cluster.start("n1")
        db.put("job", b"v", ttl=1)
        cluster.sleep(2)
        db.put("later", b"v")
        with db.watch(since=cursor) as events:
            assert next((event.key, event.value) for event in events if event.key) == (b"job", b"v")


@pytest.mark.usefixtures("followed_jumps")
def test_a_coordinator_that_was_paused_for_a_week_does_not_commit_what_a_participant_has_aborted():
    async def transfer(client):
        async with client.transaction() as tx:
            for name in "ab":
                await tx.keyspace(name).put("k", b"new")

    async def pause_coordinator():
        task = asyncio.ensure_future(transfer(client))
        while not (found := [each for each in machines if each.node.transaction_coordinators._running]):  # noqa: ASYNC110
            await asyncio.sleep(0.0001)
        cluster.pause(found[0].name)
        task.cancel()
        return found[0], found[0].now

    with SimCluster(3, seed=1) as cluster:
        db, client, machines = cluster.client(), cluster.async_client(), cluster._cluster.up()
        for name in "ab":
            db.create_keyspace(name, partitions=1)
        cluster.sleep(3)
        paused, paused_at = cluster.run(pause_coordinator())
        cluster.sleep(10)
        for node in cluster.nodes:
            cluster.inject(ClockJump(node, 8 * 86_400_000))
        for name in "ab" * 15:
            db.keyspace(name).put("other", b"v")
            cluster.sleep(0.5)
        paused.clock._base -= paused.now - paused_at  # the host has stopped its monotonic clock, too
        cluster.resume(paused.name)
        cluster.sleep(15)
        assert db.keyspace("a").get("k") == db.keyspace("b").get("k")


def test_a_multileader_watch_does_not_show_an_expired_value_beside_an_older_write_that_arrives_late():
    with SimCluster(3, mode="multileader", partitions=1) as cluster:
        near, far = cluster.client(near="n1"), cluster.client(near="n3")
        with near.watch() as events:
            cursor = events.cursor
        cluster.kill("n2")
        cluster.partition(["n1"], ["n3"])
        far.put("k", b"old")
        cluster.sleep(0.5)
        near.put("k", b"expires", ttl=1)
        cluster.sleep(5)
        cluster.heal()
        cluster.sleep(3)
        near.put("end", b"v")
        with near.watch(since=cursor) as events:
            *_, last = (event for event in takewhile(lambda event: event.key != b"end", events) if event.key)
        assert last.value == b"old"
