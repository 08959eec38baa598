"""Documents and their indexes in a simulated cluster, and embedded."""

import asyncio
from itertools import count
from random import Random

import msgspec
import pytest

import kvstore
from kvstore import independent
from kvstore.core import errors
from kvstore.layers.documents import batches as document_batches
from kvstore.layers.documents import indexes as document_indexes
from kvstore.layers.documents import search as document_search
from kvstore.testing import SimCluster
from tests.support.client.document_workload import OldUser, User
from tests.support.client.past_claims import past_claims
from tests.support.seeds import heavy_after

NUMBERS = count()


@pytest.fixture(scope="module")
def cluster():
    with SimCluster(nodes=1, partitions=4) as cluster:
        yield cluster


@pytest.fixture
def db(cluster):
    with cluster.client() as client:
        yield client.space(f"{next(NUMBERS)}:")


@pytest.fixture
def users(db):
    users = db.documents("u/", User)
    users.create_index("name", unique=True)
    users.create_index("city")
    return users


def entries(db):
    return sorted(key for _, key in db.scan("u/index/"))


def matches(document, field, wanted):
    values = document.get(field, [])
    values = values if isinstance(values, list) else [values]
    return any(each == wanted and isinstance(each, bool) == isinstance(wanted, bool) for each in values)


@pytest.mark.parametrize("seed", heavy_after(1, range(20)))
def test_like_a_dictionary(db, seed):
    random, things, model, indexed = Random(seed), db.documents("u/", dict), {}, set()
    values = [1, 1.0, True, "1", None, "", "a/b", "a", "\0", "x" * 2000]
    keys = [b"a", b"/b", b"a/b", b"\0", b"\xff", b"k" * 400]
    things.create_index("id", unique=True)
    for _ in range(80):
        key, field, value, step = random.choice(keys), random.choice("ab"), random.choice(values), random.random()
        if step < 0.5:
            new = {"id": value, field: random.choice([random.choice(values), random.sample(values, 3)])}
            if value is not None and any(matches(model[other], "id", value) for other in model.keys() - {key}):
                with pytest.raises(errors.DuplicateValue):
                    things.put(key, new)
            else:
                things.put(key, new)
                model[key] = new
        elif step < 0.6:
            assert things.delete(key) == (model.pop(key, None) is not None)
        elif step < 0.7:
            (things.drop_index if field in indexed else things.create_index)(field)
            indexed ^= {field}
        for name in ["id", *sorted(indexed)]:
            expected = sorted(item for item in model.items() if matches(item[1], name, value))
            assert list(things.find(**{name: value}).items()) == expected
    for key in model:
        assert things.get(key) == model[key] and things.delete(key)
    assert entries(db) == []


def test_embedded(tmp_path, monkeypatch):
    monkeypatch.setattr(document_batches, "BATCH_KEYS", 4)
    monkeypatch.setattr(document_search, "ROUND_KEYS", 4)
    with kvstore.open(tmp_path) as db:
        users = db.documents("u/", User)
        for number in range(9):
            db.put(f"u/doc/{number}", b'{"name": "Ada", "tags": ["cat", "%d"]}' % number)
        users.create_index("tags")
        assert len(users.find(tags="cat")) == 9
        assert users.find(tags="7", name="Ada") == {b"7": User("Ada", tags=["cat", "7"])}
        assert users.find(tags="7", name="Eve") == {}


@pytest.mark.detects("unknown-fields-are-kept")
def test_an_old_writer_keeps_fields_and_indexes_that_it_does_not_know(db, users):
    old = db.documents("u/", OldUser)
    users.put("1", User("Ada", "Rome"))
    old.put("1", OldUser("Eve"))
    old.put("2", OldUser("Bob"))
    assert users.find(city="Rome") == {b"1": User("Eve", "Rome")}
    assert users.find(city="Oslo") == {b"2": User("Bob")}
    assert old.find(name="Eve") == {b"1": OldUser("Eve")}


@pytest.mark.detects("indexes-answer-only-what-they-list")
def test_an_index_with_another_default_does_not_answer_for_that_value(db, users):
    class Moved(msgspec.Struct):
        city: str = "Lima"

    db.documents("u/", OldUser).put("1", OldUser("Ada"))
    assert db.documents("u/", Moved).find(city="Oslo") == {}
    with pytest.raises(errors.InvalidRequest, match="default"):
        db.documents("u/", Moved).find(city="Lima")


def test_a_plain_put_gives_no_wrong_result_and_a_rebuild_indexes_it(db, users):
    users.put("1", User("Ada", "Rome"))
    users.put("2", User("Bob", "Rome"))
    past_claims(db).put_many({"u/doc/1": b'{"name": "Eve", "city": "Lima"}', "u/doc/2": b"no JSON"})
    assert users.find(name="Ada") == users.find(city="Rome") == users.find(city="Lima") == {}
    users.put("3", User("Ada"))
    users.create_index("city", rebuild=True)
    assert users.find(city="Lima") == {b"1": User("Eve", "Lima")}
    with pytest.raises(errors.CodecError):
        users.put("2", User("Bob"))
    assert users.delete("2")


@pytest.mark.detects("unfinished-indexes-do-not-answer")
def test_a_unique_index_over_duplicates_is_unfinished_until_they_are_gone(db):
    users = db.documents("u/", User)
    users.put("1", User("Ada"))
    users.put("2", User("Ada"))
    with pytest.raises(errors.DuplicateValue) as caught:
        users.create_index("name", unique=True)
    with pytest.raises(errors.InvalidRequest, match="finished"):
        users.find(name="Ada")
    users.delete(b"1" if caught.value.key == b"2" else b"2")
    assert entries(db) == [caught.value.key]
    users.create_index("name", unique=True)
    assert list(users.find(name="Ada")) == [caught.value.key]


def test_a_transaction_sees_its_documents_and_rolls_them_back(db, users):
    with db.transaction() as tx, independent():
        tx.documents("u/", User).put("1", User("Ada"))
        assert list(tx.documents("u/", User).find(city="Oslo")) == [b"1"]
        assert users.find(city="Oslo") == {}
        with pytest.raises(errors.InvalidRequest, match="outside"):
            tx.documents("u/", User).create_index("tags")
        tx.rollback()
    assert entries(db) == []


def test_a_failed_write_cannot_be_committed(db, users):
    users.put("1", User("Ada"))
    with pytest.raises(errors.TransactionError), db.transaction() as tx, pytest.raises(errors.DuplicateValue):
        tx.documents("u/", User).put("2", User("Ada"))
    assert users.get("2") is None


@pytest.mark.parametrize("level", ["serializable", "snapshot"])
@pytest.mark.parametrize("change", ["index", "name"])
@pytest.mark.detects("documents-conflict-with-new-indexes")
def test_a_write_conflicts_with_a_new_index_and_with_the_same_unique_value(db, users, level, change):
    with pytest.raises(errors.TransactionConflict), db.transaction(level=level) as tx, independent():
        tx.documents("u/", User).put("1", User("Ada", tags=["cat"]))
        users.create_index("tags") if change == "index" else users.put("2", User("Ada"))


def test_concurrent_writes_of_one_transaction_keep_a_value_unique(cluster):
    async def scenario(db):
        await db.documents("gather/", User).create_index("name", unique=True)
        users = db.transaction().documents("gather/", User)
        await users.get("1")  # fixes the snapshot, so that both writes proceed in step
        return await asyncio.gather(*(users.put(key, User("Ada")) for key in "12"), return_exceptions=True)

    first, second = cluster.run(scenario(cluster.async_client()))
    assert first is None and isinstance(second, errors.DuplicateValue)


def test_a_document_that_is_written_after_the_scan_of_a_build_is_indexed(cluster, monkeypatch):
    db = cluster.async_client()

    async def write(*arguments):
        await cluster.async_client().documents("late/", OldUser).put("2", OldUser("Bob"))

    cluster.run(db.documents("late/", User).put("1", User("Ada", "Rome")))
    monkeypatch.setattr(document_indexes, "_backfill", write)
    cluster.run(db.documents("late/", User).create_index("city"))
    assert cluster.run(db.documents("late/", User).find(city="Oslo")) == {b"2": User("Bob")}


@pytest.mark.detects("builds-finish-their-own-index")
def test_a_build_does_not_finish_an_index_that_was_dropped_and_created_again(cluster, monkeypatch):
    users, backfill = cluster.async_client().documents("again/", User), document_indexes._backfill

    async def replace_index(*arguments):
        monkeypatch.setattr(document_indexes, "_backfill", backfill)
        rival = cluster.async_client().documents("again/", User)
        await rival.drop_index("name")
        await rival.create_index("name")

    cluster.run(users.put("1", User("Ada")))
    monkeypatch.setattr(document_indexes, "_backfill", replace_index)
    with pytest.raises(errors.InvalidRequest, match="dropped"):
        cluster.run(users.create_index("name"))


@pytest.mark.detects("index-entries-outlive-documents")
def test_entries_expire_after_their_document(cluster, db, users):
    users.put("1", User("Ada", tags=["cat"]), ttl=2)
    users.put("2", User("Bob"), ttl=2)
    users.put("2", User("Bob"))
    users.create_index("tags")
    expires = db.read("u/doc/1").expires
    later = [(each.expires - expires).total_seconds() for each in db.scan_records("u/index/") if each.value == b"1"]
    assert len(later) == 3 and all(119 < seconds < 121 for seconds in later)
    assert all(each.expires is None for each in db.scan_records("u/index/") if each.value == b"2")
    cluster.sleep(3)
    assert list(users.find(city="Oslo")) == [b"2"]
    users.put("3", User("Ada"))


def test_the_default_ttl_of_a_keyspace_applies_to_documents_but_not_to_the_catalog(cluster):
    cluster.client().create_keyspace("brief", ttl=2, partitions=1)
    db = cluster.client().keyspace("brief")
    db.documents("u/", User).create_index("name")
    db.documents("u/", User).put("1", User("Ada"))
    assert db.read("u/indexes").expires is None
    (entry,) = db.scan_records("u/index/")
    assert (entry.expires - db.read("u/doc/1").expires).total_seconds() > 119


@pytest.mark.parametrize(("before", "after"), [(None, 2), (2, 0)])
def test_entries_outlive_documents_although_the_client_has_an_old_default_ttl(cluster, before, after):
    client, name = cluster.async_client(), f"altered{after}"
    stale = cluster.run(client.create_keyspace(name, ttl=before, partitions=1))
    cluster.run(client.alter_keyspace(name, ttl=after))
    db = client.keyspace(name)
    route = client._runtime.cluster_map.route(name)
    route.info = stale
    cluster.run(db.documents("u/", User).create_index("name"))
    cluster.run(db.documents("u/", User).put("1", User("Ada")))
    assert route.info is stale
    document, entry, catalog = cluster.client().keyspace(name).scan_records()
    assert catalog.expires is None and document.expires is not None
    assert entry.expires is None or (entry.expires - document.expires).total_seconds() > 119


def test_a_field_may_have_any_name(db):
    links = db.documents("u/", dict)
    links.create_index("self")
    links.put("1", {"self": "/1"})
    assert links.find(self="/1") == {b"1": {"self": "/1"}}


def test_mistakes_are_refused(db, users):
    for error, message, call in [
        (errors.InvalidRequest, "create_index", lambda: users.find(tags="cat")),
        (errors.InvalidRequest, "create_index", users.find),
        (errors.InvalidRequest, "'nmae'", lambda: users.find(city="Oslo", nmae="Ada")),
        (errors.InvalidRequest, "single values", lambda: users.find(city=["Oslo"])),
        (errors.InvalidRequest, "name of a field", lambda: db.documents("u/", dict).create_index(1)),
        (errors.InvalidRequest, "drop it first", lambda: users.create_index("name")),
        (errors.InvalidRequest, "as_of", lambda: db.with_options(as_of="1s").documents("u/", User)),
        (errors.KeyTooLarge, "at most 4", lambda: db.documents("v/", User).put("k" * 430, User("Ada"))),
        (errors.CodecError, "str", lambda: users.put("1", User(5))),
        (errors.InvalidRequest, "JSON objects", lambda: db.documents("u/", list)),
        (errors.InvalidRequest, "one type", lambda: db.documents("u/", User | None)),
    ]:
        with pytest.raises(error, match=message):
            call()
    assert list(db.scan(keys_only=True)) == [b"u/indexes"]
