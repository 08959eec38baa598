"""Many documents in one call, and how few keys a write changes."""

from itertools import count

import pytest
from msgspec.structs import replace

from kvstore import AsyncTransaction, errors
from kvstore.testing import SimCluster
from tests.support.client.document_workload import User
from tests.support.client.past_claims import past_claims

NUMBERS = count()


@pytest.fixture(scope="module")
def cluster():
    with SimCluster(nodes=1, partitions=1) as cluster:
        yield cluster


@pytest.fixture
def db(cluster):
    with cluster.client() as client:
        yield client.space(f"{next(NUMBERS)}:")


@pytest.fixture
def users(db):
    users = db.documents("u/", User)
    users.create_index("name", unique=True)
    users.create_index("tags")
    return users


def versions(db, prefix):
    return {record.key: record.version for record in db.scan_records(prefix)}


def test_get_many_returns_the_existing_documents_by_the_given_keys(users):
    users.put_many([("a", User("Ada")), ("b", User("Bob"))])
    assert list(users.get_many(iter(["b", "x", "a"])).items()) == [("b", User("Bob")), ("a", User("Ada"))]


def test_put_many_writes_all_documents_but_the_failed_ones(users):
    users.put("a", User("Ada"))
    given = {"b": User("Bob"), "c": User("Ada"), "d": User("Bob"), "e": User("Eve")}
    with pytest.raises(errors.DuplicateValue, match=r"2 of 4 failed.*other keys were written") as refusal:
        users.put_many(given)

    assert {key: error.key for key, error in refusal.value.failed.items()} == {"c": b"a", "d": b"b"}
    assert list(users.page()) == [b"a", b"b", b"e"]


def test_put_many_writes_nothing_if_a_document_is_invalid_or_its_transaction_fails(db, users):
    with pytest.raises(errors.CodecError):
        users.put_many({"a": User("Ada"), "b": User(5)})
    with pytest.raises(errors.TransactionError), db.transaction() as tx, pytest.raises(errors.DuplicateValue):
        tx.documents("u/", User).put_many({"a": User("Ada"), "b": User("Ada")})
    assert users.count() == 0


def test_documents_may_exchange_their_unique_values_in_a_transaction(db, users):
    users.put_many({"a": User("Ada"), "b": User("Bob")})
    with db.transaction() as tx:
        tx.documents("u/", User).put_many({"a": User("Bob"), "b": User("Ada")})
    assert [*users.find(name="Ada"), *users.find(name="Bob")] == [b"b", b"a"]


def test_put_many_divides_what_exceeds_a_transaction(db, users):
    users.put_many({str(number): User(None, tags=[*map(str, range(2_600))]) for number in range(4)})
    assert users.count({"tags": "7"}) == 4


@pytest.mark.parametrize("unique", [False, True])
def test_put_many_and_a_backfill_commit_many_documents_at_once(db, unique, monkeypatch):
    commits = []

    async def commit(tx, plain=AsyncTransaction.commit):
        commits.append(tx.writes)
        await plain(tx)

    monkeypatch.setattr(AsyncTransaction, "commit", commit)
    users = db.documents("u/", User)
    users.put_many({str(number): User(str(number)) for number in range(250)})
    users.create_index("name", unique=unique)
    assert commits == [200, 50, 0, 1, 200, 50, 1]


def test_a_write_changes_only_the_entries_that_differ(db, users):
    users.put("a", User("Ada", tags=["cat", "dog"]))
    before = versions(db, "u/index/")
    users.update("a", lambda user: replace(user, city="Rome"))
    assert versions(db, "u/index/") == before

    users.update("a", lambda user: replace(user, tags=["cat", "owl"]))
    after = versions(db, "u/index/")
    assert (len(after), len(after.items() & before.items())) == (3, 2)


def test_a_put_adds_the_entries_that_a_plain_write_has_left_out(db, users):
    past_claims(db).put("u/doc/a", b'{"name": "Ada", "tags": ["cat"]}')
    users.put("a", users.get("a"))
    assert list(users.find(tags="cat")) == list(users.find(name="Ada")) == [b"a"]
