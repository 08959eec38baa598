"""Programs list the keys that are in conflict, and scan past them."""

import pytest

from kvstore import codecs
from kvstore.errors import ConflictError, InvalidRequest
from kvstore.testing import SimCluster


@pytest.fixture(params=["leaderless", "multileader"])
def cluster(request):
    with SimCluster(3, mode=request.param, partitions=4) as cluster:
        yield cluster


def write_twice(cluster, *keys, values=(b"1", b"2")):
    db = cluster.client()
    for value in values:
        db.put_many(dict.fromkeys(keys, value))
    cluster.settle()
    return db


def in_conflict(db, *prefix, **options):
    return [record.key for record in db.scan_records(*prefix, siblings_only=True, **options)]


def test_the_error_of_a_scan_names_calls_that_go_on(cluster):
    cluster.client().put_many({"a": b"0", "c": b"0"})
    db = write_twice(cluster, "b")

    with pytest.raises(ConflictError, match=r"scan_records\(siblings_only=True\).*resolve\(.*resolver") as raised:
        list(db.scan())
    assert raised.value.key == b"b"
    assert [record.has_conflict for record in db.scan_records()] == [False, True, False]
    assert dict(db.scan(resolver=max)) == {b"a": b"0", b"b": b"2", b"c": b"0"}

    (record,) = db.scan_records(siblings_only=True)
    assert record == raised.value.record
    db.resolve(record, b"3")
    assert in_conflict(db) == []
    assert dict(db.scan()) == {b"a": b"0", b"b": b"3", b"c": b"0"}


def test_the_error_of_a_resolver_is_left_as_it_is(cluster):
    def refuse(values):
        raise ConflictError("ask a person")

    with pytest.raises(ConflictError, match="ask a person"):
        list(write_twice(cluster, "a").scan(resolver=refuse))


def test_the_limit_counts_only_keys_with_siblings_however_far_apart_they_are(cluster):
    cluster.client().put_many({f"k{number:03}": bytes(2_000) for number in range(400)})
    db = write_twice(cluster, "a", "k000+", "k001+", "k399+", "z")

    assert in_conflict(db, "k") == [b"k000+", b"k001+", b"k399+"]
    assert in_conflict(db, "k", limit=1) == [b"k000+"]
    assert in_conflict(db, "k", after="k001+", limit=1) == [b"k399+"]
    assert in_conflict(db, start="k001", end="k399") == [b"k001+"]
    with pytest.raises(InvalidRequest):
        in_conflict(db, limit=0)


def test_a_search_has_the_prefix_and_codec_of_its_space_but_not_its_resolver(cluster):
    cluster.client().put("order:0", b"no JSON")
    db = write_twice(cluster, "order:1", "other")

    orders = db.space("order:", codec=codecs.json).with_options(resolver="lww")
    (record,) = orders.scan_records(siblings_only=True)
    assert (record.key, sorted(each.value for each in record.siblings)) == (b"1", [1, 2])


def test_equal_siblings_are_listed_but_expired_ones_are_not(cluster):
    db = write_twice(cluster, "equal", values=(b"1", b"1"))
    db.put("expiring", b"1")
    db.put("expiring", b"2", ttl=30)
    assert [record.has_conflict for record in db.scan_records(siblings_only=True)] == [False, True]

    cluster.sleep(31)
    assert in_conflict(db) == [b"equal"]


def test_a_value_beside_a_concurrent_delete_is_not_listed(cluster):
    db = cluster.client()
    first = db.put("a", b"1")
    db.put("a", b"2", context=first)
    db.delete("a", context=first)
    assert (db.get("a"), in_conflict(db)) == (b"2", [])
