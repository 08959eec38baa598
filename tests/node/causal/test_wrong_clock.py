"""One node writes with a wrong clock that no peer could check. Expiry, other keyspaces and backups are unaffected."""

import pytest

from kvstore.core.errors import LockHeld
from kvstore.faults import ClockJump
from kvstore.testing import SimCluster

AHEAD_MS = 2 * 3_600_000
CAUSAL = ["multileader", "leaderless"]


@pytest.fixture
def cluster():
    with SimCluster(seed=1, partitions=2) as cluster:
        yield cluster


def write_with_a_fast_clock(cluster, site, *, restarts=True):
    cluster.sleep(3)
    cluster.partition(["n1"])
    if restarts:
        cluster.kill("n1")
    cluster.sleep(3)
    cluster.inject(ClockJump("n1", AHEAD_MS))
    if restarts:
        cluster.start("n1", wait=False)
    cluster.sleep(10)
    site.put("early", b"1", write="one")
    cluster.inject(ClockJump("n1", -AHEAD_MS))
    cluster.sleep(1)
    cluster.heal()
    cluster.sleep(10)


@pytest.mark.each_value_once
@pytest.mark.parametrize("mode", CAUSAL)
@pytest.mark.parametrize(("conflicts", "restarts"), [("siblings", True), ("lww", False)])
@pytest.mark.detects("future-stamps-expire-nothing")
@pytest.mark.usefixtures("followed_jumps")
def test_values_and_locks_expire_on_time(cluster, mode, conflicts, restarts):
    db = cluster.client(near="n1")
    db.create_keyspace("site", mode=mode, conflicts=conflicts, partitions=1)
    site = db.keyspace("site")
    for space in (db, site):
        space.put("hour", b"1", ttl="1h")
    db.lock("report", ttl=600).acquire()
    write_with_a_fast_clock(cluster, site, restarts=restarts)
    assert "writes to site have timestamps 119 minutes ahead" in str(db.status().nodes)
    for _ in range(2):
        for space in (db, site):
            space.put("seconds", b"1", ttl=3)
            assert space.get("seconds") == b"1"
        cluster.sleep(5)
        for node in cluster.nodes:
            for name in ("default", "site"):
                assert cluster.client(near=node).keyspace(name).get_many(["hour", "seconds"]) == {"hour": b"1"}
        with pytest.raises(LockHeld):
            cluster.client().lock("report", ttl=600).acquire()
        with db.transaction() as transaction:  # it begins at the latest timestamp that the client has seen
            assert transaction.get("hour") == b"1"
        for node in cluster.nodes:
            cluster.kill(node)
        for node in cluster.nodes:
            cluster.start(node, wait=False)
        cluster.sleep(5)


@pytest.mark.parametrize("mode", CAUSAL)
def test_watches_and_backups_have_the_later_writes(cluster, mode, tmp_path):
    db = cluster.client(near="n1")
    db.create_keyspace("site", mode=mode, conflicts="lww", partitions=1)
    site = db.keyspace("site")
    db.put("hour", b"1", ttl="1h")
    write_with_a_fast_clock(cluster, site)
    db.backup(tmp_path)
    with site.watch("later") as watch:
        site.put("later", b"2", ttl="1h")
        assert next(iter(watch)).value == b"2"
    db.backup(tmp_path, incremental=True)
    db.restore(tmp_path, replace=True)
    assert dict(site.scan()) == {b"early": b"1", b"later": b"2"}
    assert db.get("hour") == b"1"
    assert "minutes ahead" not in str(db.status().nodes)


@pytest.mark.parametrize("mode", ["leader", *CAUSAL])
def test_values_that_a_node_with_a_slow_clock_writes_do_not_expire_early(cluster, mode):
    cluster.inject(ClockJump("n1", -AHEAD_MS))
    cluster.sleep(120)
    db = cluster.client(near="n1")
    db.create_keyspace("site", mode=mode, partitions=4)
    db.keyspace("site").put_many({f"key:{number}": b"1" for number in range(20)}, ttl=60)
    cluster.inject(ClockJump("n1", AHEAD_MS))
    cluster.sleep(2)
    assert len(list(db.keyspace("site").scan())) == 20


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_a_group_with_one_replica_does_not_log_the_time_of_an_unchecked_clock(cluster, is_cut_off):
    db = cluster.client()
    db.create_keyspace("cache", replicas=1, partitions=8)
    cache = db.keyspace("cache")
    cache.put_many({f"key:{number}": b"1" for number in range(40)}, ttl="1h")
    cluster.sleep(3)
    cluster.kill("n1")
    if is_cut_off:
        cluster.partition(["n1"])
    cluster.inject(ClockJump("n1", AHEAD_MS))
    cluster.start("n1", wait=False)
    if is_cut_off:
        cluster.sleep(10)
        cluster.heal()
        cluster.sleep(3)
    cache.put_many({f"later:{number}": b"1" for number in range(40)})
    assert len(list(cache.scan("key:"))) == 40
