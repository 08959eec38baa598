"""The list of consumer groups shows how far each is behind, before and after it loses events."""

from itertools import takewhile
from types import SimpleNamespace

import pytest
from pytest import approx

from kvstore.client.foundation import feeds
from kvstore.data_model.watch_groups import WATCH_GROUPS
from kvstore.testing import SimCluster

MODES = ["leader", "leaderless", "multileader"]
SHORT_LOGS = {
    "raft": {"log_entries_max": 16},
    "leaderless": {"log_bytes_max": 16_384},
    "multileader": {"log_bytes_max": 16_384},
    "storage": {"flush_interval_ms": 100},
}


def consume(db, group="mailer"):
    with db.watch(prefix="mail:", group=group, progress=1) as events:
        list(takewhile(lambda each: each.kind != "progress", events))


def only_group(db):
    (group,) = db.cluster.consumer_groups()
    return group


@pytest.mark.parametrize("ttl", [None, 5])
@pytest.mark.parametrize("mode", MODES)
def test_the_lag_is_the_age_of_the_oldest_unhandled_write_of_the_watched_keys(mode, ttl):
    with SimCluster(3, mode=mode, partitions=1) as cluster:
        db = cluster.client()
        assert db.cluster.consumer_groups() == []
        consume(db)
        db.put("other", b"")
        cluster.sleep(20)
        assert (only_group(db).lag_s, only_group(db).state) == (0, "stopped")

        db.put("mail:1", b"", ttl=ttl)
        cluster.sleep(65)
        db.put("mail:2", b"")
        cluster.kill("n3")
        cluster.sleep(5)
        group = only_group(db)
        assert (group.keyspace, group.name, group.state) == ("default", "mailer", "stopped")
        assert (group.lag_s, group.reach_s) == approx((70, 90), abs=3)

        consume(db)
        with db.watch(prefix="mail:", group="mailer"):
            group = only_group(db)
        assert (group.lag_ratio, len(group.consumers), group.state) == (0, 1, "running")


@pytest.mark.parametrize("mode", MODES)
def test_a_gap_is_shown_and_measuring_holds_no_log(mode):
    with SimCluster(1, mode=mode, partitions=1, feed_bytes_max=16_384, settings=SHORT_LOGS) as cluster:
        db = cluster.client()
        consume(db)
        for number in range(70):  # more than a log keeps, and less than a reader can hold
            db.put(f"mail:{number}", b"." * 1_000)
            cluster.sleep(3)
            group = only_group(db)
        assert (group.state, group.lag_ratio) == ("lost events", 1)
        assert 0 < group.reach_s < 200


@pytest.mark.parametrize("mode", MODES[1:])
def test_a_stopped_group_is_measured_after_a_split(mode):
    with SimCluster(3, mode=mode, partitions=1) as cluster:
        db = cluster.client()
        consume(db)
        db.put("mail:1", b"")
        written_at = cluster.now
        db.alter_keyspace("default", partitions=2)
        cluster.sleep(10)
        group = only_group(db)
        assert group.lag_s == approx(cluster.now - written_at, abs=1) and not group.has_gap


def test_a_group_with_unreadable_state_does_not_hide_the_others():
    with SimCluster(1) as cluster:
        db = cluster.client()
        consume(db, "a")
        consume(db, "b")
        state = db.keyspace(WATCH_GROUPS)
        state.put(next(each.key for each in state.scan_records() if b"/a/partition/" in each.key), b"nonsense")
        assert [each.state for each in db.cluster.consumer_groups()] == ["unknown", "stopped"]


WRITES = {
    "sibling": lambda db: db.put("mail:1", b"second"),
    "renewal": lambda db: db.expire("mail:1", "1h"),
    "delete": lambda db: db.delete("mail:1"),
    "counter": lambda db: db.counter("mail:1").add(1),
}


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("mode", MODES[1:])
def test_a_change_is_as_old_as_its_log_entry_and_not_as_its_values(mode, write):
    with SimCluster(1, mode=mode, partitions=1, conflicts="crdt" if write == "counter" else "siblings") as cluster:
        db = cluster.client()
        WRITES[write](db) if write == "counter" else db.put("mail:1", b"first", ttl="1h")
        cluster.sleep(100)
        consume(db)
        WRITES[write](db)
        cluster.sleep(20)
        assert only_group(db).lag_s == approx(20, abs=1)

        db.alter_keyspace("default", partitions=2)
        assert only_group(db).lag_s == approx(21, abs=2)


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.usefixtures("followed_jumps")
def test_a_lag_of_months_is_measured(mode, monkeypatch):
    with SimCluster(1) as cluster:
        db = cluster.client()
        db.create_keyspace("mails", mode=mode, partitions=1, feed_retention="365d")
        mails = db.keyspace("mails")
        for key in ("other", "mail:1", "mail:2"):
            if key == "mail:1":
                consume(mails)
            mails.put(key, b"")
            cluster.shift_clock("n1", 60 * 86_400)
            cluster.sleep(5)
        wall = cluster.utcnow().timestamp() + 180 * 86_400  # the clock of the client was not shifted
        monkeypatch.setattr(feeds, "clocks", SimpleNamespace(get=lambda: SimpleNamespace(wall=lambda: wall)))
        group = only_group(db)
        assert (group.lag_s / 86_400, group.reach_s / 86_400) == approx((120, 180), abs=0.01)


def test_only_the_first_group_waits_for_a_silent_replica():
    with SimCluster(3, mode="leaderless", partitions=1) as cluster:
        db = cluster.client(near="n1")
        for number in range(12):
            consume(db, f"group{number}")
        cluster.pause("n3")
        cluster.sleep(10)
        began = cluster.now
        assert [group.error for group in db.cluster.consumer_groups()] == [""] * 12
        assert cluster.now - began < 4


@pytest.mark.parametrize("mode", MODES)
def test_a_young_feed_is_measured_by_the_time_in_which_it_fills(mode):
    with SimCluster(1, mode=mode, partitions=1, feed_bytes_max=11_000_000, settings=SHORT_LOGS) as cluster:
        db = cluster.client()
        consume(db)
        for number in range(100):
            db.put(f"mail:{number}", b"." * 1_000)
        cluster.sleep(100)
        assert (only_group(db).state, only_group(db).lag_ratio) == ("stopped", approx(0.01, abs=0.003))

        db.alter_keyspace("default", feed_bytes_max=140_000)
        assert (only_group(db).state, only_group(db).lag_ratio) == ("at risk", approx(0.8, abs=0.18))
