"""A call whose operation id belongs to another write is refused, and an unchanged retry gets the first answer."""

import asyncio

import grpc
import pytest

from kvstore.gateway.grpc_services.fingerprints import fingerprint_of
from kvstore.v1 import admin_pb2
from kvstore.v1 import kv_pb2 as pb
from tests.support.server.real_nodes import running_cluster

OPERATION = {"client": 77}
MODES = ["leader", "leaderless", "multileader"]


@pytest.fixture
async def cluster(tmp_path):
    async with running_cluster(tmp_path, 1) as cluster:
        yield cluster


async def create(cluster, mode, **settings):
    await cluster.admin().CreateKeyspace(admin_pb2.CreateKeyspaceRequest(name="k", mode=mode, partitions=1, **settings))
    return cluster.kv()


def put(key=b"a", value=b"1", **fields):
    return pb.PutRequest(**{"keyspace": "k", "operation": OPERATION} | fields, key=key, value=value)


async def is_refused(call):
    try:
        await call
    except grpc.RpcError as error:
        assert error.code() == grpc.StatusCode.INVALID_ARGUMENT
        assert "a write with other content" in error.details()
        return True
    return False


async def value_of(kv, key):
    return (await kv.Get(pb.GetRequest(keyspace="k", key=key))).record.value


@pytest.mark.parametrize("mode", MODES)
async def test_only_the_same_write_may_have_the_same_id(cluster, mode):
    kv = await create(cluster, mode, ttl_ms=3_600_000)
    first = await kv.Put(put())
    await kv.Put(put(b"later", operation=None))
    for other in (put(key=b"b"), put(value=b"2"), put(ttl_ms=9_000)):
        assert await is_refused(kv.Put(other))
    for key in (b"a", b"later"):
        assert await is_refused(kv.Delete(pb.DeleteRequest(keyspace="k", key=key, operation=OPERATION)))
    assert (await kv.Put(put())).version == first.version
    assert [await value_of(kv, key) for key in (b"a", b"b", b"later")] == [b"1", b"", b"1"]


@pytest.mark.parametrize("mode", MODES)
async def test_one_of_many_concurrent_writes_gets_the_id(cluster, mode):
    kv = await create(cluster, mode)
    keys = [b"%d" % number for number in range(10)]
    refused = await asyncio.gather(*(is_refused(kv.Put(put(key))) for key in keys))
    assert refused.count(False) == 1
    assert [not await value_of(kv, key) for key in keys] == refused


async def test_edits_and_transactions_do_not_take_the_answer_of_a_put(cluster):
    kv = await create(cluster, "leader")
    await kv.Put(put())
    assert await is_refused(kv.Increment(pb.IncrementRequest(keyspace="k", key=b"a", amount=1, operation=OPERATION)))
    credit = {"keyspace": "k", "key": b"a", "value": b"2"}
    for puts in ([credit], [{"key": b"debit", "value": b"2"}, credit]):
        assert await is_refused(kv.Transact(pb.TransactRequest(puts=puts, operation=OPERATION)))
    assert await value_of(kv, b"a") == b"1"
    assert not (await kv.Get(pb.GetRequest(key=b"debit"))).record.exists


def test_a_fingerprint_depends_only_on_the_content():
    assert fingerprint_of(put()) == 4_188_115_336, "nodes of all versions must agree"
    assert fingerprint_of(put(acks=3, write_quorum=1, sloppy=1)) == fingerprint_of(put())
    assert fingerprint_of(put(keyspace="")) == fingerprint_of(put(keyspace="default"))
    assert fingerprint_of(put(if_version="")) != fingerprint_of(put())
