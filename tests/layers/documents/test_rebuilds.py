"""The hashed indexes of earlier releases, their replacement, and rebuilds."""

import json
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from hashlib import blake2b
from itertools import count
from typing import Any

import msgspec
import pytest

from kvstore import errors
from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.layers.documents import indexes as document_indexes
from kvstore.testing import SimCluster
from tests.support.client.past_claims import past_claims

NUMBERS = count()
NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
LONGEST_KEY = "k" * 420


class Order(msgspec.Struct):
    customer: str
    price: Decimal = Decimal(0)
    placed: datetime = NOON


class ReleasedIndex(msgspec.Struct, forbid_unknown_fields=True):
    """An index as release 0.9 decodes it before each write."""

    field: str
    default: Any
    unique: bool
    id: str
    ready: bool = False


@pytest.fixture(scope="module")
def cluster():
    with SimCluster(nodes=1, partitions=2) as cluster:
        yield cluster


@pytest.fixture
def prefix():
    return f"{next(NUMBERS):04}:/"


@pytest.fixture
def db(cluster, prefix):
    with cluster.client() as client:
        yield client.space(prefix)


def write_as_released(db, documents, field, unique=False, default=()):
    """Write documents with one finished index in the form of release 0.9. Return the prefix of its entries."""
    index = ReleasedIndex(field, default, unique, "p" + "0" * 15, ready=True)
    db.put("indexes", msgspec.json.encode({field: index}))
    for key, order in documents.items():
        db.put(f"doc/{key}", msgspec.json.encode(order))
        term = blake2b(msgspec.json.encode(getattr(order, field)), digest_size=16).hexdigest()
        db.put(f"index/{index.id}{term}{'' if unique else key}", key.encode())
    return f"index/{index.id}"


def released_catalog(db):
    return msgspec.json.decode(db.get("indexes"), type=dict[str, ReleasedIndex])


def during_backfill(monkeypatch, action):
    """Run an action once, when a backfill has listed the documents."""
    plain = document_indexes.run_in_batches

    async def run_in_batches(*arguments, **options):
        monkeypatch.setattr(document_indexes, "run_in_batches", plain)
        await action()
        return await plain(*arguments, **options)

    monkeypatch.setattr(document_indexes, "run_in_batches", run_in_batches)


@pytest.mark.parametrize("unique", [False, True])
def test_a_hashed_index_answers_and_is_maintained_in_the_released_form(db, unique):
    write_as_released(db, {"a": Order("ada"), "b": Order("bob")}, "customer", unique)
    orders = db.documents("", Order)
    orders.put_many({"a": Order("eve"), "c": Order("ada")})
    assert list(orders.find(customer="ada")) == list(orders.page({"customer": "ada"})) == [b"c"]
    assert orders.page({"customer": "ada"}, after="z" * 1000) == {}
    with pytest.raises(errors.InvalidRequest, match=r"create_index\('customer'\)"):
        orders.page(order_by="customer")

    write_as_released(db.space("same/"), {"a": Order("eve"), "b": Order("bob"), "c": Order("ada")}, "customer", unique)
    assert dict(db.space("index").scan()) == dict(db.space("same/index").scan())


@pytest.mark.parametrize(
    ("field", "one", "equal"),
    [
        ("price", Decimal("1.5"), Decimal("1.5000000000")),
        ("placed", NOON, NOON.astimezone(timezone(timedelta(hours=1)))),
    ],
)
def test_equal_values_in_a_hashed_index_are_found_and_stop_its_unique_successor(db, field, one, equal):
    write_as_released(db, {"a": Order("ada", **{field: one}), "b": Order("bob", **{field: equal})}, field, unique=True)
    orders = db.documents("", Order)
    assert list(orders.find(**{field: one})) == [b"a", b"b"]

    for _ in range(2):
        with pytest.raises(errors.DuplicateValue):
            orders.create_index(field, unique=True)
        assert orders.count({field: one}) == 2

    orders.delete("b")
    orders.create_index(field, unique=True)
    assert list(orders.page(order_by=field)) == [b"a"]


def test_a_hashed_index_serves_until_its_successor_is_ready_and_released_writers_are_refused(
    cluster, prefix, db, monkeypatch
):
    old_entries = write_as_released(db, {"a": Order("ada"), LONGEST_KEY: Order("bob")}, "customer", unique=True)
    orders = cluster.async_client().documents(prefix, Order)

    async def use():
        assert list(await orders.find(customer="ada")) == [b"a"]
        with pytest.raises(errors.DuplicateValue):
            await orders.put("c", Order("ada"))
        await orders.put("c", Order("abe"))
        with pytest.raises(msgspec.ValidationError, match=r"upgrade this client to kvstore 1\.0"):
            catalog = await cluster.async_client().get(prefix + "indexes")
            msgspec.json.decode(catalog, type=dict[str, ReleasedIndex])

    during_backfill(monkeypatch, use)
    cluster.run(orders.create_index("customer", unique=True))
    assert list(cluster.run(orders.page(order_by="customer"))) == [b"c", b"a", LONGEST_KEY.encode()]
    assert not list(db.scan(old_entries)) and len(json.loads(db.get("indexes"))) == 1

    cluster.run(orders.drop_index("customer"))
    assert released_catalog(db) == {}


@pytest.mark.parametrize("interrupted", ["create_index", "drop_index"])
def test_the_next_call_deletes_the_entries_that_an_interrupted_one_has_left(db, monkeypatch, interrupted):
    old_entries = write_as_released(db, {"a": Order("ada")}, "customer")
    orders = db.documents("", Order)

    async def fail(*arguments):
        raise errors.Unavailable("the nodes are down")

    with monkeypatch.context() as patch, pytest.raises(errors.Unavailable):
        patch.setattr(document_indexes, "_delete_entries", fail)
        getattr(orders, interrupted)("customer")
    assert list(db.scan(old_entries))

    orders.create_index("customer")
    assert list(orders.page(order_by="customer")) == [b"a"]
    assert [key.partition(b"/")[0] for key in db.scan(keys_only=True)] == [b"doc", b"index", b"indexes"]


def test_a_type_without_a_default_passes_that_of_a_hashed_index_on(db):
    write_as_released(db, {}, "customer", default="ada")
    db.documents("", dict).create_index("customer")
    db.documents("", dict).put("a", {})
    assert list(db.documents("", msgspec.defstruct("Order", [("customer", str, "ada")])).find(customer="ada")) == [b"a"]


@pytest.mark.parametrize("is_hashed", [False, True])
@pytest.mark.detects("rebuilt-indexes-do-not-answer")
def test_after_a_failed_rebuild_no_query_relies_on_the_index(db, is_hashed):
    orders = db.documents("", Order)
    if is_hashed:
        write_as_released(db, {"a": Order("ada")}, "customer", unique=True)
    else:
        orders.create_index("customer", unique=True)
        orders.put("a", Order("ada"))
    past_claims(db).put_many({"doc/b": b'{"customer": "ada"}', "doc/c": b'{"customer": "eve"}'})

    for rebuild in (True, False):
        with pytest.raises(errors.DuplicateValue):
            orders.create_index("customer", unique=True, rebuild=rebuild)
        assert (list(orders.find(customer="ada")), list(orders.find(customer="eve"))) == ([b"a", b"b"], [b"c"])
        with pytest.raises(errors.InvalidRequest, match="no finished index"):
            orders.page(order_by="customer")

    orders.delete("b")
    orders.create_index("customer", unique=True)
    assert list(orders.page(order_by="customer")) == [b"a", b"c"]


@pytest.mark.detects("only-the-last-rebuild-finishes")
def test_an_earlier_backfill_does_not_finish_a_rebuild_that_has_failed(cluster, prefix, monkeypatch):
    db = cluster.async_client().space(prefix)
    orders = db.documents("", Order)

    async def import_and_rebuild():
        await past_claims(db).put("doc/b", b'{"customer": "ada"}')
        with pytest.raises(errors.DuplicateValue):
            await orders.create_index("customer", unique=True, rebuild=True)

    cluster.run(orders.put("a", Order("ada")))
    during_backfill(monkeypatch, import_and_rebuild)
    with pytest.raises(errors.DuplicateValue):
        cluster.run(orders.create_index("customer", unique=True))


@pytest.mark.detects("backfills-end-in-their-keyspace")
def test_a_backfill_does_not_finish_the_index_that_a_restore_has_brought_back(cluster, monkeypatch, tmp_path):
    admin = cluster.async_client()
    cluster.run(admin.create_keyspace("restored", partitions=1))
    orders = admin.keyspace("restored").documents("", Order)
    cluster.run(orders.put("a", Order("ada")))
    plain = document_indexes.run_in_batches

    async def undone_by_a_restore(*arguments, **options):
        await admin.backup(tmp_path, keyspaces=["restored"])
        failed = await plain(*arguments, **options)
        await admin.restore(tmp_path, replace=True)
        return failed

    with monkeypatch.context() as patch, pytest.raises(errors.InvalidRequest, match=r"was replaced.*create it again"):
        patch.setattr(document_indexes, "run_in_batches", undone_by_a_restore)
        cluster.run(orders.create_index("customer"))

    cluster.run(orders.create_index("customer"))
    assert list(cluster.run(orders.page(order_by="customer"))) == [b"a"]


def test_a_drop_spares_the_index_that_a_restore_has_brought_back(cluster, monkeypatch, tmp_path):
    admin = cluster.async_client()
    cluster.run(admin.create_keyspace("returned", partitions=1))
    orders = admin.keyspace("returned").documents("", Order)
    cluster.run(orders.create_index("customer", unique=True))
    cluster.run(orders.put("a", Order("ada")))
    cluster.run(admin.backup(tmp_path, keyspaces=["returned"]))
    plain = AsyncDataSpace.run_transaction

    async def undone_by_a_restore(*arguments, **options):
        monkeypatch.undo()
        result = await plain(*arguments, **options)
        await admin.restore(tmp_path, replace=True)
        return result

    monkeypatch.setattr(AsyncDataSpace, "run_transaction", undone_by_a_restore)
    cluster.run(orders.drop_index("customer"))

    assert list(cluster.run(orders.find(customer="ada"))) == [b"a"]
    with pytest.raises(errors.DuplicateValue):
        cluster.run(orders.put("b", Order("ada")))


@pytest.mark.parametrize("size", [4, 5])
def test_a_drop_deletes_more_entries_than_fit_a_transaction(db, monkeypatch, size):
    monkeypatch.setattr(document_indexes, "DELETED_ENTRIES_MAX", 2)
    orders = db.documents("", Order)
    orders.create_index("customer")
    orders.put_many({str(number): Order("ada") for number in range(size)})

    orders.drop_index("customer")
    assert not list(db.scan("index/")) and db.get("dropped") is None


def test_a_backfill_outlasts_a_split(cluster, monkeypatch):
    admin = cluster.async_client()
    cluster.run(admin.create_keyspace("grown", partitions=1))
    orders = admin.keyspace("grown").documents("", Order)
    cluster.run(orders.put("a", Order("ada")))

    during_backfill(monkeypatch, lambda: admin.alter_keyspace("grown", partitions=2))
    cluster.run(orders.create_index("customer"))
    assert list(cluster.run(orders.page(order_by="customer"))) == [b"a"]
