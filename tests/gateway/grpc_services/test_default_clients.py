"""What a client with gRPC's default settings gets: messages of 4 MiB at most, and an end of every call."""

import asyncio
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from kvstore import AsyncClient, errors
from kvstore.client.rpc.scan import ScanCursor
from kvstore.gateway.grpc_services import watch as watch_module
from kvstore.node.feeds import watchers
from kvstore.server.grpc_api import errors as errors_module
from kvstore.v1 import admin_pb2, kv_pb2_grpc
from kvstore.v1 import kv_pb2 as pb
from tests.support.server.real_nodes import TIMEOUT_S, InProcessCluster, refused, running_cluster

MODES = ["leader", "leaderless", "multileader"]
KEYS = [b"k%d" % i for i in range(8)]
VALUE = b"v" * 900_000
UNAVAILABLE = grpc.StatusCode.UNAVAILABLE


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[InProcessCluster]:
    async with running_cluster(tmp_path, 1) as cluster:
        yield cluster


@pytest.fixture
async def kv(cluster: InProcessCluster) -> AsyncIterator[Any]:
    listen = cluster.config("n1").listen
    assert listen is not None
    async with grpc.aio.insecure_channel(listen.client) as channel:
        yield kv_pb2_grpc.KvStub(channel)


async def events_of(call: Any, count: int) -> list[pb.WatchReply]:
    """Read replies until they have this number of events."""
    replies: list[pb.WatchReply] = []
    async with asyncio.timeout(TIMEOUT_S):
        while sum(len(reply.events) for reply in replies) < count:
            replies.append(await call.read())
    return replies


async def fill(kv: Any, keyspace: str) -> None:
    for key in KEYS:
        await kv.Put(pb.PutRequest(keyspace=keyspace, key=key, value=VALUE))


@pytest.mark.parametrize("mode", MODES)
async def test_a_watch_continues_after_a_delete(cluster: InProcessCluster, kv: Any, mode: str) -> None:
    await cluster.admin().CreateKeyspace(admin_pb2.CreateKeyspaceRequest(name=mode, mode=mode, partitions=1))
    await kv.Put(pb.PutRequest(keyspace=mode, key=b"gone", value=b"v"))
    call = kv.Watch(pb.WatchRequest(keyspace=mode))
    await call.read()
    await kv.Delete(pb.DeleteRequest(keyspace=mode, key=b"gone"))
    await kv.Put(pb.PutRequest(keyspace=mode, key=b"new", value=b"v"))
    records = [event.record for reply in await events_of(call, 2) for event in reply.events]
    assert [(record.key, record.exists) for record in records] == [(b"gone", False), (b"new", True)]
    call.cancel()


@pytest.mark.parametrize("mode", MODES)
async def test_streams_come_in_messages_that_fit(cluster: InProcessCluster, kv: Any, mode: str) -> None:
    await cluster.admin().CreateKeyspace(admin_pb2.CreateKeyspaceRequest(name=mode, mode=mode, partitions=2))
    watch = kv.Watch(pb.WatchRequest(keyspace=mode))
    begun = await watch.read()
    await fill(kv, mode)
    scanned = [record.key async for reply in kv.Scan(pb.ScanRequest(keyspace=mode)) for record in reply.records]
    assert scanned == KEYS
    since = kv.Watch(pb.WatchRequest(keyspace=mode, since=begun.cursor))
    snapshot = kv.Watch(pb.WatchRequest(keyspace=mode, snapshot=True))
    for call in (watch, snapshot, *([since] if mode != "leaderless" else [])):  # there a log is remembered less long
        reported = [event.record.key for reply in await events_of(call, len(KEYS)) for event in reply.events]
        assert sorted(reported) == KEYS


async def test_a_client_that_does_not_read_takes_little_memory_of_the_node(
    cluster: InProcessCluster, kv: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node fetches more only when gRPC has sent what it was given."""
    made = {"watch": 0, "scan": 0}

    def counted(kind: str, function: Any) -> Any:
        def call(*arguments: Any, **options: Any) -> Any:
            made[kind] += 1
            return function(*arguments, **options)

        return call

    monkeypatch.setattr(watch_module, "_encode_event", counted("watch", watch_module._encode_event))
    monkeypatch.setattr(ScanCursor, "_request_page", counted("scan", ScanCursor._request_page))
    await cluster.admin().CreateKeyspace(admin_pb2.CreateKeyspaceRequest(name="one", partitions=1))
    watch = kv.Watch(pb.WatchRequest(keyspace="one"))
    await watch.read()
    rows = [b"%03d" % i for i in range(40)]
    for key in rows:
        await kv.Put(pb.PutRequest(keyspace="one", key=key, value=VALUE))
    scan = kv.Scan(pb.ScanRequest(keyspace="one"))
    await scan.read()
    await asyncio.sleep(0.5)
    assert made["watch"] < 20 and made["scan"] < 20, f"of 40 replies, and as many pages: {made}"
    reported = [event.record.key for reply in await events_of(watch, len(rows)) for event in reply.events]
    assert reported == rows, "and nothing is lost"


async def test_a_large_transaction_is_delivered_in_marked_parts(kv: Any) -> None:
    watch = kv.Watch(pb.WatchRequest())
    begun = await watch.read()
    group = [pb.TransactPut(key=key, value=VALUE) for key in KEYS]
    one = pb.WatchRequest(prefix=b"k", since=begun.cursor)
    assert (await kv.Transact(pb.TransactRequest(puts=group))).committed
    replies = await events_of(watch, len(KEYS))
    assert sorted(event.record.key for reply in replies for event in reply.events) == KEYS
    assert not replies[-1].more
    for reply in replies:
        if reply.more:  # to go on after it is to begin with the same partition's branch again
            again = await events_of(kv.Watch(pb.WatchRequest(since=reply.cursor)), len(reply.events))
            assert reply.events[0].record.key in [event.record.key for each in again for event in each.events]
    assert sum(len(reply.events) for reply in await events_of(kv.Watch(one), len(KEYS))) == len(KEYS)


async def test_many_values_are_refused_with_advice(cluster: InProcessCluster, kv: Any) -> None:
    await fill(kv, "")
    async with refused(errors.RequestTooLarge, grpc.StatusCode.INVALID_ARGUMENT) as reported:
        await kv.GetMany(pb.GetManyRequest(keys=KEYS, reply_bytes_max=4 << 20))
    assert "ask for fewer keys" in str(reported[0])
    assert len((await kv.GetMany(pb.GetManyRequest(keys=KEYS[:4], reply_bytes_max=4 << 20))).records) == 4
    everything = await cluster.kv().GetMany(pb.GetManyRequest(keys=KEYS))
    assert [record.value for record in everything.records] == [VALUE] * len(KEYS)


@pytest.mark.parametrize("mode", MODES)
async def test_a_watch_on_a_node_that_is_cut_off_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mode: str
) -> None:
    """Until then it reports no progress; and the Python client gets an event that it is late."""
    monkeypatch.setattr(watch_module, "OUTAGE_S", 1.0)
    monkeypatch.setattr(watchers, "CUT_OFF_NOTICE_MS", 6_000)
    async with running_cluster(tmp_path, 3) as cluster:
        await cluster.admin().CreateKeyspace(admin_pb2.CreateKeyspaceRequest(name=mode, mode=mode, partitions=1))
        call = cluster.kv().Watch(pb.WatchRequest(keyspace=mode, progress_ms=50))
        await call.read()
        listen = cluster.config("n1").listen
        assert listen is not None
        client = AsyncClient(f"kv://{listen.client}", keyspace=mode, timeout=TIMEOUT_S)
        async with client as db, db.watch(progress=0.5) as events:
            for name in ("n2", "n3"):
                await cluster.stop(name)
            async with refused(errors.QuorumUnreachable, UNAVAILABLE), asyncio.timeout(TIMEOUT_S):
                while True:
                    await call.read()
            async with asyncio.timeout(TIMEOUT_S):
                while (event := await anext(events)).kind != "lagging":
                    pass
            assert event.behind > 0


async def test_a_call_without_a_deadline_ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also if it queries many partitions, one after the other."""
    monkeypatch.setattr(errors_module, "DEADLINE_MS_DEFAULT", 1_000)
    async with running_cluster(tmp_path, 3) as cluster:
        kv = cluster.kv()
        for name in ("n2", "n3"):
            await cluster.stop(name)
        keys = [b"%d" % i for i in range(50)]
        pairs = [pb.Pair(key=key, value=b"v") for key in keys]
        began = time.monotonic()
        many = await asyncio.wait_for(kv.PutMany(pb.PutManyRequest(pairs=pairs)), TIMEOUT_S)
        assert len(many.failures) == len(pairs)
        calls = [
            kv.Get(pb.GetRequest(key=b"k")),
            kv.GetMany(pb.GetManyRequest(keys=keys)),
            kv.Transact(pb.TransactRequest(puts=[pb.TransactPut(key=key, value=b"v") for key in keys])),
        ]
        for call in calls:
            with pytest.raises(grpc.aio.AioRpcError):
                await asyncio.wait_for(call, TIMEOUT_S)
        assert time.monotonic() - began < 6, "eight partitions must not take eight times as long"
