"""`expire`, `persist` and `clear` keep the entries of all indexes in step."""

import asyncio
from collections import Counter
from datetime import timedelta
from itertools import count
from random import Random

import pytest

from kvstore import AsyncTransaction, errors
from kvstore.testing import SimCluster
from tests.support.client.document_workload import User, check_indexes, write_until

NUMBERS = count()


@pytest.fixture(scope="module")
def cluster():
    with SimCluster(nodes=1, partitions=2) as cluster:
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


def entry_expiries(db):
    return [record.expires for record in db.scan_records("u/index/")]


def test_entries_follow_the_expiry_of_their_document(cluster, db, users):
    users.put("a", User("Ada"), ttl=2)
    assert users.expire("a", "1h")
    margins = [expires - db.read("u/doc/a").expires for expires in entry_expiries(db)]
    assert len(margins) == 2 and all(timedelta(seconds=119) < each < timedelta(seconds=121) for each in margins)

    assert users.persist("a") and not users.persist("a")
    assert [db.read("u/doc/a").expires, *entry_expiries(db)] == [None] * 3

    assert users.expire("a", 2)
    cluster.sleep(3)
    assert users.find(name="Ada") == {}
    assert not users.expire("a", 2) and not users.persist("a")
    users.put("b", User("Ada"))


def test_expire_takes_a_condition_and_a_time_in_the_past_deletes(db, users):
    users.put("a", User("Ada"), ttl="1h")
    assert not users.expire("a", "2h", only="earlier")
    assert users.expire("a", "2h", only="later")
    assert users.expire("a", at=1)
    assert users.get("a") is None and entry_expiries(db) == []


def test_a_transaction_changes_the_expiry_of_its_own_write_and_survives_a_wrong_argument(db, users):
    with db.transaction() as tx:
        own = tx.documents("u/", User)
        own.put("a", User("Ada"), ttl=5)
        with pytest.raises(errors.InvalidRequest, match="either a ttl or"):
            own.expire("a")
        assert own.persist("a")
    assert [db.read("u/doc/a").expires, *entry_expiries(db)] == [None] * 3


def test_clear_deletes_all_documents_and_keeps_the_indexes(db, users):
    users.put_many({str(number): User(str(number)) for number in range(1_100)})
    assert (users.clear(), users.clear()) == (1_100, 0)
    assert list(db.scan("u/", keys_only=True)) == [b"u/indexes"]

    users.put("a", User("Ada"))
    with pytest.raises(errors.DuplicateValue):
        users.put("b", User("Ada"))


def test_clear_is_part_of_its_transaction(db, users):
    users.put("a", User("Ada"))
    with db.transaction() as tx:
        own = tx.documents("u/", User)
        own.put("b", User("Bob"))
        assert own.clear() == 2
        own.put("c", User("Ada"))
    assert list(users.page()) == list(users.find(name="Ada")) == [b"c"]


def test_an_interrupted_clear_says_how_many_documents_are_gone(users, monkeypatch):
    users.put_many({str(number): User(None) for number in range(250)})
    commits = count()

    async def commit(tx, plain=AsyncTransaction.commit):
        if tx.writes and next(commits):
            raise errors.PermissionDenied("the right has ended")
        await plain(tx)

    monkeypatch.setattr(AsyncTransaction, "commit", commit)
    with pytest.raises(errors.OutcomeUnknown, match="the right has ended") as error:
        users.clear()
    assert (error.value.facts["deleted"], users.count()) == (200, 50)


def test_clear_keeps_the_indexes_right_beside_writers(cluster):
    db, outcomes = cluster.async_client(), Counter()

    async def clear_beside_writers():
        users, done = db.documents("busy/", User), asyncio.Event()
        await users.create_index("name", unique=True)
        await users.create_index("city")
        writers = asyncio.gather(*(write_until(done, db, "busy/", Random(seed), outcomes) for seed in range(3)))

        for _ in range(10):
            await asyncio.sleep(0.2)
            outcomes["cleared"] += await users.clear()
        done.set()
        await writers
        await check_indexes(db, "busy/")

    cluster.run(clear_beside_writers())
    assert outcomes["cleared"] and outcomes["written"]
