"""The feed archives of a node have one size and one age."""

import pytest

from kvstore.core.errors import FeedCompacted
from kvstore.faults import ClockJump
from kvstore.testing import SimCluster
from tests.support.node.disks import table_bytes

BYTES_MAX = 100_000
SETTINGS = {"raft": {"log_entries_max": 16}, "storage": {"archive_bytes_max": BYTES_MAX, "flush_interval_ms": 100}}


def first_key(space, cursor):
    with space.watch(since=cursor) as events:
        return next(event.key for event in events if event.key)


@pytest.mark.usefixtures("followed_jumps")
def test_large_archives_give_way_to_small_ones_and_all_end_with_their_age():
    with SimCluster(1, partitions=1, settings=SETTINGS) as cluster:
        db, machine = cluster.client(), cluster._cluster.machines["n1"]
        spaces, cursors = [], []
        for number in range(6):
            db.create_keyspace(f"tenant{number}", partitions=1)
            spaces.append(db.keyspace(f"tenant{number}"))
            with spaces[-1].watch() as events:
                cursors.append(events.cursor)

        spaces[0].put("quiet", b"v")
        for _ in range(12):
            for space in spaces[1:]:
                space.put("key", bytes(10_000))
            for _ in range(30):
                db.put("busy", b"v")
            cluster.sleep(0.3)
        assert 0.8 * BYTES_MAX < table_bytes(machine, b"w") < 1.01 * BYTES_MAX
        assert first_key(spaces[0], cursors[0]) == b"quiet"
        with pytest.raises(FeedCompacted):
            first_key(spaces[1], cursors[1])

        cluster.kill("n1")
        cluster.start("n1")
        cluster.sleep(1)
        assert 0.8 * BYTES_MAX < db.status().nodes[0]["archive_bytes"] <= BYTES_MAX

        cluster.inject(ClockJump("n1", 31 * 86_400_000))
        cluster.sleep(3)
        assert table_bytes(machine, b"w") < 1_000 and db.status().nodes[0]["archive_bytes"] == 0
        with pytest.raises(FeedCompacted):
            first_key(spaces[0], cursors[0])
