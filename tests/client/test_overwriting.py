"""`replace=True` overwrites a key in every mode, so one program runs on all of them."""

import logging

import pytest

from kvstore import codecs
from kvstore.client.values import added_siblings
from kvstore.errors import InvalidRequest, KvError, SiblingsExceeded
from kvstore.testing import SimCluster

WITHOUT_LEADER = ["multileader", "leaderless"]
MODES = ["leader", *WITHOUT_LEADER]


def in_batch(db, key, value, **options):
    with db.batch() as batch:
        batch.put(key, value, **options)


def among_many(db, key, value, **options):
    db.put_many({f"other:{number}": b"" for number in range(20)} | {key: value}, **options)


WAYS = [
    lambda db, key, value, **options: db.put(key, value, **options),
    lambda db, key, value, **options: db.write(key, value, **options),
    lambda db, key, value, **options: db.session().put(key, value, **options),
    lambda db, key, value, **options: db.put_many({key: value}, **options),
    among_many,
    in_batch,
]


def values(db, key="k"):
    return sorted(each.value for each in db.read(key).siblings)


class Shop:
    """An application that does not know the mode of its keyspace."""

    def __init__(self, db):
        self.prices = db.space("price:", codec=codecs.json)
        self.carts = db.space("cart:", codec=codecs.json)

    def set_prices(self, **prices):
        self.prices.put_many(prices, replace=True)

    def add(self, user, item):
        self.carts.put(user, [*self.carts.get(user, []), item], replace=True, ttl="30s")

    def check_out(self, user):
        total = sum(self.prices[item] for item in self.carts[user])
        in_batch(self.carts, user, [], replace=True)
        return total


@pytest.mark.parametrize("mode", MODES)
def test_one_application_runs_in_every_mode(mode):
    with SimCluster(3, mode=mode) as cluster:
        here, there = (Shop(cluster.client(near=node)) for node in (1, 3))
        here.set_prices(tea=1, jam=5)
        for _ in range(110):  # more than the limit of siblings
            here.add("ann", "tea")
        cluster.settle()
        cluster.kill(1)

        there.set_prices(tea=2)
        there.add("ann", "jam")
        there.add("bob", "jam")
        assert there.check_out("ann") == 225

        cluster.mend()
        cluster.sleep(31)
        assert dict(here.carts.scan()) == {b"ann": []}


@pytest.mark.parametrize("mode", MODES)
def test_each_way_replaces_all_values_and_none_returns_after_the_ttl(mode):
    with SimCluster(1, mode=mode) as cluster:
        db = cluster.client()
        for put in WAYS:
            for ttl in (None, 1):
                db.put("k", b"not JSON")
                db.put("k", b"admin")
                put(db, "k", b"guest", replace=True, ttl=ttl)
                assert values(db) == [b"guest"]
            cluster.sleep(2)
            assert db.get("k") is None

        db.put("k", b"not JSON")
        cluster.run(cluster.async_client().space(codec=codecs.json).put("k", 1, replace=True))
        assert values(db) == [b"1"]
        db.resolve("k", b"2")
        assert values(db) == [b"2"]
        with db.batch() as batch:
            batch.put("k", b"3", replace=True)
            batch.put("k", b"4")
        assert values(db) == [b"4"]

        for other in ({"if_absent": True}, {"if_version": db.read("none")}, {"context": db.read("k")}):
            for put in (WAYS[0], in_batch):
                with pytest.raises(InvalidRequest, match="leave one of them out"):
                    put(db, "k", b"5", replace=True, **other)


@pytest.mark.parametrize(
    ("settings", "level"),
    [({}, {}), ({"mode": "leaderless", "transactions": True}, {}), ({"mode": "multileader"}, {"level": "causal"})],
)
def test_a_transaction_takes_the_same_call(settings, level):
    with SimCluster(1, **settings) as cluster:
        db = cluster.client()
        db.put("k", b"old")
        db.run_transaction(lambda tx: tx.put("k", b"new", replace=True), **level)
        assert values(db) == [b"new"]


def test_a_concurrent_value_stays():
    with SimCluster(3, mode="multileader") as cluster:
        here, there = (cluster.client(near=node) for node in (1, 3))
        there.put("k", b"old", write="all")
        cluster.partition(3)
        here.put("k", b"here", replace=True)
        there.put("k", b"there", replace=True)
        cluster.heal()
        cluster.settle()
        assert values(here) == [b"here", b"there"]


def test_nothing_is_written_if_the_read_fails():
    with SimCluster(3, mode="leaderless") as cluster:
        db = cluster.client(timeout=1).with_options(write=1)
        db.put("k", b"old", write="all")
        cluster.kill(2, 3)
        for put in WAYS:
            with pytest.raises(KvError) as caught:
                put(db.with_options(read=2), "k", b"new", replace=True)  # a session would otherwise need one replica
            assert not caught.value.maybe_applied
        assert db.get("k", read=1) == b"old"


@pytest.mark.parametrize("mode", WITHOUT_LEADER)
def test_plain_puts_are_logged_once_and_the_advice_works(mode, caplog, monkeypatch):
    monkeypatch.setattr(added_siblings, "_keyspaces_with_siblings", set())
    caplog.set_level(logging.WARNING, "kvstore.client.siblings")
    with SimCluster(1, mode=mode) as cluster:
        db = cluster.client()
        db.put("k", b"deleted")
        db.delete("k")
        db.put("k", b"expired", ttl=1)
        cluster.sleep(2)
        first = db.put("k", b"a")
        db.put("k", b"b", context=first)
        db.put("k", b"concurrent", context=first)
        assert not caplog.messages

        with pytest.raises(SiblingsExceeded, match="replace=True"):
            for _ in range(101):
                db.put("k", b"same")
        (message,) = caplog.messages
        assert "replace=True" in message

        db.put("k", b"one", replace=True)
        assert values(db) == [b"one"]
