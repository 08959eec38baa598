"""With `lww`, a value that its successor's writer had not seen is in the ledger, even if one replica took both."""

import pytest

from kvstore.testing import SimCluster


@pytest.fixture(params=["multileader", "leaderless"])
def db(request):
    with SimCluster(1, partitions=1) as cluster:
        client = cluster.client()
        client.create_keyspace("notes", mode=request.param, conflicts="lww", partitions=1)
        yield client.keyspace("notes")


def lost_values(db):
    return sorted(each.value for each in db.conflicts.list())


@pytest.mark.detects("unseen-values-are-recorded")
@pytest.mark.parametrize("ttl", [None, "1h"])
def test_of_two_writes_after_one_read_the_first_is_a_lost_value(db, ttl):
    absent = db.read("key")
    db.put("key", b"added first", context=absent, ttl=ttl)
    db.put("key", b"added second", context=absent, ttl=ttl)

    present = db.read("key")
    db.put("key", b"changed first", context=present, ttl=ttl)
    db.put("key", b"changed second", context=present, ttl=ttl)
    assert db.get("key") == b"changed second"

    db.delete("key", context=present)
    assert db.get("key") is None
    assert lost_values(db) == [b"added first", b"changed first", b"changed second"]


def test_a_write_that_has_seen_the_value_or_names_none_loses_nothing(db):
    db.put("key", b"1")
    version = db.put("key", b"2")
    db.put("key", b"3", context=version)
    db.put("key", b"4", context=db.read("key"))
    db.put("key", b"5", replace=True)
    db.update("key", lambda value: value + b"!")
    db.delete("key")
    db.put("key", b"6", context=db.read("key"))
    assert lost_values(db) == []
