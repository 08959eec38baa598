"""A node whose clocks stood still during a pause does not write with the time from before it."""

import pytest

from kvstore.client.rpc.dialler import Dialler
from kvstore.faults import Suspend
from kvstore.sim.scheduler import SimClock
from kvstore.testing import SimCluster

MODES = ["leaderless", "multileader"]
PAUSE_S = 20


@pytest.mark.detects("paused-nodes-wait-for-the-time")
@pytest.mark.parametrize("loses_heartbeats", [False, True])
@pytest.mark.parametrize("mode", MODES)
def test_a_value_that_is_written_right_after_each_pause_keeps_its_ttl(mode, loses_heartbeats):
    with SimCluster(3, mode=mode, partitions=1) as cluster:
        db = cluster.client(near="n2")
        for key in ("first", "second", "third"):
            cluster.inject(Suspend("n1", stops_clocks=True))
            if loses_heartbeats:
                cluster.partition(["n1"], ["n2", "n3"])
            cluster.sleep(PAUSE_S)
            cluster.heal()
            cluster.resume("n1")
            cluster.client(near="n1").put(key, b"", ttl=60)

            cluster.sleep(2)
            left = db.read(key).expires - cluster.utcnow()
            assert left.total_seconds() == pytest.approx(58, abs=1)


def ttl_left_after_pause(cluster, pause_s):
    """Pause n1, write there when it has run for a second, and return the seconds that n2 finds left of a minute."""
    db = cluster.client(near="n2")
    cluster.inject(Suspend("n1", stops_clocks=True))
    cluster.sleep(pause_s)
    cluster.resume("n1")
    cluster.sleep(1)

    cluster.client(near="n1").put("code", b"4711", ttl=60)
    return (db.read("code").expires - cluster.utcnow()).total_seconds()


@pytest.mark.detects("short-pauses-are-corrected")
@pytest.mark.parametrize("mode", MODES)
def test_a_pause_of_a_few_seconds_shortens_no_ttl(mode):
    with SimCluster(3, mode=mode, partitions=1) as cluster:
        assert ttl_left_after_pause(cluster, 8) == pytest.approx(60, abs=1)


@pytest.mark.detects("one-peer-shows-a-pause")
@pytest.mark.parametrize("mode", MODES)
def test_a_pause_shortens_no_ttl_while_another_node_is_down(mode, monkeypatch):
    monkeypatch.setattr(Dialler, "is_inside_node", True)
    with SimCluster(3, mode=mode, partitions=1) as cluster:
        cluster.kill("n3")
        assert ttl_left_after_pause(cluster, PAUSE_S) == pytest.approx(60, abs=1)


@pytest.mark.parametrize(("jump_s", "restarts"), [(8, False), (3_600, False), (3_600, True)])
def test_the_only_running_peer_shows_no_pause_by_a_jump_of_its_wall_clock(jump_s, restarts):
    with SimCluster(3, mode="leaderless", partitions=1) as cluster:
        cluster.kill("n3")
        if restarts:
            cluster.kill("n2")
        cluster.shift_clock("n2", jump_s)
        if restarts:
            cluster.start("n2")
        cluster.sleep(2)

        db = cluster.client(near="n1")
        db.put("code", b"4711", ttl=60)
        left = db.read("code").expires - cluster.utcnow()
        assert left.total_seconds() == pytest.approx(60, abs=1)


@pytest.mark.detects("new-processes-show-no-pause")
def test_a_peer_that_moves_to_a_machine_with_a_wrong_clock_and_a_longer_uptime_ends_no_value():
    with SimCluster(3, partitions=1) as cluster:
        db = cluster.client(near="n1")
        db.put("session", b"ada", ttl=600)
        cluster.kill("n2")
        cluster.shift_clock("n2", 3_600)
        cluster._cluster.machines["n2"].clock._base += 86_400 * 10**6
        cluster.start("n2")

        cluster.sleep(2)
        assert db.get("session") == b"ada"


@pytest.mark.parametrize("fast", ["n2", "n3"])
def test_a_pause_that_two_peers_show_counts_once(fast):
    with SimCluster(3, mode="leaderless", partitions=1) as cluster:
        cluster.shift_clock(fast, 8)
        cluster.sleep(2)
        cluster.inject(Suspend("n1", stops_clocks=True))
        cluster.partition(["n1"], ["n2", "n3"])
        cluster.sleep(PAUSE_S)
        cluster.heal()
        cluster.resume("n1")
        cluster.sleep(2)

        db = cluster.client(near="n1")
        db.put("code", b"4711", ttl=60)
        left = db.read("code").expires - cluster.utcnow()
        assert left.total_seconds() == pytest.approx(60, abs=1)


@pytest.mark.detects("waiting-heartbeats-correct-the-time", "writes-wait-for-new-heartbeats")
@pytest.mark.parametrize("has_clock", [True, False])
def test_a_write_right_after_a_pause_wins_against_one_during_it(has_clock, monkeypatch):
    monkeypatch.setattr(Dialler, "is_inside_node", not has_clock)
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
