"""Transactions of a leaderless keyspace on a real node: gRPC, HTTP, and the rights of users."""

import asyncio

import grpc
import pytest

from kvstore import errors
from kvstore.transactions.messages import Publication
from kvstore.v1 import kv_pb2 as pb
from tests.support.gateway.api_client import api_of
from tests.support.server.locked_cluster import User, add_user, error_of, lock, may
from tests.support.server.real_nodes import running_cluster


@pytest.fixture
async def api(tmp_path):
    async with running_cluster(tmp_path, 1) as cluster, api_of(cluster) as api:
        made = await api.put("carts", json={"mode": "leaderless", "partitions": 2, "transactions": True})
        assert made.json["transactions"] == "serializable"
        yield api


async def test_grpc(api):
    kv = api.cluster.kv()
    ann = {"keyspace": "carts", "key": b"ann"}
    claim = pb.PutRequest(**ann, value=b"tea", if_absent=True, operation=pb.OperationId(client=7, sequence=1))
    first = await kv.Put(claim)
    assert (await kv.Put(claim)).version == first.version
    with pytest.raises(grpc.RpcError, match="condition does not hold"):
        await kv.Put(pb.PutRequest(**ann, value=b"jam", if_absent=True))
    second = await kv.Put(pb.PutRequest(**ann, value=b"jam", if_version=first.version))

    def checkout(version):
        order = pb.TransactPut(key=b"order", value=b"jam")
        return kv.Transact(pb.TransactRequest(compares=[{**ann, "version": version}], deletes=[ann], puts=[order]))

    assert (await checkout(first.version)).otherwise.record.value == b"jam"
    assert await api.db.get("order") is None
    assert (await checkout(second.version)).committed
    assert (await api.db.get("order"), await api.db.keyspace("carts").get("ann")) == (b"jam", None)

    race = [kv.Put(pb.PutRequest(**ann, value=b"%d" % number, if_absent=True)) for number in range(5)]
    (won,) = [each for each in await asyncio.gather(*race, return_exceptions=True) if isinstance(each, pb.WriteReply)]
    assert (await kv.Delete(pb.DeleteRequest(**ann, if_version=won.version))).found

    deleted = (await kv.Get(pb.GetRequest(**ann))).record.version
    assert not (await kv.Delete(pb.DeleteRequest(**ann, if_version=deleted))).found
    lease = await kv.Put(pb.PutRequest(**ann, value=b"again", if_version=deleted, ttl_ms=600_000, acks=pb.ACKS_ALL))
    assert (await checkout(deleted)).otherwise.record.value == b"again"
    assert (await checkout(lease.version)).committed


async def test_http(api):
    first, second = [await api.put("carts/keys/ann", b"tea", headers={"If-None-Match": "*"}) for _ in range(2)]
    assert (first.status, second.status) == (200, 412)
    seen = {"If-Match": first.headers["Kvstore-Context"]}
    third, fourth = [await api.put("carts/keys/ann", b"jam", headers=seen) for _ in range(2)]
    assert (third.status, fourth.status) == (200, 412)
    body = {
        "if": [{"key": "ann", "version": third.json["version"]}],
        "then": [{"op": "delete", "key": "ann"}, {"op": "put", "keyspace": "default", "key": "order", "value": "jam"}],
    }
    assert [(await api.post("carts/transaction", json=body)).json["succeeded"] for _ in range(2)] == [True, False]
    assert (await api.get("carts/keys/ann")).status == 404


async def test_a_user_has_its_rights_to_the_keys_and_no_more(api):
    root = await lock(api.cluster)
    await root.keyspace("carts").put("bob:cart", b"secret")
    client = await (await add_user(api.cluster, *may("rw", "carts", b"ann:"), *may("r", "carts", b"all:"))).client()
    carts = client.keyspace("carts")
    async with carts.transaction() as tx:
        await tx.put("ann:cart", await tx.get("all:offer", b"tea"))
    assert await carts.get("ann:cart") == b"tea"
    for work in (lambda tx: tx.get("bob:cart"), lambda tx: tx.put("all:offer", b"free")):
        with pytest.raises(errors.PermissionDenied, match="of keyspace 'carts';"):
            await carts.run_transaction(work)
    with pytest.raises(errors.PermissionDenied):
        await client.keyspace("carts~txn").history("bob:cart")
    reply = await User(api.cluster, "root").write((await carts.where("ann:cart")).group, Publication([]))
    assert isinstance(error_of(reply), errors.MalformedFrame | errors.PermissionDenied)
