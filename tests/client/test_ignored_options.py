"""What a call or its space asks for takes effect, or is refused."""

import pytest

from kvstore import errors
from kvstore.client.arguments.options import Options
from kvstore.client.values.records import WRITE_ACKS
from kvstore.testing import SimCluster


@pytest.fixture
def cluster():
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


def test_an_asyncio_watch_that_would_begin_late_is_refused(cluster):
    db = cluster.async_client()
    before_the_loop = db.watch(progress=1)

    async def main():
        late = db.watch(progress=1)
        with_snapshot = db.watch(snapshot=True)
        assert (await anext(db.watch(progress=1))).kind == "progress"

        async with db.watch() as entered:
            await db.put("k", b"1")
            assert (await anext(entered)).value == (await anext(with_snapshot)).value == b"1"

        for events in (late, late, before_the_loop):  # a second attempt would lack the put, too
            with pytest.raises(errors.InvalidRequest, match="async with"):
                await anext(events)

    cluster.run(main())


def test_a_snapshot_is_refused_by_calls_that_use_the_present(cluster):
    db = cluster.client()
    past = db.with_options(as_of=db.put("k", b"1"))
    for call in (past.transaction, lambda: past.watch(snapshot=True), lambda: past.delete_range("k", atomic=True)):
        with pytest.raises(errors.InvalidRequest, match="as_of"):
            call()
    assert db.get("k") == b"1"


RECIPES = ["lock", "election", "queue"]


@pytest.mark.parametrize("method", [*RECIPES, "lease", "watch", "mirror"])
def test_a_snapshot_is_refused_by_watches_and_recipes(cluster, method):
    db = cluster.client()
    past = db.with_options(as_of=db.put("k", b"1"))
    with pytest.raises(errors.InvalidRequest, match="as_of"):
        getattr(past, method)(5 if method == "lease" else "k")


@pytest.mark.parametrize("method", [*RECIPES, "lease"])
def test_a_level_for_leaderless_writes_is_refused_if_a_recipe_would_wait_for_fewer_replicas(cluster, method):
    db = cluster.client()
    argument = 5 if method == "lease" else "k"
    with pytest.raises(errors.ConsistencyNotSupported, match="acks='all'"):
        getattr(db.with_options(write="all"), method)(argument)

    for options in ({"write": "quorum"}, {"write": "all", "acks": "all"}):
        with db.with_options(**options).lock("l"):
            assert db.exists("l")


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


@pytest.mark.parametrize("mode", ["multileader", "leaderless"])
@pytest.mark.parametrize("history", ["history_seconds", "history_versions"])
def test_a_keyspace_without_a_leader_refuses_a_history(cluster, mode, history):
    db = cluster.client()
    with pytest.raises(errors.InvalidRequest, match="keeps no old versions"):
        db.create_keyspace("audit", mode=mode, **{history: 60})
    assert db.create_keyspace("audit", mode=mode, **{history: 0}).mode == mode


def test_a_multileader_keyspace_refuses_acks(cluster):
    db = cluster.client()
    db.create_keyspace("notes", mode="multileader")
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
