"""After clocks that were ahead are corrected, values and locks in leader mode last as long as they should."""

from datetime import timedelta

import pytest

from kvstore.core import format_levels
from kvstore.testing import SimCluster

pytestmark = pytest.mark.usefixtures("followed_jumps")

JUMP_S = 7_200


def shift_all(cluster, seconds):
    for node in cluster.nodes:
        cluster.shift_clock(node, seconds)


def start(cluster, nodes):
    for node in nodes:
        cluster.start(node, wait=False)


def stamp_ahead(cluster):
    """Write with clocks that are ahead, correct them, and return a client."""
    db = cluster.client()
    shift_all(cluster, JUMP_S)
    cluster.sleep(1)
    db.put("visit", b"")
    shift_all(cluster, -JUMP_S)
    cluster.sleep(32 if len(cluster.nodes) > 1 else 1)  # a peer takes half a minute to believe that a time was set back
    return db


def times_ahead_s(db):
    return [node["time_ahead_ms"] / 1000 for node in db.status().nodes]


def check_end(cluster, db, key, end, late_s=1.5):
    cluster.sleep(end - 0.2 - cluster.now)
    assert db.get(key) is not None
    cluster.sleep(0.2 + late_s)
    assert db.get(key) is None


def check_ttl_of_ten_seconds(cluster, db):
    db.put("code", b"4711", ttl=10)
    check_end(cluster, db, "code", cluster.now + 10)


@pytest.mark.detects("time-does-not-stand-still")
@pytest.mark.parametrize("restarts", ["none", "in turn", "together"])
@pytest.mark.parametrize("nodes", [1, 3])
def test_values_expire_after_clocks_that_were_ahead_are_corrected(nodes, restarts):
    with SimCluster(nodes, partitions=1) as cluster:
        db = stamp_ahead(cluster)
        db.put("earlier", b"", ttl=30)
        end = cluster.now + 30
        cluster.sleep(10)

        for some in {"none": [], "in turn": [[each] for each in cluster.nodes], "together": [cluster.nodes]}[restarts]:
            cluster.kill(*some)
            start(cluster, some)
            cluster.wait_ready()
        check_end(cluster, db, "earlier", end, late_s=8)
        check_ttl_of_ten_seconds(cluster, db)
        assert times_ahead_s(db) == pytest.approx([JUMP_S] * nodes, abs=60)


@pytest.mark.detects("running-time-is-logged")
def test_a_restart_keeps_the_time_that_has_passed_without_writes():
    with SimCluster(1) as cluster:
        db = stamp_ahead(cluster)
        assert db.lock("job", ttl=5).acquire()
        db.put("session", b"", ttl=30)
        end = cluster.now + 30
        cluster.sleep(25)
        cluster.kill("n1")
        cluster.start("n1")
        check_end(cluster, db, "session", end, late_s=5)
        assert cluster.client().lock("job", ttl=5).acquire(blocking=False)


def test_a_change_of_leader_ends_nothing_early():
    with SimCluster(3, partitions=1) as cluster:
        db = stamp_ahead(cluster)
        for node in cluster.nodes:
            cluster.sleep(20)
            cluster.kill(node)
            cluster.start(node)
            db.put("session", b"", ttl=15)
            end = cluster.now + 15

            leader = db.where("session").leader
            cluster.kill(leader)
            assert db.get("session") == b""
            cluster.start(leader)
            check_end(cluster, db, "session", end, late_s=5)


@pytest.mark.detects("running-time-stops-without-logs")
def test_a_node_that_has_missed_an_outage_of_the_others_ends_nothing_early():
    with SimCluster(3, partitions=1) as cluster:
        db = stamp_ahead(cluster)
        cluster.pause("n3")
        cluster.kill("n1", "n2")
        cluster.sleep(60)
        start(cluster, ["n1", "n2"])
        cluster.sleep(5)

        db.put("session", b"", ttl=30)
        end = cluster.now + 30
        cluster.resume("n3")
        cluster.sleep(2)

        # Its time counts once it leads. Only it has the last write, so the remaining node cannot be elected.
        leader = db.where("session").leader
        follower = "n2" if leader == "n1" else "n1"
        cluster.kill(follower)
        db.put("visit", b"")
        cluster.kill(leader)
        start(cluster, [follower])
        db.put("visit", b"")
        check_end(cluster, db, "session", end, late_s=5)


@pytest.mark.detects("heartbeats-carry-the-running-time")
def test_clocks_that_are_corrected_one_by_one_end_nothing_early():
    with SimCluster(3, partitions=8) as cluster:
        db = cluster.client()
        keys = [f"session:{number}" for number in range(20)]
        shift_all(cluster, JUMP_S)
        cluster.sleep(1)
        db.put_many(dict.fromkeys(keys, b""))
        cluster.sleep(40)

        for node in cluster.nodes:
            cluster.kill(node)
            cluster.shift_clock(node, -JUMP_S)
            cluster.start(node)
            cluster.sleep(1)
        cluster.sleep(31)
        assert times_ahead_s(db) == pytest.approx([JUMP_S - 40] * 3, abs=10)  # it runs on from the last write

        db.put_many(dict.fromkeys(keys, b""), ttl=10)
        check_end(cluster, db, keys[0], cluster.now + 10)


@pytest.mark.detects("expiry-dates-follow-the-running-time")
@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_value_expires_at_its_date_by_the_wall_clock(in_transaction):
    with SimCluster(1) as cluster:
        db = stamp_ahead(cluster)
        db.put("count", b"1")
        date, end = cluster.utcnow() + timedelta(seconds=10), cluster.now + 10
        if in_transaction:
            db.transactional(lambda tx: tx.expire("count", at=date))()
        else:
            db.expire("count", at=date)

        db.transactional(lambda tx: tx.increment("count"))()  # it keeps the expiry
        check_end(cluster, db, "count", end)


def test_transactions_and_snapshots_work_across_nodes():
    with SimCluster(3, partitions=8) as cluster:
        db = stamp_ahead(cluster)
        keys = [f"account:{number}" for number in range(10)]
        for value in (b"1", b"2"):
            db.transactional(lambda tx, value=value: [tx.put(key, value) for key in keys])()
            cluster.sleep(12)
            assert db.transactional(lambda tx: tx.get_many(keys))() == dict.fromkeys(keys, value)
            assert db.get(keys[0], as_of=db.put(keys[-1], value)) == value


@pytest.mark.parametrize("nodes", [1, 3])
def test_the_status_shows_the_distance_until_the_wall_clock_has_caught_up(nodes):
    with SimCluster(nodes, partitions=1, settings={"limits": {"clock_ahead_ms_max": 1_000}}) as cluster:
        db = cluster.client()
        shift_all(cluster, 4)
        cluster.sleep(1)
        db.put("visit", b"")
        cluster.kill(*cluster.nodes)
        shift_all(cluster, -4)
        start(cluster, cluster.nodes)
        cluster.wait_ready()
        cluster.sleep(1)
        assert times_ahead_s(db) == pytest.approx([3] * nodes, abs=1.5)
        assert "s ahead of this clock" in str(db.status().nodes[0]["warnings"])

        cluster.sleep(85)
        assert times_ahead_s(db) == [0] * nodes
        assert "ahead" not in str(db.status().nodes[0]["warnings"])


def test_beside_nodes_of_the_last_release_the_time_stands_still_and_the_status_says_so(monkeypatch):
    monkeypatch.setattr(format_levels, "NEWEST_LEVEL", format_levels.RUNNING_TIME.level - 1)
    with SimCluster(1) as cluster:
        db = stamp_ahead(cluster)
        db.put("code", b"4711", ttl=1)
        cluster.sleep(5)
        assert db.get("code") == b"4711"
        assert "values and locks do not expire" in str(db.status().nodes[0]["warnings"])
