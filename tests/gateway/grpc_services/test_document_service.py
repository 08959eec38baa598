"""The service Documents, beside a Python program that has their type."""

import json
from decimal import Decimal
from itertools import count

import grpc
import msgspec
import pytest
import pytest_asyncio

from kvstore import AsyncClient, errors
from kvstore.v1 import documents_pb2 as pb
from kvstore.v1 import documents_pb2_grpc
from tests.support.server.real_nodes import refused, running_cluster

pytestmark = pytest.mark.asyncio(loop_scope="module")
Status = grpc.StatusCode
NUMBERS = count()


class Offer(msgspec.Struct):
    shop: str
    price: Decimal = Decimal(0)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory):
    async with running_cluster(tmp_path_factory.mktemp("nodes"), 1) as running:
        yield running


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def db(cluster):
    async with AsyncClient(f"kv://{cluster.members[0].client}", timeout=30) as client:
        yield client


@pytest.fixture
def prefix():
    return b"offers%d:" % next(NUMBERS)


@pytest.fixture
def call(cluster, prefix):
    def call(method, **fields):
        request = getattr(pb, pb.DESCRIPTOR.services_by_name["Documents"].methods_by_name[method].input_type.name)
        stub = documents_pb2_grpc.DocumentsStub(cluster.channel())
        return getattr(stub, method)(request(**{"collection": {"prefix": prefix}} | fields))

    return call


@pytest_asyncio.fixture(loop_scope="module")
async def offers(db, prefix):
    offers = db.documents(prefix, Offer)
    await offers.create_index(("shop", "-price"), unique=True)
    await offers.put_many({price: Offer("a", Decimal(price)) for price in ("9", "10", "2.50", "100")})
    return offers


async def test_python_finds_a_document_and_a_duplicate_is_refused(call, offers):
    await call("Put", key=b"new", json='{"shop": "b", "price": 7.5}')
    assert await offers.find(shop="b", price=Decimal("7.50")) == {b"new": Offer("b", Decimal("7.5"))}

    async with refused(errors.DuplicateValue, Status.ALREADY_EXISTS):
        await call("Put", key=b"new", json='{"shop": "a", "price": "2.5"}')
    assert (await call("Delete", key=b"new")).deleted
    assert await offers.find(shop="b") == {}


async def test_queries(call, offers):
    query = {"where": '{"shop": "a"}', "order_by": ["-price"]}
    first = await call("Page", **query, limit=3)
    last = await call("Page", **query, after=first.cursor)
    assert [each.key for each in (*first.documents, *last.documents)] == [b"100", b"10", b"9", b"2.50"]
    assert last.cursor == ""

    assert (await call("Count", **query, start="9", end='"100"')).count == 2
    assert (await call("Count")).count == 4
    (found,) = (await call("Find", where='{"shop": "a", "price": 2.5}')).documents
    assert json.loads(found.json) == {"shop": "a", "price": "2.50"}


async def test_the_version_of_a_read_is_a_condition_also_if_the_document_is_missing(call):
    missing = await call("Get", key=b"1")
    await call("Put", key=b"1", json="{}", if_version=missing.version, ttl_ms=3_600_000)
    first = await call("Get", key=b"1")
    await call("Put", key=b"1", json='{"n": 1}', if_version=first.version, keep_ttl=True)

    for condition in ({"if_version": missing.version}, {"if_version": first.version}, {"if_absent": True}):
        async with refused(errors.PreconditionFailed, Status.FAILED_PRECONDITION):
            await call("Put", key=b"1", json="{}", **condition)
    async with refused(errors.PreconditionFailed, Status.FAILED_PRECONDITION):
        await call("Delete", key=b"1", if_version=first.version)

    second = await call("Get", key=b"1")
    assert (missing.exists, second.exists, second.json) == (False, True, '{"n": 1}')
    assert second.expires_ms == first.expires_ms > 0


async def test_an_index_is_the_one_that_python_makes(call, db, prefix):
    await call("CreateIndex", fields=["-price"], kinds={"price": "decimal"}, defaults='{"price": "0"}')
    await db.documents(prefix, Offer).create_index("-price")

    expected = pb.DocumentIndex(fields=["-price"], kinds={"price": "decimal"}, defaults='{"price":"0"}', ready=True)
    assert list((await call("ListIndexes")).indexes) == [expected]
    assert [(await call("DropIndex", fields=["-price"])).dropped for _ in range(2)] == [True, False]


async def test_a_collection_is_listed_with_its_whole_prefix(cluster, call, prefix):
    await call("CreateIndex", fields=["shop"])
    stub = documents_pb2_grpc.DocumentsStub(cluster.channel())
    assert prefix in (await stub.ListCollections(pb.ListCollectionsRequest(prefix=b"offers"))).prefixes


@pytest.mark.parametrize(
    ("method", "fields"),
    [
        ("Get", {"collection": {}, "key": b"1"}),
        ("Put", {"key": b"1"}),
        ("Put", {"key": b"1", "json": '{"price": "cheap"}'}),
        ("Put", {"key": b"1", "json": "{}", "if_absent": True, "if_version": ""}),
        ("Put", {"key": b"1", "json": "{}", "ttl_ms": 2**64 - 1}),
        ("Find", {"where": "shop=a"}),
        ("Find", {"where": '["shop"]'}),
        ("Page", {"limit": 1_001}),
        ("Page", {"order_by": ["price"]}),
        ("CreateIndex", {}),
        ("CreateIndex", {"fields": ["a"], "kinds": {"a": "date"}}),
        ("DropIndex", {}),
    ],
    ids=str,
)
async def test_a_mistake_is_refused(call, offers, method, fields):
    async with refused(errors.InvalidRequest, Status.INVALID_ARGUMENT):
        await call(method, **fields)


async def test_without_a_leader_a_document_has_its_siblings(db, call):
    await db.create_keyspace("sites", mode="multileader", partitions=1)
    collection = {"keyspace": "sites", "prefix": b"offers/"}
    both = ['{"shop": "a"}', '{"shop": "b"}']
    await call("CreateIndex", collection=collection, fields=["shop"])
    await call("Put", collection=collection, key=b"1", json=both[0])
    await db.keyspace("sites").put("offers/doc/1", both[1].encode())

    (found,) = (await call("Find", collection=collection, where=both[0])).documents
    read = await call("Get", collection=collection, key=b"1")
    assert (found.json, found.siblings, read.json, read.siblings) == (both[0], both, "", both)

    with pytest.raises(grpc.RpcError, match="condition"):
        await call("Put", collection=collection, key=b"2", json=both[0], if_absent=True)
    for keep_ttl in (False, True):
        with pytest.raises(grpc.RpcError, match=r"(?s)FAILED_PRECONDITION.*has 2 siblings"):
            await call("Put", collection=collection, key=b"1", json=both[1], keep_ttl=keep_ttl)
    await call("Put", collection=collection, key=b"1", json=both[1], ttl_ms=600_000, replace=True)
    await call("Put", collection=collection, key=b"1", json=both[0], keep_ttl=True)
    read = await call("Get", collection=collection, key=b"1")
    assert (read.json, read.siblings) == (both[0], []) and read.expires_ms
