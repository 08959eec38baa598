"""A node whose clocks stood still during a pause does not write with the time from before it."""

import pytest

from kvstore.faults import Suspend
from kvstore.sim.scheduler import SimClock
from kvstore.testing import SimCluster

MODES = ["leaderless", "multileader"]
PAUSE_S = 20


@pytest.mark.detects("paused-nodes-wait-for-the-time")
@pytest.mark.parametrize("mode", MODES)
def test_a_value_that_is_written_right_after_each_pause_keeps_its_ttl(mode):
    with SimCluster(3, mode=mode, partitions=1) as cluster:
        db = cluster.client(near="n2")
        for key in ("first", "second", "third"):
            cluster.inject(Suspend("n1", stops_clocks=True))
            cluster.sleep(PAUSE_S)
            cluster.resume("n1")
            cluster.client(near="n1").put(key, b"", ttl=60)

            cluster.sleep(2)
            left = db.read(key).expires - cluster.utcnow()
            assert left.total_seconds() == pytest.approx(58, abs=1)


@pytest.mark.detects("paused-nodes-wait-for-the-time")
def test_a_write_right_after_a_pause_wins_against_one_during_it():
    with SimCluster(3, mode="leaderless", conflicts="lww", partitions=1) as cluster:
        db = cluster.client(near="n2")
        cluster.inject(Suspend("n1", stops_clocks=True))
        cluster.sleep(PAUSE_S)
        db.put("state", b"earlier")
        cluster.resume("n1")
        cluster.client(near="n1").put("state", b"later")

        cluster.settle()
        assert db.get("state") == b"later"


@pytest.mark.parametrize("mode", MODES)
def test_a_client_whose_clock_is_ahead_waits_once_and_does_not_prolong_its_values(mode, monkeypatch):
    with SimCluster(3, mode=mode, partitions=1) as cluster:
        monkeypatch.setattr(SimClock, "epoch", SimClock.epoch + 3_600 * 10**6)
        for node in cluster.nodes:
            cluster.shift_clock(node, -3_600)
        db = cluster.client(near="n1")
        db.put("code", b"4711", ttl=5)

        cluster.sleep(6)
        assert db.get("code") is None
        db.put("code", b"0815", timeout=0.2)
