"""A value expires at its date, whether the logs are ahead of right clocks, or the clocks are behind right logs."""

from datetime import UTC, datetime, timedelta

import pytest
import time_machine

import kvstore
from kvstore.testing import SimCluster

pytestmark = pytest.mark.usefixtures("followed_jumps")

HOUR_S = 3_600
YEAR = timedelta(days=365)
KEYS = [f"offer:{number}" for number in range(8)]


def shift(cluster, nodes, seconds):
    for node in nodes:
        cluster.shift_clock(node, seconds)
    cluster.sleep(32 if len(cluster.nodes) > 1 else 1)  # a peer takes half a minute to believe that a time was set back


def stamp_ahead(cluster, db, seconds):
    shift(cluster, cluster.nodes, seconds)
    db.put("visit", b"")
    shift(cluster, cluster.nodes, -seconds)


def expire_in_every_way(db, date):
    """Give keys a date by a call, and by commits in one partition, in one group and in two keyspaces."""
    db.expire(KEYS[0], at=date)
    db.transactional(lambda tx: tx.expire(KEYS[1], at=date))()
    db.transactional(lambda tx: [tx.expire(key, at=date) for key in KEYS[2:5]])()
    with db.transaction() as tx:
        tx.keyspace("other").put("visit", b"")
        for key in KEYS[5:]:
            tx.expire(key, at=date)


def client_with_keys(cluster):
    db = cluster.client()
    db.create_keyspace("other", replicas=1)
    db.put_many(dict.fromkeys(KEYS, b""))
    return db


def check_end(cluster, db, date, keys=KEYS, margin_s=1):
    cluster.sleep((date - cluster.utcnow()).total_seconds() - margin_s)
    assert list(db.get_many(keys)) == keys
    cluster.sleep(2 * margin_s)
    assert db.get_many(keys) == {}


@pytest.mark.detects("expiry-dates-follow-the-callers-clock")
@pytest.mark.parametrize(("nodes", "behind"), [(1, 1), (3, 2), (3, 3)])
def test_clocks_that_are_behind_their_logs_do_not_move_a_date(nodes, behind):
    with SimCluster(nodes, partitions=4) as cluster:
        db = client_with_keys(cluster)
        shift(cluster, cluster.nodes[:behind], -HOUR_S)
        date = cluster.utcnow() + timedelta(seconds=40)
        expire_in_every_way(db, date)

        shift(cluster, cluster.nodes[:behind], HOUR_S)
        check_end(cluster, db, date)


@pytest.mark.parametrize(("ahead_s", "left_s"), [(20, 10), (20, 60), (YEAR.total_seconds(), 10)])
def test_logs_that_are_ahead_do_not_reach_a_date_early(ahead_s, left_s):
    with SimCluster(1, partitions=4) as cluster:
        db = client_with_keys(cluster)
        stamp_ahead(cluster, db, ahead_s)
        date = cluster.utcnow() + timedelta(seconds=left_s)
        expire_in_every_way(db, date)
        check_end(cluster, db, date)


def test_a_date_after_the_clock_has_caught_up_stays_as_it_is():
    with SimCluster(1) as cluster:
        db = client_with_keys(cluster)
        stamp_ahead(cluster, db, HOUR_S)
        date = cluster.utcnow().replace(microsecond=0) + timedelta(days=2)
        db.expire(KEYS[0], at=date)
        assert db.read(KEYS[0]).expires == date


@pytest.mark.parametrize("age_s", [1, 30])
def test_a_restore_keeps_dates_that_are_in_the_time_of_the_logs(tmp_path, age_s):
    with SimCluster(1) as cluster:
        db = cluster.client()
        stamp_ahead(cluster, db, 25)
        db.put("session", b"", ttl=60)
        date = db.read("session").expires
        db.backup(tmp_path)

        cluster.sleep(age_s)
        db.restore(tmp_path, replace=True)
        assert db.read("session").expires == date


def test_a_restore_of_a_backup_from_before_the_wrong_clock_ends_nothing_early(tmp_path):
    with SimCluster(1) as cluster:
        db = cluster.client()
        date = cluster.utcnow() + timedelta(seconds=60)
        db.put("session", b"", ttl=60)
        db.backup(tmp_path)

        stamp_ahead(cluster, db, 25)
        db.restore(tmp_path, replace=True)
        check_end(cluster, db, date, ["session"])


def test_an_embedded_database_whose_clock_is_years_back_keeps_a_right_date(tmp_path):
    date = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    with kvstore.open(tmp_path) as db:
        db.put("offer", b"")

    with time_machine.travel(date - 3 * YEAR), kvstore.open(tmp_path) as db:
        db.expire("offer", at=date)
        assert db.read("offer").expires == date


@pytest.mark.parametrize(("ahead", "left"), [(timedelta(hours=2), timedelta(hours=3)), (YEAR, timedelta(hours=1))])
def test_an_embedded_database_whose_clock_was_ahead_reaches_no_date_early(tmp_path, ahead, left):
    with time_machine.travel(datetime.now(UTC) + ahead), kvstore.open(tmp_path) as db:
        db.put("offer", b"")

    with kvstore.open(tmp_path) as db:
        db.expire("offer", at=datetime.now(UTC) + left)
        db.put("visit", b"")
        assert db.read("offer").expires - db.read("visit").written > 0.9 * left
