"""A clock that jumps ahead on a single node, or on a majority, is followed unless the callers have the earlier time."""

from datetime import UTC, datetime, timedelta

import pytest
import time_machine

import kvstore
from kvstore.client.rpc.dialler import Dialler
from kvstore.clocks.held_jump import HOLD_MS
from kvstore.errors import NotReady
from kvstore.sim.scheduler import SimClock
from kvstore.testing import SimCluster

JUMP_S = 7_200
HOLD_S = HOLD_MS / 1000
MODES = ["leader", "leaderless", "multileader"]


def shift_all(cluster, seconds):
    for node in cluster.nodes:
        cluster.shift_clock(node, seconds)


def boot_and_correct(cluster, error_s):
    """Start the nodes with wrong clocks, write with these, and correct them."""
    cluster.kill(*cluster.nodes)
    shift_all(cluster, error_s)
    for node in cluster.nodes:
        cluster.start(node, wait=False)
    cluster.wait_ready()
    cluster.client().put("visit", b"")
    shift_all(cluster, -error_s)
    cluster.sleep(1)


def restart(cluster):
    cluster.kill("n1")
    cluster.start("n1")


def times_ahead_s(db):
    return [node["time_ahead_ms"] / 1000 for node in db.status().nodes]


# ── a jump that is wrong ──────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.detects("forward-jumps-are-held")
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_brief_jump_deletes_no_value_and_frees_no_lock(nodes):
    with SimCluster(nodes, partitions=1) as cluster:
        db = cluster.client()
        db.put("session", b"ada", ttl=3_600)
        db.lock("job", ttl=3_600).acquire()

        shift_all(cluster, JUMP_S)
        cluster.sleep(2)
        assert not cluster.client().lock("job", ttl=5).acquire(blocking=False)
        assert times_ahead_s(db) == pytest.approx([-JUMP_S] * nodes, abs=1)
        assert "jumped 7,200 s ahead" in str(db.status().nodes[0]["warnings"])

        shift_all(cluster, -JUMP_S)
        cluster.sleep(32 if nodes > 1 else 1)  # a peer takes half a minute to believe that a time was set back
        assert db.get("session") == b"ada"
        assert times_ahead_s(db) == [0] * nodes
        assert "ahead" not in str(db.status().nodes[0]["warnings"])


@pytest.mark.detects("callers-dispute-a-jump")
@pytest.mark.parametrize(("nodes", "mode"), [(1, "leader"), *((3, mode) for mode in MODES)])
def test_a_jump_that_one_write_has_disputed_stays_held_and_values_expire_on_time(nodes, mode):
    with SimCluster(nodes, mode=mode, partitions=1) as cluster:
        db = cluster.client()
        db.put("session", b"ada", ttl=3_600)
        shift_all(cluster, JUMP_S)
        cluster.sleep(1)
        db.put("code", b"4711", ttl=HOLD_S + 2)

        cluster.sleep(HOLD_S + 1)
        assert db.get("code") == b"4711"
        cluster.sleep(2)
        assert db.get_many(["session", "code"]) == {"session": b"ada"}


@pytest.mark.detects("readers-dispute-a-jump")
@pytest.mark.parametrize(("nodes", "mode"), [(1, "leader"), (3, "leaderless")])
def test_a_program_that_only_reads_keeps_its_values(nodes, mode):
    with SimCluster(nodes, mode=mode, partitions=1) as cluster:
        db = cluster.client()
        db.put("session", b"ada", ttl=3_600)
        shift_all(cluster, JUMP_S)
        for _ in range(3):
            cluster.sleep(HOLD_S / 2)
            assert db.get("session") == b"ada"


@pytest.mark.detects("fast-callers-confirm-no-long-jump")
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_client_whose_clock_is_a_minute_fast_does_not_confirm_a_jump_of_hours(nodes, monkeypatch):
    with SimCluster(nodes, partitions=1) as cluster:
        db = cluster.client()
        db.put("session", b"ada", ttl=3_600)
        db.lock("job", ttl=3_600).acquire()
        shift_all(cluster, JUMP_S)
        cluster.sleep(1)

        monkeypatch.setattr(SimClock, "epoch", SimClock.epoch + 60 * 10**6)
        assert db.get("session") == b"ada"
        assert not cluster.client().lock("job", ttl=5).acquire(blocking=False)


@pytest.mark.detects("inexact-callers-dispute-a-long-jump")
@pytest.mark.parametrize("error_s", [60, -60])
def test_a_client_whose_clock_is_a_minute_wrong_keeps_a_jump_of_hours_held(error_s, monkeypatch):
    with SimCluster(1) as cluster:
        db = cluster.client()
        db.put("session", b"ada", ttl=3_600)
        shift_all(cluster, JUMP_S)
        monkeypatch.setattr(SimClock, "epoch", SimClock.epoch + error_s * 10**6)

        for _ in range(3):
            cluster.sleep(HOLD_S / 2)
            assert db.get("session") == b"ada"


@pytest.mark.detects("callers-dispute-a-jump")
@pytest.mark.parametrize(("nodes", "mode"), [(1, "leader"), *((3, mode) for mode in MODES)])
def test_a_gateway_writes_with_the_time_that_the_python_clients_have(nodes, mode, monkeypatch):
    with SimCluster(nodes, mode=mode, partitions=1) as cluster:
        db = cluster.client()
        db.put("session", b"ada", ttl=3_600)
        shift_all(cluster, JUMP_S)
        cluster.sleep(1)
        db.put("visit", b"")
        cluster.sleep(5)

        monkeypatch.setattr(Dialler, "is_inside_node", True)  # as a gateway writes
        db.put("code", b"4711", ttl=600)
        left = db.read("code").expires - cluster.utcnow()
        assert left.total_seconds() == pytest.approx(600, abs=1)
        assert db.get("session") == b"ada"


@pytest.mark.detects("gateways-wait-for-a-dispute")
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_gateway_that_writes_first_after_a_jump_frees_no_lock(nodes, monkeypatch):
    with SimCluster(nodes, partitions=1) as cluster:
        db = cluster.client()
        db.lock("job", ttl=3_600).acquire()
        shift_all(cluster, JUMP_S)
        cluster.sleep(0.5)

        with monkeypatch.context() as gateway:
            gateway.setattr(Dialler, "is_inside_node", True)
            with pytest.raises(NotReady, match="jumped ahead"):
                db.put("visit", b"", timeout=1)
        assert not cluster.client().lock("job", ttl=5).acquire(blocking=False)


def test_a_transaction_across_nodes_does_not_end_the_hold():
    with SimCluster(3, partitions=8) as cluster:
        db = cluster.client()
        db.create_keyspace("other")
        cluster.sleep(5)  # the leaders spread over the nodes
        shift_all(cluster, JUMP_S)
        cluster.sleep(1)
        with db.transaction() as tx:
            for key in "abcdef":
                tx.put(key, b"")
                tx.keyspace("other").put(key, b"")
        cluster.sleep(3)
        assert times_ahead_s(db) == pytest.approx([-JUMP_S] * 3, abs=1)


# ── a jump that is right ──────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.detects("callers-confirm-a-jump")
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


@pytest.mark.parametrize("has_clock", [True, False])
@pytest.mark.parametrize("mode", MODES)
def test_the_first_write_after_a_correction_moves_the_whole_cluster(mode, has_clock, monkeypatch):
    with SimCluster(3, mode=mode, partitions=1) as cluster:
        boot_and_correct(cluster, -JUMP_S)
        db = cluster.client()
        assert max(times_ahead_s(db)) < 0
        monkeypatch.setattr(Dialler, "is_inside_node", not has_clock)  # as a gateway writes

        db.put("session", b"ada", ttl=600)
        left = db.read("session").expires - cluster.utcnow()
        assert left.total_seconds() == pytest.approx(600, abs=1)
        assert times_ahead_s(db) == [0, 0, 0]


@pytest.fixture
def resume_after_pause(monkeypatch):
    """Move the wall clocks of nodes and clients, as the end of a pause of their virtual machines does."""

    def resume(cluster):
        monkeypatch.setattr(SimClock, "epoch", SimClock.epoch + JUMP_S * 10**6)
        cluster.sleep(1)

    return resume


@pytest.mark.detects("callers-confirm-a-jump")
@pytest.mark.parametrize("read", [lambda db: db.get("session"), lambda db: list(db.scan())], ids=["get", "scan"])
@pytest.mark.parametrize(("nodes", "mode"), [(1, "leader"), *((3, mode) for mode in MODES)])
def test_the_first_read_after_a_pause_finds_no_expired_value(nodes, mode, read, resume_after_pause):
    with SimCluster(nodes, mode=mode, partitions=1) as cluster:
        db = cluster.client()
        db.put("session", b"ada", ttl=600)
        resume_after_pause(cluster)
        assert not read(db)


@pytest.mark.parametrize("has_clock", [True, False])
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_job_that_is_delayed_or_taken_after_a_pause_stays_hidden(nodes, has_clock, resume_after_pause, monkeypatch):
    with SimCluster(nodes, partitions=1) as cluster:
        mails, of_other_worker = (cluster.client().queue("mails") for _ in range(2))
        mails.put(b"welcome")
        monkeypatch.setattr(Dialler, "is_inside_node", not has_clock)

        resume_after_pause(cluster)
        job = mails.take(timeout=1)
        assert of_other_worker.take(timeout=1) is None
        job.finish()

        resume_after_pause(cluster)
        mails.put(b"reminder", delay=600)
        assert of_other_worker.take(timeout=1) is None


@pytest.mark.detects("gateways-wait-for-a-dispute")
def test_a_write_from_before_a_pause_gives_no_gateway_the_earlier_time(monkeypatch):
    with SimCluster(1) as cluster:
        db = cluster.client()
        cluster.shift_clock("n1", JUMP_S)
        db.put("visit", b"")  # it has the earlier time, as if it had waited during the pause

        with monkeypatch.context() as gateway:
            gateway.setattr(Dialler, "is_inside_node", True)
            with pytest.raises(NotReady, match="jumped ahead"):
                db.put("session", b"ada", ttl=600, timeout=1)


def test_a_read_of_a_recent_snapshot_confirms_a_jump(monkeypatch):
    with SimCluster(1) as cluster:
        boot_and_correct(cluster, -JUMP_S)
        monkeypatch.setattr(Dialler, "is_inside_node", True)  # it sends no time of its own
        assert cluster.client().get("visit", as_of=cluster.utcnow()) == b""


@pytest.mark.detects("waiting-reads-dispute-no-jump")
def test_a_jump_is_followed_if_no_caller_disputes_it():
    with SimCluster(1) as cluster:
        db = cluster.client()
        db.put("session", b"ada", ttl=3_600)
        cluster.shift_clock("n1", JUMP_S)
        cluster.sleep(1)
        assert db.get("session") == b"ada"  # this read may have waited during a pause of the node
        cluster.sleep(HOLD_S - 2)
        assert times_ahead_s(db) == pytest.approx([-JUMP_S], abs=1)
        cluster.sleep(2)
        assert db.get("session") is None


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


def test_a_test_can_skip_time_in_an_embedded_database(tmp_path):
    with time_machine.travel(datetime.now(UTC)) as traveller, kvstore.open(tmp_path) as db:
        db.put("session", b"ada", ttl=3_600)
        traveller.shift(JUMP_S)
        assert db.get("session") is None
