"""What must stay bounded, or keep working, after many restarts and long times."""

from itertools import islice

import pytest

from kvstore.sim.faults import ClockJump
from kvstore.testing import SimCluster
from tests.node.leaderless.moving import Moving

MIB = 1 << 20
SMALL_LOGS = {"raft": {"log_bytes_max": MIB}, "multileader": {"log_bytes_max": 4 * MIB}}
MODES = {"leader": {}, "multileader": {"conflicts": "lww"}}


def log_bytes(machine):
    return sum(len(row) for _, row in machine.disk.engine.scan(b"l", b"m"))


@pytest.mark.parametrize("mode", MODES)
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
        in_memory = sum(len(record) for _, step in moving.host(new).replica.log._tail for _, record in step.records)
        assert in_memory < 3 * MIB and log_bytes(moving.simulator.machines[new]) < 3 * MIB
