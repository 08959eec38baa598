"""`if_version=None`, the version of a missing key, requires that the key does not exist."""

import pytest

import kvstore
from kvstore.errors import InvalidRequest, PreconditionFailed, ValueTooLarge, WrongMode
from kvstore.testing import SimCluster

ADVICE = "for no condition, leave if_version out"


def in_batch(db, key, value, atomic=False, **options):
    with db.batch(atomic=atomic) as batch:
        batch.put(key, value, **options)


def delete_in_batch(db, key, **options):
    with db.batch() as batch:
        batch.delete(key, **options)


PUTS = {
    "put": lambda db, *pair, **options: db.put(*pair, **options),
    "write": lambda db, *pair, **options: db.write(*pair, **options),
    "batch": in_batch,
    "atomic": lambda db, *pair, **options: in_batch(db, *pair, atomic=True, **options),
}


@pytest.fixture
def db():
    with SimCluster(1, partitions=1) as cluster:
        yield cluster.client().space("seats/")


@pytest.mark.parametrize("put", PUTS.values(), ids=PUTS)
def test_only_one_of_two_readers_of_a_missing_key_writes_it(db, put):
    first, second = db.read("7"), db.read("7")
    put(db, "7", b"ada", if_version=first.version, ttl=60)
    with pytest.raises(PreconditionFailed, match=ADVICE) as refused:
        put(db, "7", b"bob", if_version=second.version)

    assert refused.value.current.key == b"7"
    assert db.get("7") == b"ada" and db.read("7").expires
    put(db, "7", b"eve")
    assert db.get("7") == b"eve"


def test_a_delete_spares_a_key_that_was_created_since_the_read(db):
    assert not db.delete("7", if_version=None) and not db.erase("7", if_version=None).found
    db.put("7", b"ada")
    for delete in (db.delete, db.erase, lambda key, **options: delete_in_batch(db, key, **options)):
        with pytest.raises(PreconditionFailed, match=ADVICE):
            delete("7", if_version=None)
    assert db.get("7") == b"ada"


@pytest.mark.parametrize(
    ("settings", "level"),
    [({"mode": "leaderless", "transactions": True}, None), ({"mode": "multileader"}, "causal")],
)
def test_it_is_a_condition_in_the_other_modes(settings, level):
    with SimCluster(1, partitions=1, **settings) as cluster:
        db = cluster.async_client()
        assert not cluster.run(db.delete("7", if_version=None, level=level))
        cluster.run(db.put("7", b"ada", if_version=None, level=level))

        with pytest.raises(PreconditionFailed, match=ADVICE):
            cluster.run(db.put("7", b"bob", if_version=None, level=level))
        with pytest.raises(PreconditionFailed, match=ADVICE):
            cluster.run(db.delete("7", if_version=None, level=level))
        assert cluster.run(db.get("7")) == b"ada"


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_mode_without_conditions_refuses_it(mode):
    with SimCluster(1, partitions=1, mode=mode) as cluster:
        db = cluster.client()
        for put in PUTS.values():
            for options in ({}, {"context": db.read("7")}):
                with pytest.raises(WrongMode, match=ADVICE):
                    put(db, "7", b"ada", if_version=None, **options)
        assert not db.exists("7")


def test_a_refused_combination_explains_it(db):
    for put in PUTS.values():
        with pytest.raises(InvalidRequest, match=ADVICE):
            put(db, "7", b"ada", if_version=None, replace=True)

    with pytest.raises(InvalidRequest, match=ADVICE), db.batch() as batch:
        batch.put("7", b"ada", if_version=None)
        batch.put("7", b"bob")
    assert not db.exists("7")


@pytest.mark.parametrize("put", PUTS.values(), ids=PUTS)
def test_other_errors_do_not_mention_it(db, put):
    put(db, "7", b"ada", if_version=None, if_absent=True)
    with pytest.raises(PreconditionFailed) as taken:
        put(db, "7", b"bob", if_version=None, if_absent=True)
    with pytest.raises(ValueTooLarge) as too_large:
        put(db, "8", bytes(db.info().value_bytes_max + 1), if_version=None)
    assert ADVICE not in f"{taken.value} {too_large.value}"


def test_an_embedded_database_has_the_same_condition(tmp_path):
    with kvstore.open(tmp_path / "data") as db:
        db.put("7", b"ada", if_version=None)
        with pytest.raises(PreconditionFailed, match=ADVICE):
            db.put("7", b"bob", if_version=None)
        assert db.get("7") == b"ada"
