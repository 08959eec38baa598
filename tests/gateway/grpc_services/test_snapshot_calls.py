"""Snapshot reads and history in unary calls, as another language makes them."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import grpc
import pytest

from kvstore.clocks.versions import Version
from kvstore.core import errors
from kvstore.core.ids import PartitionId, TimelineId
from kvstore.v1 import kv_pb2 as pb
from tests.support.server.real_nodes import InProcessCluster, refused, running_cluster

INVALID = grpc.StatusCode.INVALID_ARGUMENT


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[InProcessCluster]:
    async with running_cluster(tmp_path, 1) as cluster:
        yield cluster


async def history(cluster: InProcessCluster, key: bytes, limit: int | None = None) -> list[pb.Record]:
    request = pb.HistoryRequest(key=key, limit=limit)
    return [record async for reply in cluster.kv().History(request) for record in reply.records]


async def test_a_history_is_a_stream_of_records(cluster: InProcessCluster) -> None:
    kv = cluster.kv()
    assert await history(cluster, b"key") == []
    first = await kv.Put(pb.PutRequest(key=b"key", value=b"1"))
    gone = await kv.Delete(pb.DeleteRequest(key=b"key"))
    last = await kv.Put(pb.PutRequest(key=b"key", value=b"2", ttl_ms=60_000))
    records = await history(cluster, b"key")
    assert [(one.exists, one.value) for one in records] == [(True, b"2"), (False, b""), (True, b"1")]
    assert [one.version for one in records] == [last.version, gone.version, first.version]
    assert [one.written_ms for one in records] == [Version.parse(one.version).wall for one in records]
    assert [one.expires_ms for one in records] == [records[0].written_ms + 60_000, 0, 0]
    assert await history(cluster, b"key", limit=2) == records[:2]


async def test_reads_as_of_a_version_or_a_time(cluster: InProcessCluster) -> None:
    kv = cluster.kv()
    written = await kv.PutMany(pb.PutManyRequest(pairs=[pb.Pair(key=b"k%d" % i, value=b"1") for i in range(9)]))
    last = max(map(Version.parse, written.versions), key=lambda version: version.stamp)
    await asyncio.sleep(0.002)  # the next ones are of another millisecond
    await kv.PutMany(pb.PutManyRequest(pairs=[pb.Pair(key=b"k%d" % i, value=b"2") for i in range(12)]))
    for then in ({"as_of_version": str(last)}, {"as_of_ms": last.wall}):
        found = await kv.Get(pb.GetRequest(key=b"k0", **then))  # type: ignore[arg-type]
        assert found.record.value == b"1" and found.receipt.stamp >> 16 == last.wall
        many = await kv.GetMany(pb.GetManyRequest(keys=[b"k0", b"k8", b"k9"], **then))  # type: ignore[arg-type]
        assert [record.value for record in many.records] == [b"1", b"1", b""]
        scan = kv.Scan(pb.ScanRequest(limit=100, **then))  # type: ignore[arg-type]
        records = [record async for reply in scan for record in reply.records]
        assert [(one.key, one.value) for one in records] == [(b"k%d" % i, b"1") for i in range(9)]


async def test_an_instant_that_cannot_be_read_is_refused(cluster: InProcessCluster) -> None:
    kv = cluster.kv()
    written = await kv.Put(pb.PutRequest(key=b"key", value=b"1"))
    foreign = str(Version(TimelineId(1), PartitionId(1), Version.parse(written.version).stamp))
    async with refused(errors.HistoryGone, grpc.StatusCode.OUT_OF_RANGE) as reported:
        await kv.Get(pb.GetRequest(key=b"key", as_of_ms=1))
    assert reported[0].facts["history_seconds"] == 60
    async with refused(errors.WrongTimeline, INVALID):
        await kv.Get(pb.GetRequest(key=b"key", as_of_version=foreign))
    async with refused(errors.InvalidRequest, INVALID):
        await kv.Get(pb.GetRequest(key=b"key", as_of_version="yesterday"))
    async with refused(errors.InvalidRequest, INVALID) as reported:
        await kv.GetMany(pb.GetManyRequest(keys=[b"key"], level=pb.READ_LEVEL_SNAPSHOT))
    assert "as_of_ms" in str(reported[0])


async def test_large_values_come_in_several_replies(cluster: InProcessCluster) -> None:
    kv = cluster.kv()
    for number in range(10):
        await kv.Put(pb.PutRequest(key=b"key", value=b"%d" % number * (1 << 20)))
    replies = [reply async for reply in kv.History(pb.HistoryRequest(key=b"key"))]
    values = [record.value[-1:] for reply in replies for record in reply.records]
    assert len(replies) > 1 and values == [b"%d" % number for number in range(9, -1, -1)]
