"""`keyspace copy` carries the indexes of documents between a keyspace with a leader and one without."""

from dataclasses import dataclass

import pytest

from kvstore import Claim, errors
from kvstore.cli.copying.copier import Copier
from kvstore.testing import SimCluster
from tests.support.cli.real_client import command_line_on

PAIRS = [("leader", "leaderless"), ("leader", "multileader"), ("leaderless", "leader"), ("multileader", "leader")]
BOTH_WAYS = [PAIRS[0], PAIRS[-1]]


@dataclass
class Order:
    status: str
    day: int = 0


@pytest.fixture
def db():
    with SimCluster(seed=1, partitions=2) as cluster:
        yield cluster.client(timeout=30)


def orders_in(db, name):
    return db.keyspace(name).documents("orders/", Order)


def filled(db, mode, **settings):
    db.create_keyspace("old", mode=mode, partitions=2, **settings)
    orders = orders_in(db, "old")
    orders.create_index(("status", "-day"))
    orders.create_index("day")
    orders.put_many({"a": Order("open", 1), "b": Order("open", 2), "c": Order("done", 3)})
    return orders


def copy(db, mode, *options):
    return command_line_on(db)("keyspace", "copy", "old", "new", "--mode", mode, "--yes", *options, "-o", "table")


def newest_open(orders):
    return list(orders.page({"status": "open"}, order_by="-day"))


@pytest.mark.parametrize("modes", PAIRS, ids="-".join)
def test_each_copy_leaves_the_documents_and_indexes_of_the_source(db, modes):
    old, new = filled(db, modes[0], ttl="1d"), orders_in(db, "new")
    old.persist("a")
    db.keyspace("old").put("orders/indexes/mine", b"no catalog")
    done = copy(db, modes[1])
    assert done.code == 0 and "plain writes" not in done.text + done.err
    assert newest_open(new) == [b"b", b"a"] and list(new.find(day=3)) == [b"c"]
    assert [new.read(key).expires for key in "ab"] == [None, old.read("b").expires]
    assert "wrote 0, deleted 0" in copy(db, modes[1]).text

    old.delete("a")
    old.put("c", Order("open", 3))
    old.drop_index("day")
    assert copy(db, modes[1], "--replace").code == 0
    assert newest_open(old) == [b"c", b"b"] and db.keyspace("old").info().mode == modes[1]
    with pytest.raises(errors.InvalidRequest, match="create_index"):
        old.find(day=3)

    has_leader = modes[1] == "leader"
    assert db.keyspace("old").claims() == [Claim(b"orders/", "documents", is_checked=True)] * has_leader
    assert len(list(db.keyspace("old").scan())) == 4 + 2 * has_leader  # with one catalog, and entries for a leader


@pytest.mark.parametrize("modes", BOTH_WAYS, ids="-".join)
def test_a_collection_that_has_lost_its_last_index_has_none_in_the_target(db, modes):
    old = filled(db, modes[0])
    copy(db, modes[1])
    old.drop_index("day")
    old.drop_index(("status", "-day"))

    assert copy(db, modes[1]).code == 0 and not db.keyspace("new").claims()
    with pytest.raises(errors.InvalidRequest, match="create_index"):
        newest_open(orders_in(db, "new"))


@pytest.mark.parametrize("modes", BOTH_WAYS, ids="-".join)
def test_a_following_copy_answers_queries_and_gets_new_indexes(db, modes, monkeypatch):
    old = filled(db, modes[0])
    late = db.keyspace("old").documents("late/", Order)
    late.put("x", Order("open", 7))
    step = Copier.step
    seen = []

    def step_beside_application(copier):
        step(copier)
        if copier.has_caught_up and not seen:
            seen.append(newest_open(orders_in(db, "new")))
            late.create_index("day")
            old.put("c", Order("open", 3))
            copier.finish()

    monkeypatch.setattr(Copier, "step", step_beside_application)
    assert copy(db, modes[1], "--follow").code == 0
    assert [*seen, newest_open(orders_in(db, "new"))] == [[b"b", b"a"], [b"c", b"b", b"a"]]
    assert list(db.keyspace("new").documents("late/", Order).find(day=7)) == [b"x"]


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_unique_index_is_refused_before_the_target_is_created(db, mode):
    old = filled(db, "leader")
    old.drop_index("day")
    old.create_index("day", unique=True)

    done = copy(db, mode, "--replace")
    assert done.code == 2 and "unique index 'day'" in done.err and "drop_index" in done.err
    assert "new" not in [each.name for each in db.list_keyspaces()]


@pytest.mark.parametrize("key", ["orders/doc/text", "orders/dropped", "orders/index/mine"])
def test_a_key_that_a_collection_with_a_leader_cannot_have_stops_the_copy(db, key):
    filled(db, "leaderless")
    db.keyspace("old").put(key, b"no document")

    done = copy(db, "leader", "--replace")
    assert done.code == 2 and key in done.err and db.keyspace("old").get(key) == b"no document"


def test_the_resolved_value_of_a_conflict_is_indexed(db):
    filled(db, "multileader")
    db.keyspace("old").put("orders/doc/c", b'{"status": "open", "day": 9}')

    assert copy(db, "leader").code != 0
    assert copy(db, "leader", "--resolve", "lww").code == 0
    assert newest_open(orders_in(db, "new")) == [b"c", b"b", b"a"]
