"""What a call or its space asks for takes effect, is reported, or is refused."""

import pytest

from kvstore import errors
from kvstore.client.ignored_options import warn_once
from kvstore.client.options import Options
from kvstore.client.records import WRITE_ACKS
from kvstore.testing import SimCluster


@pytest.fixture
def cluster():
    warn_once.cache_clear()
    with SimCluster(nodes=3) as cluster:
        yield cluster


@pytest.mark.parametrize("mode", ["leader-follower", "multi-leader", "leaderless"])
def test_a_watch_has_begun_when_the_blocking_call_returns(mode):
    with SimCluster(nodes=3, mode=mode) as cluster:
        db = cluster.client()
        events = db.watch("k", progress=5)
        db.put("k", b"1")
        assert next(events).value == b"1"
        events.close()


def test_a_watch_that_could_not_begin_does_not_begin_later_in_silence(cluster):
    db = cluster.client()
    events = db.keyspace("later").watch(progress=1)
    db.create_keyspace("later")
    with pytest.raises(errors.UnknownKeyspace):
        next(events)


def test_an_asyncio_watch_that_begins_late_says_so(cluster, caplog):
    async def main(db):
        late = db.watch(progress=1)
        prompt = db.watch(progress=1)
        await anext(prompt)
        assert "begins only now" not in caplog.text
        await anext(late)
        assert "begins only now" in caplog.text

    cluster.run(main(cluster.async_client()))


def test_a_snapshot_is_refused_by_calls_that_use_the_present(cluster):
    db = cluster.client()
    past = db.with_options(as_of=db.put("k", b"1"))
    for call in (past.transaction, lambda: past.watch(snapshot=True), lambda: past.delete_range("k", atomic=True)):
        with pytest.raises(errors.InvalidRequest, match="as_of"):
            call()
    assert db.get("k") == b"1"


def test_a_snapshot_is_reported_by_calls_that_read_no_values(cluster, caplog):
    db = cluster.client()
    past = db.with_options(as_of=db.put("k", b"1"))
    with past.lock("l"), past.watch("k") as events:
        db.put("k", b"2")
        assert next(events).value == b"2"
    assert caplog.text.count("as_of has no effect") == 2


def test_a_level_for_leaderless_writes_does_not_stop_locks_and_transactions(cluster, caplog):
    db = cluster.client().with_options(write="all")
    cluster.kill("n3")
    with db.lock("l"), db.transaction() as tx:
        tx.put("k", b"1")
    assert caplog.text.count("write=all has no effect") == 2


@pytest.mark.parametrize("own", [None, "leader"])
def test_locks_never_wait_for_the_leader_alone(cluster, own):
    db = cluster.client()
    info = db.alter_keyspace("default", acks="leader")
    assert Options().changed(acks=own).durable("locks").write_mode(info).acks == WRITE_ACKS["majority"]


@pytest.mark.parametrize("asked_by", ["space", "keyspace"])
def test_locks_and_transactions_wait_for_all_replicas_if_asked(cluster, asked_by):
    db = cluster.client()
    db.create_keyspace("strict", acks="all")
    strict = db.with_options(acks="all") if asked_by == "space" else db.keyspace("strict")
    with strict.lock("first"):
        pass
    cluster.kill(next(node.id for node in db.nodes() if node.id != db.where("k").leader))
    with db.lock("usual"), strict.with_options(acks="majority").lock("relaxed"):
        pass
    with pytest.raises((errors.OutcomeUnknown, errors.DeadlineExceeded)):
        strict.lock("second", timeout=3).acquire()
    with pytest.raises((errors.OutcomeUnknown, errors.DeadlineExceeded)):
        strict.run_transaction(lambda tx: tx.put("k", b"1"))


def test_settings_that_a_keyspace_does_not_get_are_reported_or_refused(cluster, caplog):
    db = cluster.client()
    db.create_keyspace("notes", mode="multileader", if_absent=True)
    assert "exists already" not in caplog.text
    db.create_keyspace("notes", mode="multileader", write_quorum=2, if_absent=True)
    assert "write_quorum=1, not 2" in caplog.text
    with pytest.raises(errors.InvalidRequest, match="write_quorum"):
        db.alter_keyspace("notes", acks="majority")


@pytest.mark.parametrize("mode", ["leader", "multileader", "leaderless"])
def test_a_level_of_all_replicas_never_succeeds_without_one_of_them(mode):
    with SimCluster(nodes=3, mode=mode, replicas=3) as cluster:
        db = cluster.client()
        db.put("k", b"1")
        cluster.kill("n3")
        for call in (
            lambda: db.get("k", read="all"),
            lambda: db.get_many(["k"], read="all"),
            lambda: list(db.scan(read="all")),
            lambda: db.put("k", b"2", write="all"),
            lambda: db.put_many({"k": b"2"}, acks="all"),
            lambda: db.delete("k", write=3),
            lambda: db.with_options(acks="all").increment("n"),
            lambda: db.with_options(acks="all").counter("c").add(),
        ):
            with pytest.raises(errors.KvError):
                call()
