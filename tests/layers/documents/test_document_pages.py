"""Pages of documents, the choice of an index, and the conditional writes `update` and `put(if_absent=True)`."""

import asyncio
import threading
from itertools import count
from random import Random

import pytest
from msgspec.structs import replace

import kvstore
from kvstore import independent
from kvstore.core import errors
from kvstore.layers.documents import search as document_search
from kvstore.node.node import Node
from kvstore.node.step.requests import PageFound
from kvstore.testing import SimCluster
from tests.support.client.document_workload import CITIES, User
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
    users.create_index("tags")
    return users


def fill(db, documents):
    with db.transaction() as tx:
        for key, user in documents.items():
            tx.documents("u/", User).put(key, user)


def all_pages(users, where, limit):
    pages = [users.page(where, limit=limit)]
    while len(pages[-1]) == limit:
        pages.append(users.page(where, after=max(pages[-1]), limit=limit))
    return [pair for page in pages for pair in page.items()]


@pytest.mark.parametrize("seed", heavy_after(1, range(10)))
def test_pages_together_are_the_matching_documents_in_order(cluster, db, users, monkeypatch, seed):
    monkeypatch.setattr(document_search, "ROUND_KEYS", 3)
    random = Random(seed)
    model = {
        b"%02d" % number: User(random.choice([None, str(number)]), random.choice(CITIES), random.sample("abc", 2))
        for number in range(0, 60, 2)
    }
    fill(db, model)
    for number in range(1, 30, 2):  # their entries stay for two minutes
        users.put(b"%02d" % number, User(None, "Rome", ["a"]), ttl=1)
    cluster.sleep(2)

    def check(documents):
        named = next(user.name for user in model.values() if user.name)
        for where in ({}, {"city": "Rome"}, {"name": None}, {"name": named}, {"tags": "a", "city": "Rome"}):
            expected = [
                (key, user)
                for key, user in sorted(model.items())
                if all(each in (user.tags if name == "tags" else [getattr(user, name)]) for name, each in where.items())
            ]
            for limit in (1, 4, 100):
                assert all_pages(documents, where, limit) == expected
            assert not where or list(documents.find(**where).items()) == expected

    check(users)
    with db.transaction(strategy=random.choice(["optimistic", "pessimistic"])) as tx:
        inside = tx.documents("u/", User)
        model[b"05"] = User("new", "Rome", ["a"])
        inside.put("05", model[b"05"])
        inside.delete("00")
        del model[b"00"]
        check(inside)


def test_a_page_reads_no_more_in_a_larger_collection(db, users, monkeypatch):
    sent = []

    def step(node, now, events, plain=Node.step):
        effects = plain(node, now, events)
        sent.extend(len(answer.rows) for _, answer in effects.replies if isinstance(answer, PageFound))
        return effects

    def cost_of_pages():
        sent.clear()
        with db.transaction() as tx:
            before = tx.remaining().operations
            for where in (None, {"city": "Oslo"}):
                assert len(tx.documents("u/", User).page(where, after="0005", limit=5)) == 5
            return sum(sent), before - tx.remaining().operations

    monkeypatch.setattr(Node, "step", step)
    fill(db, {b"%04d" % number: User(None) for number in range(100)})
    small = cost_of_pages()
    fill(db, {b"%04d" % number: User(None) for number in range(100, 600)})
    assert cost_of_pages() == small


@pytest.mark.parametrize("order", [list, reversed])
def test_find_reads_the_most_selective_index_and_conflicts_only_there(db, users, order):
    fill(db, {b"%03d" % number: User(None, "Oslo", [str(number)]) for number in range(100)})
    with db.transaction(strategy="optimistic") as tx, independent():
        before = tx.remaining().operations
        assert list(tx.documents("u/", User).find(**dict(order([("city", "Oslo"), ("tags", "77")])))) == [b"077"]
        assert before - tx.remaining().operations < 10

        users.put("000", User("Ada", "Rome"))
        tx.put("seen", b"")


@pytest.mark.detects("pages-of-documents-are-validated")
def test_a_new_document_in_a_page_fails_its_transaction(db, users):
    users.put("b", User("Bob"))
    with pytest.raises(errors.TransactionConflict), db.transaction(strategy="optimistic") as tx, independent():
        assert list(tx.documents("u/", User).page({"city": "Oslo"})) == [b"b"]
        users.put("a", User("Ada"))
        tx.put("count", b"1")


def test_the_arguments_of_a_page_are_checked(db, users):
    users.put("a", User("Ada"))
    assert users.page(limit=0) == users.page(after="z" * 1000) == {}
    assert list(users.page(after="")) == [b"a"]
    for message, call in [
        ("not negative", lambda: users.page(limit=-1)),
        ("str or bytes", lambda: users.page(after=5)),
        ("must be a dict", lambda: users.page("a")),
        ("create_index", lambda: db.documents("v/", User).page({"city": "Oslo"})),
    ]:
        with pytest.raises(errors.InvalidRequest, match=message):
            call()


def test_if_absent_keeps_the_document_and_the_transaction(cluster, db, users):
    users.put("a", User("Ada"), if_absent=True, ttl=5)
    with pytest.raises(errors.PreconditionFailed) as refusal:
        users.put("a", User("Eve"), if_absent=True)
    assert (refusal.value.current.key, refusal.value.current.value) == (b"a", User("Ada"))

    with db.transaction() as tx:
        with pytest.raises(errors.PreconditionFailed):
            tx.documents("u/", User).put("a", User("Eve"), if_absent=True)
        tx.documents("u/", User).put("b", User("Bob"), if_absent=True)
    assert users.page() == {b"a": User("Ada"), b"b": User("Bob")}

    cluster.sleep(6)
    users.put("a", User("Eve"), if_absent=True)
    assert list(users.find(name="Eve")) == [b"a"]


def test_update_maintains_the_indexes_and_passes_errors_on(users):
    assert users.update("a", lambda user: user or User("Ada")) == User("Ada")
    users.put("b", User("Bob"))
    assert users.update("a", lambda user: replace(user, city="Rome")) == User("Ada", "Rome")

    with pytest.raises(errors.DuplicateValue):
        users.update("a", lambda user: replace(user, name="Bob"))
    with pytest.raises(ZeroDivisionError):
        users.update("a", lambda user: 1 / 0)
    assert users.find(city="Rome") == {b"a": User("Ada", "Rome")}


@pytest.mark.parametrize(
    "shares_transaction", [False, pytest.param(True, marks=pytest.mark.detects("updates-of-documents-are-repeated"))]
)
def test_concurrent_updates_lose_nothing(cluster, shares_transaction):
    async def add_tags(users):
        changes = [lambda user, tag=str(tag): replace(user, tags=[*user.tags, tag]) for tag in range(20)]
        await asyncio.gather(*(users.update("a", change) for change in changes))

    async def scenario():
        db = cluster.async_client().space(f"{next(NUMBERS)}:")
        users = db.documents("u/", User)
        await users.put("a", User("Ada"))
        if shares_transaction:
            await db.run_transaction(lambda tx: add_tags(tx.documents("u/", User)))
        else:
            await add_tags(users)
        return await users.get("a")

    assert sorted(map(int, cluster.run(scenario()).tags)) == list(range(20))


def test_a_synchronous_change_runs_on_its_own_thread_and_may_use_the_client(tmp_path):
    caller = threading.current_thread()

    def change(user):
        assert threading.current_thread() is caller
        return User(db.get("name").decode())

    with kvstore.open(tmp_path) as db:
        db.put("name", b"Ada")
        db.documents("u/", User).update("a", change)
        with db.transaction() as tx, independent():
            tx.documents("u/", User).update("b", change)
        assert db.documents("u/", User).page() == {b"a": User("Ada"), b"b": User("Ada")}
