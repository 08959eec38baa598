"""CRDTs by unary calls, for other languages: updated, read as JSON, refused with typed errors."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from kvstore.client.aio.view import KeyspaceView
from kvstore.core import errors
from kvstore.v1 import admin_pb2
from kvstore.v1 import kv_pb2 as pb
from tests.support.server.real_nodes import refused, running_cluster

KINDS: dict[type, str] = {int: "whole", str: "text", bytes: "data", float: "number", bool: "truth"}
INVALID = grpc.StatusCode.INVALID_ARGUMENT


@pytest.fixture(params=["default", "merging"])
async def kv(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator["Kv"]:
    async with running_cluster(tmp_path, 1) as cluster:
        made = admin_pb2.CreateKeyspaceRequest(name="merging", mode="leaderless", partitions=2, conflicts="crdt")
        await cluster.admin().CreateKeyspace(made)
        yield Kv(cluster.kv(), request.param)


class Kv:
    def __init__(self, stub: Any, keyspace: str) -> None:
        self.stub, self.keyspace = stub, keyspace

    async def update(self, kind: str, verb: str, *arguments: Any, path: tuple[str, ...] = ()) -> pb.WriteReply:
        scalars = [pb.Scalar(**{KINDS[type(argument)]: argument}) for argument in arguments]
        request = pb.UpdateRequest(
            keyspace=self.keyspace, key=b"k", type=f"VALUE_TYPE_{kind}", verb=f"VERB_{verb}",  # type: ignore[arg-type]
            arguments=scalars, path=path,
        )  # fmt: skip
        reply: pb.WriteReply = await self.stub.Update(request)
        return reply

    async def get(self) -> pb.Record:
        record: pb.Record = (await self.stub.Get(pb.GetRequest(keyspace=self.keyspace, key=b"k"))).record
        return record


@pytest.mark.parametrize("kv", ["default"], indirect=True)
async def test_an_update_keeps_the_expiry(kv):
    await kv.update("COUNTER", "ADD", 1)
    await kv.stub.Expire(pb.ExpireRequest(key=b"k", ttl_ms=3_600_000))
    await kv.stub.Update(pb.UpdateRequest(key=b"k", type=1, verb=1, arguments=[pb.Scalar(whole=1)], keep_ttl=True))
    expires_ms = (await kv.get()).expires_ms
    await kv.update("COUNTER", "ADD", 1)
    assert (await kv.get()).expires_ms == expires_ms > 0


async def test_an_update_creates_no_crdt_beside_a_default_ttl(tmp_path):
    async with running_cluster(tmp_path, 1) as cluster:
        await cluster.admin().CreateKeyspace(admin_pb2.CreateKeyspaceRequest(name="brief", partitions=1, ttl_ms=60_000))
        with pytest.raises(grpc.aio.AioRpcError, match="has a default ttl"):
            await Kv(cluster.kv(), "brief").update("COUNTER", "ADD", 1)


async def test_no_update_brings_an_expired_crdt_back_for_ever_beside_a_default_ttl(tmp_path, monkeypatch):
    async with running_cluster(tmp_path, 1) as cluster:
        kv = Kv(cluster.kv(), "default")
        await kv.update("COUNTER", "ADD", 1)
        await kv.stub.Expire(pb.ExpireRequest(key=b"k", ttl_ms=3_600_000))
        await cluster.admin().AlterKeyspace(admin_pb2.AlterKeyspaceRequest(name="default", ttl_ms=60_000))

        await asyncio.gather(*(kv.update("COUNTER", "ADD", 1) for _ in range(4)))
        assert (await kv.get()).value == b"5"
        with pytest.raises(grpc.aio.AioRpcError, match="takes no operation id"):
            operation = pb.OperationId(client=7, sequence=1)
            await kv.stub.Update(
                pb.UpdateRequest(key=b"k", type=1, verb=1, arguments=[pb.Scalar(whole=1)], operation=operation)
            )

        async def read_and_let_expire(*arguments):
            found = await read_before_write(*arguments)
            await kv.stub.Expire(pb.ExpireRequest(key=b"k", expires_ms=1))
            return found

        read_before_write = KeyspaceView.read_before_write
        monkeypatch.setattr(KeyspaceView, "read_before_write", read_and_let_expire)
        with pytest.raises(grpc.aio.AioRpcError, match="has a default ttl"):
            await kv.update("COUNTER", "ADD", 1)
        assert not (await kv.get()).exists


async def test_updates_by_unary_calls(kv: Kv) -> None:
    assert (await kv.update("SET", "ADD", "milk", 7, b"tea", path=("tags",))).version
    await kv.update("COUNTER", "ADD", -3, path=("visits",))
    await kv.update("REGISTER", "ASSIGN", 1.5, path=("more", "price"))
    assert (await kv.get()).value == b'{"more":{"price":1.5},"tags":[7,"milk","tea"],"visits":-3}'
    assert (await kv.update("SET", "REMOVE", "milk", path=("tags",))).found
    assert (await kv.update("MAP", "REMOVE", "more", "visits")).found
    assert (await kv.get()).value == b'{"tags":[7,"tea"]}'
    scan = kv.stub.Scan(pb.ScanRequest(keyspace=kv.keyspace))
    assert [row.value async for reply in scan for row in reply.records] == [b'{"tags":[7,"tea"]}']
    assert (await kv.stub.Delete(pb.DeleteRequest(keyspace=kv.keyspace, key=b"k"))).found
    assert not (await kv.get()).exists and not (await kv.update("FLAG", "REMOVE")).found


async def test_invalid_updates_are_refused(kv: Kv) -> None:
    await kv.update("COUNTER", "ADD", 1)
    async with refused(errors.WrongType, INVALID):
        await kv.update("SET", "ADD", "x")
    async with refused(errors.InvalidRequest, INVALID):
        await kv.update("COUNTER", "ASSIGN", 1)
    async with refused(errors.InvalidRequest, INVALID):
        await kv.stub.Update(pb.UpdateRequest(keyspace=kv.keyspace, key=b"k", type=1, verb=1, arguments=[pb.Scalar()]))
