"""A single node follows a clock that jumps ahead at once, because that is how a clock that was behind is corrected."""

from datetime import UTC, datetime, timedelta

import pytest
import time_machine

import kvstore
from kvstore.testing import SimCluster

JUMP_S = 7_200


def boot_and_correct(cluster, error_s):
    """Start the node with a wrong clock, write with that, and correct it."""
    cluster.kill("n1")
    cluster.shift_clock("n1", error_s)
    cluster.start("n1")
    cluster.client().put("visit", b"")
    cluster.shift_clock("n1", -error_s)
    cluster.sleep(1)


def restart(cluster):
    cluster.kill("n1")
    cluster.start("n1")


@pytest.mark.parametrize("event", [restart, SimCluster.add_node])
@pytest.mark.parametrize("mode", ["leader", "leaderless"])
def test_a_value_that_is_written_after_a_clock_was_set_forward_keeps_its_ttl(mode, event):
    with SimCluster(1, mode=mode) as cluster:
        boot_and_correct(cluster, -JUMP_S)
        db = cluster.client()
        db.put("session", b"ada", ttl=600)
        left = db.read("session").expires - cluster.utcnow()
        assert left.total_seconds() == pytest.approx(600, abs=1)

        event(cluster)
        assert db.get("session") == b"ada"


@pytest.mark.parametrize("mode", ["leader", "leaderless"])
def test_after_a_boot_with_a_clock_that_is_ahead_dates_hold_and_nothing_expired_returns(mode):
    with SimCluster(1, mode=mode) as cluster:
        boot_and_correct(cluster, JUMP_S)
        db = cluster.client()
        db.put("offer", b"")
        db.expire("offer", at=cluster.utcnow() + timedelta(hours=1))
        db.put("code", b"4711", ttl=2)
        cluster.sleep(4)
        assert db.get_many(["offer", "code"]) == {"offer": b""}

        restart(cluster)
        assert db.get_many(["offer", "code"]) == {"offer": b""}


def test_a_test_can_skip_time_in_a_simulated_cluster():
    with SimCluster(1) as cluster:
        db = cluster.client()
        db.put("session", b"ada", ttl=3_600)
        cluster.shift_clock("n1", JUMP_S)
        assert db.get("session") is None


def test_a_test_can_skip_time_in_an_embedded_database(tmp_path):
    with time_machine.travel(datetime.now(UTC)) as traveller, kvstore.open(tmp_path) as db:
        db.put("session", b"ada", ttl=3_600)
        traveller.shift(JUMP_S)
        assert db.get("session") is None
