"""A key that has accepted its puts stays readable with a merge function, and no read keeps a node busy for long."""

import json

import pytest

from kvstore import merge_function
from kvstore.crdt.merge_functions import merger
from kvstore.errors import ConflictError, SiblingsExceeded
from kvstore.node.feeds import causal_feeds
from kvstore.testing import SimCluster

BOTH_MODES = pytest.mark.parametrize("mode", ["multileader", "leaderless"])
ITEMS = 400
calls = []


@merge_function("cart", form="json", samples=[{"milk": 1}, {"milk": 2, "tea": 1}])
def cart(one, other):
    calls.append(None)
    return {item: max(one.get(item, 0), other.get(item, 0)) for item in one | other}


@merge_function("tags", form="json", samples=[[1], [2, 3]])
def tags(one, other):
    """Compare each element with each other one."""
    return sorted(one + [new for new in other if not [old for old in one if old == new]])


@pytest.fixture
def small_budget(monkeypatch):
    """Let forty carts be as much work as a thousand usually are."""
    monkeypatch.setattr(merger, "STEPS_MAX", 4_000)


def cluster_of(mode, function=cart):
    return SimCluster(mode=mode, partitions=1, conflicts=f"merge:{function}", merge_functions=[function])


def cart_with(count):
    return {f"item-{number}": count for number in range(ITEMS)}


def put_carts(db, counts, **options):
    for count in counts:
        db.put("cart", json.dumps(cart_with(count)).encode(), **options)


@pytest.mark.detects("merges-continue")
@BOTH_MODES
def test_every_kind_of_read_merges_a_key_that_takes_several_turns(mode, small_budget):
    def restart():
        cluster.kill(*cluster.nodes)
        cluster.mend()
        cluster.settle()

    with cluster_of(mode) as cluster:
        db = cluster.client()
        with db.watch() as events:
            cursor = events.cursor
        put_carts(db, range(40))
        assert json.loads(db.get("cart")) == cart_with(39)

        restart()
        assert [json.loads(value) for _, value in db.scan()] == [cart_with(39)]

        restart()
        with db.watch(since=cursor, timeout=10) as events:
            assert any(json.loads(event.value) == cart_with(39) for event in events if event.key)

        restart()
        assert json.loads(db.update("cart", lambda value: value)) == cart_with(39)


@BOTH_MODES
def test_the_puts_of_both_sides_of_a_cut_are_merged(mode, small_budget):
    with cluster_of(mode) as cluster:
        london, tokyo = cluster.client(near="n1"), cluster.client(near="n3")
        cluster.partition(["n3"])
        put_carts(london, range(20))
        put_carts(tokyo, range(20, 40), write=1)
        cluster.heal()
        cluster.settle()

        assert json.loads(london.get("cart")) == cart_with(39)


def test_a_read_after_a_put_merges_only_a_few_values():
    with cluster_of("multileader") as cluster:
        db = cluster.client(near="n1")
        put_carts(db, range(64))
        db.get("cart")
        calls.clear()

        put_carts(db, [64])

        assert json.loads(db.get("cart")) == cart_with(64)
        assert len(calls) < 16


def test_a_node_answers_a_late_watch_after_it_has_merged_a_limited_number_of_bytes(monkeypatch):
    monkeypatch.setattr(causal_feeds, "READ_BYTES_MAX", 200_000)
    with cluster_of("multileader") as cluster:
        db = cluster.client(near="n1")
        with db.watch() as events:
            cursor = events.cursor
        put_carts(db, range(20))

        with db.watch(since=cursor) as events:
            assert len(next(events.batches(20))) < 10


def test_a_function_that_is_too_slow_for_two_halves_gets_smaller_values(small_budget):
    with cluster_of("multileader", tags) as cluster:
        db = cluster.client()
        for number in range(200):
            db.put("tags", b"[%d]" % number)

        assert json.loads(db.get("tags")) == list(range(200))


@pytest.mark.parametrize(
    "follow_advice",
    [
        lambda db: db.put("cart", b"{}", replace=True),
        lambda db: db.put("cart", b"{}", context=db.read("cart")),
        lambda db: db.update("cart", lambda _: b"{}"),
    ],
    ids=["replace", "context", "update"],
)
@BOTH_MODES
def test_each_step_of_the_error_at_the_size_limit_works(mode, follow_advice):
    with cluster_of(mode) as cluster:
        db = cluster.client()
        with pytest.raises(SiblingsExceeded, match=r"replace=True.*context=record.*`update`"):
            for count in range(10):
                db.put("cart", json.dumps({"x" * 1_000_000: count}).encode())

        follow_advice(db)
        db.put("cart", b'{"tea": 1}')

        assert json.loads(db.get("cart")) == {"tea": 1}


def test_values_that_are_too_large_for_the_function_can_be_replaced_as_the_error_says(small_budget):
    with cluster_of("multileader") as cluster:
        db = cluster.client()
        for first in (0, 3_000, 6_000):
            db.put("cart", json.dumps(dict.fromkeys(range(first, first + 3_000), 1)).encode())

        with pytest.raises(ConflictError, match=r"resolve\(record, value\)") as raised:
            db.get("cart")
        db.resolve(raised.value.record, b"{}")

        assert db.get("cart") == b"{}"
