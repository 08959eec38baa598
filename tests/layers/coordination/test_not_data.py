"""A lock or an election is not data: no read returns its holder, and no plain write ends it."""

import asyncio

import pytest

from kvstore import codecs
from kvstore.errors import LockHeld, LockLost, PreconditionFailed, WrongType
from kvstore.testing import SimCluster

ADVICE = r"holder\(\).*force_release\(\)"


@pytest.fixture
def cluster():
    with SimCluster(3) as running:
        yield running


@pytest.fixture
def db(cluster):
    return cluster.client()


def hold(db, name):
    lock = db.lock(name, ttl="1h", value=b"ada")
    lock.acquire()
    return lock


def present_record(db):
    with pytest.raises(PreconditionFailed) as refused:
        db.put("report", b"data", if_absent=True)
    return refused.value.current


def put_atomically(db):
    with db.batch(atomic=True) as batch:
        batch.put("report", b"data")


def put_with_others_in_transaction(tx):
    for key in ("a", "b", "c", "report"):
        tx.put(key, b"data")


READS = {
    "get": lambda db: db.get("report"),
    "read": lambda db: db.read("report"),
    "get_many": lambda db: db.get_many(["other", "report"]),
    "transaction": lambda db: db.run_transaction(lambda tx: tx.get("report")),
    "watch": lambda db: next(db.watch("report", snapshot=True)),
}
WRITES = {
    "put": lambda db: db.put("report", b"data"),
    "put with ttl": lambda db: db.put("report", b"data", ttl=1),
    "early answer": lambda db: db.put("report", b"data", acks="leader"),
    "condition": lambda db: db.put("report", b"data", if_version=present_record(db)),
    "delete with a condition": lambda db: db.delete("report", if_version=present_record(db)),
    "atomic batch": put_atomically,
    "update": lambda db: db.update("report", lambda _: b"data"),
    "delete": lambda db: db.delete("report"),
    "expire": lambda db: db.expire("report", 1),
    "persist": lambda db: db.persist("report"),
    "increment": lambda db: db.increment("report"),
    "transaction of puts": lambda db: db.run_transaction(put_with_others_in_transaction),
    "delete in transaction": lambda db: db.run_transaction(lambda tx: tx.delete("report")),
    "test and delete": lambda db: db.run_transaction(lambda tx: tx.read_stored("report") and tx.delete("report")),
    "expire in transaction": lambda db: db.run_transaction(lambda tx: tx.expire("report", 1)),
}


def test_a_read_names_the_call_for_the_holder(db):
    with db.lock("report", value=b"ada"):
        for read in READS.values():
            with pytest.raises(WrongType, match=ADVICE):
                read(db)
        assert db.exists("report") and db.lock("report").holder() == b"ada"

    assert db.get("report") is None and db.lock("report").holder() is None


@pytest.mark.detects("plain-writes-spare-locks")
def test_no_plain_write_replaces_or_ends_a_lock(cluster, db):
    lock = hold(db, "report")
    for name, write in WRITES.items():
        with pytest.raises(WrongType, match=ADVICE):
            write(db)
        assert db.lock("report").holder() == b"ada", name

    cluster.sleep(2)
    lock.release()
    assert list(db.scan()) == []


def test_the_other_keys_of_a_batch_are_written(db):
    hold(db, "key:7")
    with pytest.raises(WrongType) as refused:
        db.put_many({f"key:{number}": b"data" for number in range(40)})
    assert list(refused.value.failed) == ["key:7"] and len(list(db.scan())) == 39


@pytest.mark.detects("locks-in-progress-are-spared")
def test_a_put_right_behind_the_acquisition_is_refused(cluster):
    async def put_after(db, name, delay_s):
        await asyncio.sleep(delay_s)
        return await db.put(name, b"data")

    async def race():
        holder, writer = cluster.async_client(), cluster.async_client()
        for number in range(40):
            name = f"report:{number}"
            calls = holder.lock(name, ttl="1h").acquire(blocking=False), put_after(writer, name, number / 10_000)
            fence, written = await asyncio.gather(*calls, return_exceptions=True)
            assert bool(fence) == isinstance(written, WrongType)

    cluster.run(race())


def test_a_lock_is_protected_after_a_restart(cluster, db):
    lock = hold(db, "report")
    for node in cluster.nodes:
        cluster.stop(node)
    for node in cluster.nodes:
        cluster.start(node, wait=False)
    cluster.wait_ready()

    with pytest.raises(WrongType):
        db.put("report", b"data", timeout=30)
    lock.release()


def test_a_lock_is_protected_after_a_split(db):
    db.create_keyspace("jobs", partitions=1)
    jobs = db.keyspace("jobs")
    lock = hold(jobs, "report")
    list(db.splits.follow(db.splits.start("jobs", 4)))

    with pytest.raises(WrongType):
        jobs.put("report", b"data")
    lock.release()


def test_a_restored_lock_is_no_data_either(db, tmp_path):
    hold(db, "report")
    db.backup(tmp_path)
    db.restore(tmp_path, replace=True)

    for call in (READS["get"], WRITES["put"]):
        with pytest.raises(WrongType):
            call(db)
    assert db.lock("report").force_release()


def test_a_lock_that_has_expired_gives_way(cluster, db):
    db.lock("report", ttl=1).acquire()
    cluster.sleep(1.1)
    db.put("report", b"data")
    assert [record.value for record in db.history("report")] == [b"data"]


@pytest.mark.parametrize("atomic", [False, True])
def test_a_range_delete_skips_locks_and_elections(db, atomic):
    db.put_many({"cache:a": b"1", "cache:z": b"2"})
    with db.lock("cache:rebuild"), db.election("cache:warmer") as election:
        election.campaign(b"ada")
        assert db.delete_range("cache:", atomic=atomic) == 2

        assert not db.lock("cache:rebuild").acquire(blocking=False)
        assert db.election("cache:warmer").leader().value == b"ada"


def test_a_range_delete_skips_a_key_that_has_become_a_lock_since_its_scan(cluster, monkeypatch):
    monkeypatch.setattr("kvstore.client.aio.range_delete.STEP_KEYS", 2)
    holder, cleaner = cluster.async_client(), cluster.async_client()

    async def race():
        await holder.put_many({f"cache:{number:02}": b"" for number in range(100)})
        cleaning = asyncio.create_task(cleaner.delete_range("cache:"))
        while await holder.exists("cache:00"):
            pass

        assert await holder.delete("cache:99") and await holder.lock("cache:99", ttl="1h", value=b"ada").acquire()
        assert await cleaning == 99 and await holder.lock("cache:99").holder() == b"ada"

    cluster.run(race())


@pytest.mark.parametrize("limit", [None, 1, 2, 3, 4])
def test_scans_leave_locks_out_and_still_reach_their_limit(db, limit):
    numbers = db.space(codec=codecs.json)
    numbers.put_many({"c": 1, "e": 2, "h": 3})
    for name in "abdfgi":
        hold(db, name)

    expected = [(b"c", 1), (b"e", 2), (b"h", 3)][:limit]
    assert list(numbers.scan(limit=limit)) == expected
    assert list(numbers.scan(limit=limit, keys_only=True)) == [key for key, _ in expected]
    with numbers.transaction() as tx:
        assert list(tx.scan(limit=limit)) == expected
        tx.put("z", 4)  # the commit checks the range, which includes the locks


def test_a_watch_and_a_mirror_of_a_prefix_leave_locks_out(db):
    numbers = db.space(codec=codecs.json)
    lock = hold(db, "jobs/lock")
    with numbers.watch(prefix="jobs/", snapshot=True) as events:
        lock.renew()
        numbers.put("jobs/1", 1)
        assert next(event.key for event in events if event.key) == b"jobs/1"
    with numbers.mirror("jobs/") as mirror:
        assert list(mirror.values()) == [1]


def test_the_watch_of_one_key_ends_when_that_becomes_a_lock(db):
    with db.watch("report") as events:
        hold(db, "report")
        with pytest.raises(WrongType, match=ADVICE):
            next(events)


def test_a_value_that_looks_like_a_lock_stays_data(db):
    hold(db, "report")
    stored = db.space(codec=codecs.stored).get("report")
    db.put("copy", stored, ttl=60)
    assert list(db.scan()) == [(b"copy", stored)] and db.delete("copy")


def test_the_key_of_a_lease_stays_data(db):
    with db.lease() as lease:
        lease.put("services/1", b"10.0.0.1")
        assert db.get("services/1") == b"10.0.0.1"


def test_a_plain_value_and_a_lock_exclude_each_other(db):
    db.put("report", b"bob", if_absent=True, ttl="1h")  # as SET NX and the locks of 1.0 do
    with pytest.raises(LockHeld, match="by bob"):
        db.lock("report", timeout=0).acquire()
    with pytest.raises(WrongType, match="plain value"):
        db.lock("report").force_release()

    assert db.delete("report")
    with db.lock("report"), pytest.raises(PreconditionFailed):
        db.put("report", b"bob", if_absent=True, ttl="1h")


def test_force_release_ends_the_lock_of_another_holder(cluster, db):
    stuck = hold(cluster.client(), "report")
    assert db.lock("report").force_release() and not db.lock("report").force_release()

    with db.lock("report") as successor, pytest.raises(LockLost):
        assert successor.fence > stuck.fence
        stuck.renew()
