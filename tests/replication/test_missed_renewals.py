"""A replica that has missed a renewal hides the value, and no write there removes it."""

import pytest

from kvstore.client.aio.view import view_of
from kvstore.clocks.encoding import encode_context
from kvstore.core import format_levels
from kvstore.core.errors import PreconditionFailed
from kvstore.testing import SimCluster

MODES = ["leaderless", "multileader"]


def small_quorums(mode, conflicts="siblings"):
    quorums = {"read_quorum": 1, "write_quorum": 1} if mode == "leaderless" else {}
    return SimCluster(mode=mode, conflicts=conflicts, partitions=1, **quorums)


def put_often(db, key):
    for _ in range(15):
        db.put(key, b"jam")


def update_twice(db, key):
    db.update(key, lambda _: b"oil")
    db.update(key, lambda _: b"jam")


def put_after_scan(db, key):
    db.put(key, b"oil")
    (record,) = db.scan_records(key)
    db.put(key, b"jam", context=record)


def put_in_session(db, key):
    session = db.session()
    assert session.get(key) is None
    session.put(key, b"oil")
    db.session(session.token).put(key, b"jam")


def put_in_transaction(db, key):
    with db.transaction(level="causal") as tx:
        assert tx.get(key) is None
        tx.put(key, b"jam")


def resolve_siblings(db, key):
    db.put(key, b"oil")
    db.put(key, b"salt")
    db.resolve(db.read(key), b"jam")


def resolve_in_session(db, key):
    db.put(key, b"oil")
    db.put(key, b"salt")
    session = db.session()
    session.read(key)
    session.put(key, b"milk")
    session.put(key, b"jam")


def put_after_event(db, key):
    with db.watch(key) as events:
        db.put(key, b"oil")
        db.put(key, b"jam", context=next(events).version)


def delete_and_put(db, key):
    db.put(key, b"oil")
    db.delete(key)
    db.put(key, b"salt")
    with db.batch() as batch:
        batch.delete(key)
        batch.put(key, b"jam")


def delete_in_transaction(db, key):
    db.put(key, b"oil")
    with db.transaction(level="causal") as tx:
        tx.delete(key)
    db.put(key, b"jam")


def overwrite_with_short_lives(db, key):
    for _ in range(105):
        db.put(key, b"oil", ttl=0.001, replace=True)
    db.put(key, b"jam", replace=True)


@pytest.mark.parametrize("conflicts", ["siblings", "merge:lines@1"])
@pytest.mark.parametrize("mode", MODES)
def test_writes_at_a_replica_that_is_cut_off_leave_a_renewed_value(mode, conflicts):
    writes = [put_often, update_twice, put_after_scan, put_in_session, resolve_siblings, resolve_in_session]
    writes += [put_after_event, delete_and_put]
    writes += [put_in_transaction, delete_in_transaction] if mode == "multileader" else []
    # The value is from the replica that is cut off, or from another one.
    cases = {f"{write.__name__} {node}": (write, node) for write in writes for node in (1, 3)}
    cases["short lives"] = (overwrite_with_short_lives, 3)

    with small_quorums(mode, conflicts) as cluster:
        clients = {node: cluster.client(near=node) for node in (1, 3)}
        for key, (_, node) in cases.items():
            clients[node].put(key, b"tea", ttl=8, write="all")
        cluster.partition(["n3"])
        assert all(clients[1].persist(key) for key in cases)
        cluster.sleep(30)

        for key, (write, _) in cases.items():
            write(clients[3], key)
        cluster.heal()
        cluster.settle()

        for db in clients.values():
            found = {key: {line for each in db.read(key).siblings for line in each.value.split()} for key in cases}
            assert found == {key: {b"tea", b"jam"} for key in cases}


@pytest.mark.parametrize("mode", MODES)
def test_a_write_removes_what_its_writer_has_seen_whatever_its_replica_hides(mode):
    with small_quorums(mode) as cluster:
        here, there = cluster.client(near=1), cluster.client(near=3)
        there.put_many({"seen": b"tea", "unseen": b"tea"}, ttl=3, write="all")
        cluster.partition(["n3"])
        assert here.persist("seen") and here.persist("unseen")
        cluster.sleep(5)

        there.put("seen", b"jam", context=here.read("seen"))
        before_renewal = there.put("unseen", b"oil")
        cluster.heal()
        cluster.settle()
        there.put("unseen", b"jam", context=before_renewal)
        cluster.settle()

        assert here.get("seen") == b"jam"
        assert [each.value for each in here.read("unseen").siblings] == [b"tea", b"jam"]


def miss_renewals(cluster, keys, renewed, later):
    """Put values at n3, which misses a `persist` before the later ones. Return its client, which is still cut off."""
    db = cluster.client(near=3)
    for key in keys:
        for value in renewed:
            db.put(key, value, ttl=3, write="all")
    cluster.partition(["n3"])
    assert all(cluster.client(near=1).persist(key) for key in keys)
    cluster.sleep(5)

    for key in keys:
        for value in later:
            db.put(key, value)
    return db


def lines_of(db, key):
    return {line for each in db.read(key).siblings for line in each.value.split()}


@pytest.mark.detects("contexts-have-gaps")
@pytest.mark.parametrize("writer", [1, 3])
@pytest.mark.parametrize("conflicts", ["siblings", "merge:lines@1"])
@pytest.mark.parametrize("mode", MODES)
def test_a_renewal_between_a_read_of_siblings_and_its_write_is_kept(mode, conflicts, writer):
    with small_quorums(mode, conflicts) as cluster:
        keys = ["put", "delete", "session"]
        there = miss_renewals(cluster, keys, [b"tea", b"rum"], [b"oil", b"salt", b"milk"])
        tokens = {key: str(there.read(key).version) for key in keys}
        session = there.session()
        session.read("session")
        cluster.heal()
        cluster.settle()

        db = cluster.client(near=writer)
        db.put("put", b"jam", context=tokens["put"])
        db.delete("delete", context=tokens["delete"])
        session = db.session(session.token)
        session.put("session", b"ham")
        session.put("session", b"jam")
        cluster.settle()

        assert lines_of(db, "delete") == {b"tea", b"rum"}
        assert lines_of(db, "put") == lines_of(db, "session") == {b"tea", b"rum", b"jam"}

        session.read("session")
        session.put("session", b"last")
        cluster.settle()
        assert lines_of(db, "session") == {b"last"}


@pytest.mark.parametrize("mode", MODES)
def test_a_write_replaces_the_siblings_on_both_sides_of_hidden_values(mode):
    with small_quorums(mode) as cluster:
        db = cluster.client(near=3)
        for value, ttl in [(b"oil", None), (b"tea", 3), (b"salt", None), (b"rum", 3), (b"milk", None)]:
            db.put("cart", value, ttl=ttl, write="all")
        cluster.partition(["n3"])
        assert cluster.client(near=1).persist("cart")
        cluster.sleep(5)
        record = db.read("cart")
        cluster.heal()
        cluster.settle()

        db.resolve(record, b"jam")
        cluster.settle()
        assert lines_of(db, "cart") == {b"tea", b"rum", b"jam"}


@pytest.mark.parametrize("conflicts", ["siblings", "merge:lines@1"])
def test_a_condition_notices_a_renewal_beside_siblings(conflicts):
    with small_quorums("multileader", conflicts) as cluster:
        db = miss_renewals(cluster, ["met", "unmet"], [b"tea"], [b"oil", b"salt"])
        versions = {key: db.read(key).version for key in ("met", "unmet")}
        db.put("met", b"jam", if_version=versions["met"], level="causal")
        cluster.heal()
        cluster.settle()

        with pytest.raises(PreconditionFailed):
            db.put("unmet", b"jam", if_version=versions["unmet"], level="causal")
        assert lines_of(db, "met") == {b"tea", b"jam"}


@pytest.mark.detects("writes-leave-hidden-values")
@pytest.mark.parametrize("conflicts", ["siblings", "merge:lines@1"])
@pytest.mark.parametrize("mode", MODES)
def test_during_an_upgrade_a_context_has_no_gap_and_the_replica_keeps_the_hidden_value(mode, conflicts, monkeypatch):
    monkeypatch.setattr(format_levels, "NEWEST_LEVEL", format_levels.CONTEXT_GAPS.level - 1)
    with small_quorums(mode, conflicts) as cluster:
        db = miss_renewals(cluster, ["cart"], [b"tea"], [b"oil", b"salt"])
        version = db.read("cart").version
        assert version.context == encode_context(version.seen)

        db.put("cart", b"jam", context=version)
        cluster.heal()
        cluster.settle()
        assert lines_of(db, "cart") == {b"tea", b"jam"}


@pytest.mark.detects("hidden-values-stay-together")
@pytest.mark.parametrize("mode", MODES)
def test_values_from_before_an_outage_stay_however_many_expire_during_it(mode):
    values = {b"%d" % number for number in range(40)}
    with small_quorums(mode) as cluster:
        db = cluster.client(near=3)
        for value in sorted(values):
            db.put("cart", value, ttl=20, write="all")
        cluster.partition(["n3"])
        assert cluster.client(near=1).persist("cart")

        for _ in range(80):
            db.put("cart", b"oil", ttl=0.05)
            cluster.sleep(0.5)
        cluster.heal()
        cluster.settle()
        assert lines_of(db, "cart") == values


@pytest.mark.parametrize("writer", [1, 3])
@pytest.mark.parametrize("mode", MODES)
def test_the_version_of_a_put_beside_a_hidden_value_is_that_of_its_reads_and_its_event(mode, writer):
    with SimCluster(mode=mode, partitions=1) as cluster:
        db = cluster.client(near=1)
        expired = cluster.client(near=writer).put("report", b"old", ttl=1)
        cluster.sleep(2)
        with db.watch("report") as events:
            mine = db.put("report", b"new")
            event = next(events)
        early = db.read("report").version
        cluster.sleep(15)
        late = db.read("report").version

        assert len({mine, event.version, early, late}) == 1 and mine <= late <= mine
        assert str(mine) == str(event.version) and late != expired
        db.put("report", b"other")
        assert db.read("report").version != mine


def test_no_put_waits_for_a_slow_replica_and_the_hidden_values_do_not_pile_up():
    with SimCluster(mode="leaderless", partitions=1) as cluster:
        db = cluster.client(near=1).with_options(timeout=0.3)
        cluster.slow(3, 400)
        for _ in range(24):
            db.put("page", b"", ttl=1)
            cluster.sleep(2)
        cluster.mend()

        async def stored_siblings(view):
            known, _ = await view.read_siblings(b"page", view.deadline(None))
            return known.siblings

        assert len(cluster.run(stored_siblings(view_of(cluster.async_client())))) < 16


@pytest.mark.parametrize("mode", MODES)
def test_large_hidden_values_do_not_fill_their_record(mode):
    with SimCluster(mode=mode, partitions=1) as cluster:
        db = cluster.client(near=1)
        cluster.kill("n3")
        for _ in range(40):
            db.put("page", bytes(2**20), ttl=0.05)
            cluster.sleep(0.1)
        db.put("page", b"last")
        assert db.get("page") == b"last"


@pytest.mark.parametrize("mode", MODES)
def test_hidden_values_are_no_conflict_and_never_fill_a_key(mode):
    with SimCluster(mode=mode, partitions=1) as cluster:
        db = cluster.client(near=1)
        cluster.kill("n3")
        for _ in range(105):
            assert db.write("cache", b"old", ttl=0.05).receipt.siblings == 1
            cluster.sleep(0.1)

        resolve_siblings(db, "cache")
        record = db.read("cache")
        assert (record.value, record.receipt.siblings) == (b"jam", 1)


@pytest.mark.parametrize("sloppy", [False, True])
def test_a_read_covers_an_expired_value_if_it_cannot_have_missed_a_renewal(sloppy):
    with SimCluster(mode="leaderless", partitions=1, sloppy=sloppy) as cluster:
        db = cluster.client(near=1)
        expired = db.put("cache", b"old", ttl=0.05)
        cluster.sleep(0.1)
        db.put("cache", b"new")
        assert (db.read("cache").version > expired) is not sloppy


@pytest.mark.parametrize("mode", MODES)
def test_a_mirror_and_a_session_see_a_part_of_a_merged_value_expire(mode):
    with small_quorums(mode, "merge:lines@1") as cluster:
        db = cluster.client(near=1)
        db.put_many({"one": b"jam", "two": b"jam"})
        db.put("two", b"oil")
        db.put_many({"one": b"tea", "two": b"tea"}, ttl=1)
        session = db.session()

        with db.mirror() as mirror:
            assert mirror["two"] == session.get("two") == b"jam\noil\ntea\n"
            cluster.sleep(3)
            assert dict(session.scan()) == dict(mirror) == {b"one": b"jam", b"two": b"jam\noil\n"}


def test_a_late_watch_gets_the_puts_of_hidden_values():
    with SimCluster(mode="multileader", partitions=1) as cluster:
        db = cluster.client(near=1)
        with db.watch("cache") as watch:
            cursor = watch.cursor
        values = [b"tea", b"oil", b"jam"]
        for value in values:
            db.put("cache", value, ttl=0.05)
            cluster.sleep(0.1)

        with db.watch("cache", since=cursor) as watch:
            assert [next(watch).value for _ in values] == values
