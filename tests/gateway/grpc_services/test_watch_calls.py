"""Watching by one call, as another language does it."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from kvstore import AsyncClient, errors
from kvstore.clocks.encoding import encode_context
from kvstore.data_model.change_feed import Cursor
from kvstore.v1 import admin_pb2
from kvstore.v1 import kv_pb2 as pb
from tests.support.server.real_nodes import TIMEOUT_S, InProcessCluster, refused, running_cluster, until

INVALID = grpc.StatusCode.INVALID_ARGUMENT
PUT, DELETE, CONFLICT, SNAPSHOT = (
    pb.Event.Kind.Value(f"KIND_{name}") for name in ["PUT", "DELETE", "CONFLICT", "SNAPSHOT"]
)
KEYS = [b"k%02d" % number for number in range(40)]
MODES = ["leader", "leaderless", "multileader"]


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[InProcessCluster]:
    async with running_cluster(tmp_path, 1) as cluster:
        yield cluster


async def keyspace_of(cluster: InProcessCluster, mode: str) -> str:
    await cluster.admin().CreateKeyspace(admin_pb2.CreateKeyspaceRequest(name=mode, mode=mode, partitions=4))
    return mode


class Watcher:
    """One call, and the events that it has delivered so far."""

    def __init__(self, cluster: InProcessCluster, **requested: Any) -> None:
        self._call = cluster.kv().Watch(pb.WatchRequest(**requested))
        self.events: list[pb.Event] = []
        self.cursor = ""

    async def receive(self) -> pb.WatchReply:
        """The next reply. Raises what ended the call."""
        async with asyncio.timeout(TIMEOUT_S):
            reply = await self._call.read()
        assert reply is not grpc.aio.EOF, "there is no end"
        self.events += reply.events
        self.cursor = reply.cursor
        return reply

    def quit(self) -> None:
        self._call.cancel()

    async def until(self, count: int) -> list[tuple[int, bytes, bytes]]:
        """Kind, key and value of as many events."""
        while len(self.events) < count:
            await self.receive()
        return [(event.kind, event.record.key, event.record.value) for event in self.events]


async def test_every_write_is_delivered_once_with_its_version_and_operation(cluster: InProcessCluster) -> None:
    kv, watcher = cluster.kv(), Watcher(cluster, prefix=b"k")
    first = await watcher.receive()
    assert first.cursor and not first.events, "it says that it has begun"
    put = await kv.Put(
        pb.PutRequest(key=b"k", value=b"1", ttl_ms=60_000, operation=pb.OperationId(client=9, sequence=1))
    )
    await kv.Put(pb.PutRequest(key=b"other", value=b"1"))
    gone = await kv.Delete(pb.DeleteRequest(key=b"k"))
    assert await watcher.until(2) == [(PUT, b"k", b"1"), (DELETE, b"k", b"")]
    written, deleted = watcher.events
    assert (written.record.version, deleted.record.version) == (put.version, gone.version)
    assert written.operation == pb.OperationId(client=9, sequence=1) and written.record.expires_ms
    assert deleted.record.written_ms >= written.record.written_ms and not deleted.record.exists


@pytest.mark.parametrize("mode", MODES)
async def test_a_snapshot_is_followed_by_what_is_written_after_it(cluster: InProcessCluster, mode: str) -> None:
    kv, keyspace = cluster.kv(), await keyspace_of(cluster, mode)
    await kv.PutMany(pb.PutManyRequest(keyspace=keyspace, pairs=[pb.Pair(key=key, value=b"1") for key in KEYS]))
    watcher = Watcher(cluster, keyspace=keyspace, snapshot=True)
    assert await watcher.until(len(KEYS)) == [(SNAPSHOT, key, b"1") for key in KEYS]
    assert (await watcher.receive()).ends_snapshot
    context = watcher.events[0].record.version if mode != "leader" else ""
    await kv.Put(pb.PutRequest(keyspace=keyspace, key=KEYS[0], value=b"2", context=context))
    assert (await watcher.until(len(KEYS) + 1))[-1] == (PUT, KEYS[0], b"2")


@pytest.mark.parametrize("mode", MODES)
async def test_cursors_are_those_of_the_python_client(cluster: InProcessCluster, mode: str) -> None:
    kv, keyspace = cluster.kv(), await keyspace_of(cluster, mode)
    watcher = Watcher(cluster, keyspace=keyspace, key=b"a")
    await watcher.receive()
    await kv.Put(pb.PutRequest(keyspace=keyspace, key=b"a", value=b"1"))
    await watcher.until(1)
    await kv.Delete(pb.DeleteRequest(keyspace=keyspace, key=b"a"))
    listen = cluster.config("n1").listen
    assert listen is not None
    async with AsyncClient(f"kv://{listen.client}", keyspace=keyspace, timeout=TIMEOUT_S) as db:
        async with db.watch("a", since=watcher.cursor) as events:
            event = await anext(events)
            assert (event.kind, event.key) == ("delete", b"a")
        await db.put("a", b"3")
    again = Watcher(cluster, keyspace=keyspace, key=b"a", since=event.cursor)
    assert await again.until(1) == [(PUT, b"a", b"3")]


async def test_concurrent_values_are_a_conflict(cluster: InProcessCluster) -> None:
    kv, keyspace = cluster.kv(), await keyspace_of(cluster, "leaderless")
    watcher = Watcher(cluster, keyspace=keyspace)
    await watcher.receive()
    for value in (b"milk", b"tea"):
        await kv.Put(pb.PutRequest(keyspace=keyspace, key=b"42", value=value))
    assert await watcher.until(2) == [(PUT, b"42", b"milk"), (CONFLICT, b"42", b"")]
    assert [one.value for one in watcher.events[1].record.siblings] == [b"milk", b"tea"]


async def test_progress_is_reported_on_request(cluster: InProcessCluster) -> None:
    watcher = Watcher(cluster, key=b"a", progress_ms=50)
    for _ in range(3):
        reply = await watcher.receive()
        assert reply.cursor and not reply.events


@pytest.mark.parametrize("mode", ["leader", "leaderless"])
async def test_a_watch_continues_while_nodes_stop_and_start(tmp_path: Path, mode: str) -> None:
    async with running_cluster(tmp_path, 3) as cluster:
        kv, keyspace = cluster.kv(), await keyspace_of(cluster, mode)
        watcher = Watcher(cluster, keyspace=keyspace)
        await watcher.receive()
        for number, name in enumerate(("", "n2", "n3")):
            if name:
                await cluster.stop(name)
            for key in KEYS[number::3]:
                await kv.Put(pb.PutRequest(keyspace=keyspace, key=key, value=b"1"), timeout=TIMEOUT_S)
            if name:
                await cluster.start(name)
                await cluster.ready()
        assert sorted(await watcher.until(len(KEYS))) == [(PUT, key, b"1") for key in KEYS]


async def test_partitions_are_polled_no_longer_than_the_call_lasts(cluster: InProcessCluster) -> None:
    client = await cluster.listeners["n1"].frontend.clients.of(cluster.one.gate.anonymous)

    def is_asking() -> bool:
        return any(not future.done() for batch in client._runtime.dispatcher.pending for future in batch.futures)

    watcher = Watcher(cluster)
    await watcher.receive()
    await until(is_asking, "nobody was asked")
    watcher.quit()
    await until(lambda: not is_asking(), "they are still asked")


async def test_a_compacted_log_is_reported_or_replaced_by_a_snapshot(cluster: InProcessCluster) -> None:
    kv, keyspace = cluster.kv(), await keyspace_of(cluster, "leaderless")
    await kv.Put(pb.PutRequest(keyspace=keyspace, key=b"a", value=b"1"))
    watcher = Watcher(cluster, keyspace=keyspace)
    await watcher.receive()
    cursor = Cursor.parse(watcher.cursor)
    forgotten = cursor._replace(positions=dict.fromkeys(cursor.positions, encode_context({0: 1, 1: 12345})))
    async with refused(errors.FeedCompacted, grpc.StatusCode.OUT_OF_RANGE):
        late = Watcher(cluster, keyspace=keyspace, since=str(forgotten))
        while True:
            await late.receive()
    late = Watcher(cluster, keyspace=keyspace, since=str(forgotten), snapshot=True)
    while not (await late.receive()).begins_again:
        assert not late.events
    assert await late.until(1) == [(SNAPSHOT, b"a", b"1")]


async def test_an_invalid_watch_is_refused_by_name(cluster: InProcessCluster) -> None:
    one_key = Watcher(cluster, key=b"a")
    await one_key.receive()
    for requested, kind, status in (
        ({"keyspace": "nobody"}, errors.UnknownKeyspace, grpc.StatusCode.NOT_FOUND),
        ({"key": b""}, errors.EmptyKey, INVALID),
        ({"prefix": b"k" * 482}, errors.KeyTooLarge, INVALID),
        ({"since": "yesterday"}, errors.InvalidRequest, INVALID),
        ({"since": one_key.cursor}, errors.InvalidRequest, INVALID),
    ):
        async with refused(kind, status):
            await Watcher(cluster, **requested).receive()


async def test_a_leaderless_watch_follows_the_replicas_that_move(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, 3) as cluster:
        request = admin_pb2.CreateKeyspaceRequest(name="moving", mode="leaderless", partitions=1, replicas=2)
        await cluster.admin().CreateKeyspace(request)
        partition_id, node = cluster.partition_id_of(b"k", "moving"), cluster.one.node
        staying, leaving = old = node.ring.replica_set(partition_id).replicas
        (new,) = {"n1", "n2", "n3"} - set(old)
        watcher = Watcher(cluster, keyspace="moving", progress_ms=50)
        await watcher.receive()
        cursor = Cursor.parse(watcher.cursor)
        await cluster.admin().MoveReplicas(admin_pb2.MoveReplicasRequest(group=partition_id, replicas=[staying, new]))
        while {name for _, name in Cursor.parse(watcher.cursor).positions} != {staying, new}:
            await watcher.receive()
        await cluster.kv().Put(pb.PutRequest(keyspace="moving", key=b"k", value=b"1"))
        for each in (watcher, Watcher(cluster, keyspace="moving", since=str(cursor))):
            assert await each.until(1) == [(PUT, b"k", b"1")]
        await cluster.kv().Put(pb.PutRequest(keyspace="moving", key=b"l", value=b"2"))
        await until(lambda: not node.ring.changes, "the end of the move")
        await cluster.admin().MoveReplicas(admin_pb2.MoveReplicasRequest(group=partition_id, replicas=[new, leaving]))
        while {name for _, name in Cursor.parse(watcher.cursor).positions} != {new, leaving}:
            await watcher.receive()
        await cluster.kv().Put(pb.PutRequest(keyspace="moving", key=b"m", value=b"3"))
        for each in (watcher, Watcher(cluster, keyspace="moving", since=str(cursor))):
            assert sorted(key for _, key, _ in await each.until(3)) == [b"k", b"l", b"m"]
