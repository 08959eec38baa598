"""Unary calls, as grpcurl or another language makes them: every call, and every error with its details."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import Mock

import grpc
import pytest

from kvstore.clocks.versions import Version
from kvstore.core import errors
from kvstore.gateway.grpc_services import reads
from kvstore.node.leader.rows import mvcc_store
from kvstore.node.status.readiness import Readiness
from kvstore.v1 import admin_pb2
from kvstore.v1 import kv_pb2 as pb
from tests.support.server.real_nodes import TIMEOUT_S, InProcessCluster, refused, running_cluster

INVALID, NOT_FOUND = grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.NOT_FOUND
MIB = 1 << 20


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[InProcessCluster]:
    async with running_cluster(tmp_path, 1) as cluster:
        yield cluster


async def test_put_get_and_delete(cluster: InProcessCluster) -> None:
    kv = cluster.kv()
    missing = await kv.Get(pb.GetRequest(key=b"key"))
    assert (missing.record.key, missing.record.exists, missing.record.version) == (b"key", False, "")
    written = await kv.Put(pb.PutRequest(key=b"key", value=b"value"))
    assert written.found and written.receipt.on_disk == 1 and written.receipt.node == "n1"
    found = await kv.Get(pb.GetRequest(key=b"key"))
    assert (found.record.exists, found.record.value, found.record.version) == (True, b"value", written.version)
    assert found.record.written_ms == Version.parse(written.version).wall
    assert found.receipt.by_lease
    deleted = await kv.Delete(pb.DeleteRequest(key=b"key"))
    assert deleted.found and Version.parse(deleted.version) > Version.parse(written.version)
    assert not (await kv.Delete(pb.DeleteRequest(key=b"key"))).found
    assert not (await kv.Get(pb.GetRequest(key=b"key"))).record.exists


async def test_a_put_with_a_ttl(cluster: InProcessCluster) -> None:
    kv = cluster.kv()
    written = await kv.Put(pb.PutRequest(key=b"key", value=b"value", ttl_ms=60_000))
    record = (await kv.Get(pb.GetRequest(key=b"key"))).record
    assert record.expires_ms == record.written_ms + 60_000
    assert (await kv.Put(pb.PutRequest(key=b"key", value=b"value", if_version=written.version))).found
    assert (await kv.Get(pb.GetRequest(key=b"key"))).record.expires_ms == 0, "a put without a ttl stays"
    await kv.PutMany(pb.PutManyRequest(pairs=[pb.Pair(key=b"key", value=b"value", ttl_ms=100)]))
    async with asyncio.timeout(TIMEOUT_S):
        while (await kv.Get(pb.GetRequest(key=b"key"))).record.exists:
            pass
    assert (await kv.Put(pb.PutRequest(key=b"key", value=b"next", if_absent=True))).found
    async with refused(errors.InvalidRequest, INVALID) as reported:
        await kv.Put(pb.PutRequest(key=b"key", value=b"value", ttl_ms=1 << 62))
    assert "ten years" in str(reported[0]) and reported[0].definite


async def test_conditions(cluster: InProcessCluster) -> None:
    kv = cluster.kv()
    first = await kv.Put(pb.PutRequest(key=b"key", value=b"1", if_absent=True))
    async with refused(errors.PreconditionFailed, grpc.StatusCode.FAILED_PRECONDITION) as reported:
        await kv.Put(pb.PutRequest(key=b"key", value=b"2", if_absent=True))
    assert reported[0].facts == {"key": b"key", "version": first.version}
    second = await kv.Put(pb.PutRequest(key=b"key", value=b"2", if_version=first.version))
    async with refused(errors.PreconditionFailed, grpc.StatusCode.FAILED_PRECONDITION) as reported:
        await kv.Delete(pb.DeleteRequest(key=b"key", if_version=first.version))
    assert reported[0].facts["version"] == second.version and "nothing was written" in str(reported[0])
    await kv.Delete(pb.DeleteRequest(key=b"key", if_version=second.version))
    async with refused(errors.PreconditionFailed, grpc.StatusCode.FAILED_PRECONDITION) as reported:
        await kv.Put(pb.PutRequest(key=b"key", value=b"3", if_version=second.version))
    assert reported[0].facts["version"] is None and "does not exist" in str(reported[0])
    async with refused(errors.InvalidRequest, INVALID):
        await kv.Put(pb.PutRequest(key=b"key", value=b"3", if_version=second.version, if_absent=True))


async def test_a_version_of_another_key_never_matches(cluster: InProcessCluster) -> None:
    """Timestamps are unique inside a partition only: two keys of two partitions may have the same."""
    kv = cluster.kv()
    written = Version.parse((await kv.Put(pb.PutRequest(key=b"key", value=b"1"))).version)
    keys = [b"k%d" % i for i in range(99)]
    elsewhere = next(key for key in keys if cluster.partition_id_of(key) != written.group)
    foreign = str(Version(written.timeline, cluster.partition_id_of(elsewhere), written.stamp))
    for call in (
        kv.Put(pb.PutRequest(key=b"key", value=b"2", if_version=foreign)),
        kv.Delete(pb.DeleteRequest(key=b"key", if_version=foreign)),
    ):
        async with refused(errors.InvalidRequest, INVALID) as reported:
            await call
        assert "comes from a key of another partition" in str(reported[0]) and reported[0].definite
    neighbour = next(key for key in keys if cluster.partition_id_of(key) == written.group)
    near = await kv.Put(pb.PutRequest(key=neighbour, value=b"1"))
    async with refused(errors.PreconditionFailed, grpc.StatusCode.FAILED_PRECONDITION):
        await kv.Put(pb.PutRequest(key=b"key", value=b"2", if_version=near.version))
    assert (await kv.Get(pb.GetRequest(key=b"key"))).record.value == b"1"


async def test_a_version_of_another_timeline_is_refused(cluster: InProcessCluster) -> None:
    kv = cluster.kv()
    written = await kv.Put(pb.PutRequest(key=b"key", value=b"1"))
    ours = Version.parse(written.version)
    foreign = str(Version(ours.timeline ^ 1, ours.group, ours.stamp))  # type: ignore[arg-type]
    for call in (
        kv.Put(pb.PutRequest(key=b"key", value=b"2", if_version=foreign)),
        kv.Delete(pb.DeleteRequest(key=b"key", if_version=foreign)),
    ):
        async with refused(errors.WrongTimeline, INVALID):
            await call
    assert (await kv.Get(pb.GetRequest(key=b"key"))).record.value == b"1"


async def test_a_node_with_an_old_ring_does_not_deny_a_keyspace(cluster, monkeypatch):
    monkeypatch.setattr(Readiness, "has_present_ring", False)
    async with refused(errors.NotReady, grpc.StatusCode.UNAVAILABLE):
        await cluster.kv().Get(pb.GetRequest(key=b"k", keyspace="new"))


async def test_bad_requests_are_refused_by_name_and_change_nothing(cluster: InProcessCluster) -> None:
    kv = cluster.kv()
    cases = [
        (kv.Put(pb.PutRequest(key=b"", value=b"v")), errors.EmptyKey, INVALID),
        (kv.Get(pb.GetRequest(key=b"")), errors.EmptyKey, INVALID),
        (kv.Put(pb.PutRequest(key=b"k" * 481, value=b"v")), errors.KeyTooLarge, INVALID),
        (kv.Put(pb.PutRequest(key=b"k", value=b"v" * (MIB + 1))), errors.ValueTooLarge, INVALID),
        (kv.Put(pb.PutRequest(key=b"k", value=b"v", keyspace="nobody")), errors.UnknownKeyspace, NOT_FOUND),
        (kv.Get(pb.GetRequest(key=b"k", keyspace="nobody")), errors.UnknownKeyspace, NOT_FOUND),
        (kv.Put(pb.PutRequest(key=b"k", value=b"v", if_version="garbage")), errors.InvalidRequest, INVALID),
        (kv.Put(pb.PutRequest(key=b"k", value=b"v", acks=9)), errors.InvalidRequest, INVALID),  # type: ignore[arg-type]
        (kv.Get(pb.GetRequest(key=b"k", level=9)), errors.InvalidRequest, INVALID),  # type: ignore[arg-type]
        (
            kv.Put(pb.PutRequest(key=b"k", value=b"v", operation=pb.OperationId(client=(1 << 64) - 1, sequence=1))),
            errors.InvalidRequest,
            INVALID,
        ),
    ]
    for call, kind, status in cases:
        async with refused(kind, status) as reported:
            await call
        assert reported[0].definite
    assert not (await kv.Get(pb.GetRequest(key=b"k"))).record.exists


@pytest.mark.parametrize("method", ["Kv/Put", "Kv/GetMany", "Kv/Scan", "Admin/CreateKeyspace"])
async def test_bytes_that_are_no_message_are_refused_by_name(cluster: InProcessCluster, method: str) -> None:
    channel = cluster.channel()
    call = channel.unary_stream if method.endswith("Scan") else channel.unary_unary
    async with refused(errors.MalformedFrame, INVALID):
        answer = call(f"/kvstore.v1.{method}")(b"\xff\xff\xff")
        _ = [part async for part in answer] if method.endswith("Scan") else await answer


@pytest.mark.parametrize("call", ["Put", "Get", "PutMany", "Outcome"])
async def test_bytes_that_are_no_request_end_their_call_and_nothing_else(cluster: InProcessCluster, call: str) -> None:
    raw = cluster.channel().unary_unary(f"/kvstore.v1.Kv/{call}")
    for garbage in (b"\xff" * 20, b"\x0a\xff\xff\xff\x7f", bytes(range(256))):
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await raw(garbage)
        assert caught.value.code() in (grpc.StatusCode.INTERNAL, INVALID), caught.value
    assert not cluster.one.ended.done()
    assert (await cluster.kv().Put(pb.PutRequest(key=b"key", value=b"v"))).found


async def test_bytes_that_are_no_message_end_their_session_and_nothing_else(cluster: InProcessCluster) -> None:
    stream = cluster.channel().stream_stream("/kvstore.v1.Kv/Session")()
    await stream.write(b"\xff" * 20)
    async with asyncio.timeout(TIMEOUT_S):
        assert await stream.code() is not grpc.StatusCode.OK
    assert not cluster.one.ended.done()
    assert (await cluster.kv().Put(pb.PutRequest(key=b"key", value=b"v"))).found


async def test_a_request_too_large_for_a_message_is_refused_by_grpc(cluster: InProcessCluster) -> None:
    pairs = [pb.Pair(key=b"%d" % i, value=b"v" * MIB) for i in range(18)]
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await cluster.kv().PutMany(pb.PutManyRequest(pairs=pairs))
    assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED


async def test_a_retry_with_an_operation_id_is_exact_and_its_outcome_is_known(cluster: InProcessCluster) -> None:
    kv = cluster.kv()
    operation = pb.OperationId(client=99, sequence=5)
    first = await kv.Put(pb.PutRequest(key=b"key", value=b"1", if_absent=True, operation=operation))
    again = await kv.Put(pb.PutRequest(key=b"key", value=b"1", if_absent=True, operation=operation))
    assert again.version == first.version
    for request in (pb.OutcomeRequest(operation=operation), pb.OutcomeRequest(operation=operation, key=b"key")):
        outcome = await kv.Outcome(request)
        assert outcome.outcome == pb.OutcomeReply.OUTCOME_WRITTEN and outcome.version == first.version
    refusal = pb.OperationId(client=99, sequence=6)
    async with refused(errors.PreconditionFailed, grpc.StatusCode.FAILED_PRECONDITION):
        await kv.Put(pb.PutRequest(key=b"key", value=b"2", if_absent=True, operation=refusal))
    assert (await kv.Outcome(pb.OutcomeRequest(operation=refusal))).outcome == pb.OutcomeReply.OUTCOME_REFUSED
    unseen = pb.OperationId(client=99, sequence=7)
    assert (await kv.Outcome(pb.OutcomeRequest(operation=unseen))).outcome == pb.OutcomeReply.OUTCOME_NOT_SEEN


async def test_many_keys_over_all_partitions_come_in_the_requested_order(cluster: InProcessCluster) -> None:
    kv = cluster.kv()
    keys = [b"key%03d" % i for i in range(100)]
    written = await kv.PutMany(pb.PutManyRequest(pairs=[pb.Pair(key=key, value=key) for key in keys]))
    assert len(written.versions) == 100 and all(written.versions) and not written.failures
    requested = [*reversed(keys), b"missing", keys[3], keys[3]]
    found = await kv.GetMany(pb.GetManyRequest(keys=requested))
    assert [record.key for record in found.records] == requested
    assert [record.value for record in found.records] == [key if key != b"missing" else b"" for key in requested]
    assert [record.exists for record in found.records] == [key != b"missing" for key in requested]
    assert found.records[0].version == written.versions[-1]


async def test_of_many_writes_those_that_fail_are_named(cluster: InProcessCluster) -> None:
    kv = cluster.kv()
    good, bad = (
        b"good",
        next(b"k%d" % i for i in range(99) if cluster.partition_id_of(b"k%d" % i) != cluster.partition_id_of(b"good")),
    )
    pairs = [pb.Pair(key=good, value=b"v"), pb.Pair(key=bad, value=b"v" * (MIB + 1))]
    written = await kv.PutMany(pb.PutManyRequest(pairs=pairs))
    assert written.versions[0] and not written.versions[1]
    [failure] = written.failures
    assert failure.code == "ValueTooLarge" and failure.definite
    assert (await kv.Get(pb.GetRequest(key=good))).record.exists


async def test_the_pairs_of_one_raft_group_take_one_commit(cluster):
    await cluster.admin().CreateKeyspace(admin_pb2.CreateKeyspaceRequest(name="wide", partitions=64))
    kv = cluster.kv()
    mark = pb.PutRequest(keyspace="wide", key=b"mark")
    before = (await kv.Put(mark)).receipt.index
    pairs = [pb.Pair(key=b"%d" % number) for number in range(200)]
    assert all((await kv.PutMany(pb.PutManyRequest(keyspace="wide", pairs=pairs))).versions)
    assert (await kv.Put(mark)).receipt.index - before <= 4, "the pairs, the mark, and perhaps entries of the node"


@pytest.mark.parametrize("count", [3, 50])
async def test_a_repeated_key_is_written_in_order_beside_invalid_pairs(cluster, count):
    pairs = [pb.Pair(key=b"again", value=b"%d" % number) for number in range(count)]
    invalid = [pb.Pair(key=b""), pb.Pair(key=b"again", ttl_ms=1 << 62)]
    written = await cluster.kv().PutMany(pb.PutManyRequest(pairs=invalid + pairs))
    assert [failure.code for failure in written.failures] == ["EmptyKey", "InvalidRequest"]
    assert len(set(written.versions[2:])) == count
    record = (await cluster.kv().Get(pb.GetRequest(key=b"again"))).record
    assert (record.value, record.version) == (pairs[-1].value, written.versions[-1])


async def test_an_atomic_batch_is_whole_and_stays_in_one_partition(cluster: InProcessCluster) -> None:
    kv = cluster.kv()
    partition_id = cluster.partition_id_of(b"a")
    keys = [b"a%d" % i for i in range(300)]
    together = [key for key in keys if cluster.partition_id_of(key) == partition_id][:3]
    elsewhere = next(key for key in keys if cluster.partition_id_of(key) != partition_id)
    written = await kv.PutMany(pb.PutManyRequest(pairs=[pb.Pair(key=key, value=b"1") for key in together], atomic=True))
    assert all(written.versions) and not written.failures
    torn = [pb.Pair(key=key, value=b"2") for key in (*together, elsewhere)]
    async with refused(errors.InvalidRequest, INVALID) as reported:
        await kv.PutMany(pb.PutManyRequest(pairs=torn, atomic=True))
    assert "stays in one partition" in str(reported[0])
    too_large = [pb.Pair(key=together[0], value=b"2"), pb.Pair(key=together[1], value=b"2" * (MIB + 1))]
    failed = await kv.PutMany(pb.PutManyRequest(pairs=too_large, atomic=True))
    assert not any(failed.versions) and {failure.code for failure in failed.failures} == {"ValueTooLarge"}
    found = await kv.GetMany(pb.GetManyRequest(keys=[*together, elsewhere]))
    assert [record.value for record in found.records] == [b"1", b"1", b"1", b""]


async def scanned(cluster: InProcessCluster, **request: object) -> list[pb.Record]:
    return [record async for reply in cluster.kv().Scan(pb.ScanRequest(**request)) for record in reply.records]  # type: ignore[arg-type]


async def test_a_scan_merges_all_partitions_in_key_order(cluster: InProcessCluster) -> None:
    kv = cluster.kv()
    keys = sorted(b"s%04d" % i for i in range(300))
    await kv.PutMany(pb.PutManyRequest(pairs=[pb.Pair(key=key, value=key * 50) for key in keys]))
    await kv.Put(pb.PutRequest(key=b"t", value=b"v"))
    assert [record.key for record in await scanned(cluster, start=b"s", end=b"t")] == keys
    assert [record.key for record in await scanned(cluster)] == [*keys, b"t"]
    assert [record.key for record in await scanned(cluster, start=b"s0100", limit=7)] == keys[100:107]
    assert [record.key for record in await scanned(cluster, prefix=b"s01")] == keys[100:200]
    for after, rest in ((b"a", keys[100:200]), (b"s0150", keys[151:200]), (b"t" * 999, [])):
        assert [record.key for record in await scanned(cluster, prefix=b"s01", after=after)] == rest
    with pytest.raises(grpc.RpcError, match="either a prefix, or start and end"):
        await scanned(cluster, prefix=b"s", end=b"t")
    only_keys = await scanned(cluster, start=b"s", limit=3, keys_only=True)
    assert [(record.key, record.value) for record in only_keys] == [(key, b"") for key in keys[:3]]
    assert all(record.version for record in only_keys)
    assert await scanned(cluster, start=b"z") == [] == await scanned(cluster, start=b"t", end=b"s")


async def test_a_short_scan_takes_one_page(cluster: InProcessCluster) -> None:
    def pages() -> int:
        return sum(each.node.operations["page"] for each in cluster.runtimes.values())

    keys = [b"short%03d" % i for i in range(600)]
    await cluster.kv().PutMany(pb.PutManyRequest(pairs=[pb.Pair(key=key, value=b"v") for key in keys]))
    before = pages()
    assert [record.key for record in await scanned(cluster, start=keys[0], end=keys[20])] == keys[:20]
    assert pages() - before in (1, 2), "a follower counts it, too"
    assert [record.key for record in await scanned(cluster, start=keys[0], limit=550)] == keys[:550]


async def test_a_scan_refuses_a_negative_read_level(cluster: InProcessCluster) -> None:
    async with refused(errors.InvalidRequest, INVALID):
        await scanned(cluster, level=-1)


async def test_a_scan_of_large_values_is_paged(cluster: InProcessCluster) -> None:
    kv = cluster.kv()
    for i in range(24):
        await kv.Put(pb.PutRequest(key=b"large%02d" % i, value=b"%02d" % i * (MIB // 2)))
    found = await scanned(cluster, start=b"large", end=b"largf")
    assert [record.value[:2] for record in found] == [b"%02d" % i for i in range(24)]


async def test_a_scan_continues_after_many_deleted_keys(cluster: InProcessCluster, monkeypatch) -> None:
    monkeypatch.setattr(mvcc_store, "UNUSED_BYTES_MAX", 2 * mvcc_store.ROW_EFFORT)
    kv, keys = cluster.kv(), [b"gone%02d" % i for i in range(40)]
    await kv.PutMany(pb.PutManyRequest(pairs=[pb.Pair(key=key, value=b"v") for key in keys]))
    for key in keys[:-2]:
        await kv.Delete(pb.DeleteRequest(key=key))
    assert [record.key for record in await scanned(cluster, start=b"gone", end=b"gonf")] == keys[-2:]


async def test_an_invalid_scan_is_refused(cluster: InProcessCluster) -> None:
    async with refused(errors.UnknownKeyspace, NOT_FOUND):
        await scanned(cluster, keyspace="nobody")
    async with refused(errors.KeyTooLarge, INVALID):
        await scanned(cluster, start=b"k" * 600)


async def test_keyspaces_are_separate(cluster: InProcessCluster) -> None:
    await cluster.admin().CreateKeyspace(
        admin_pb2.CreateKeyspaceRequest(name="carts", partitions=2, value_bytes_max=10)
    )
    kv = cluster.kv()
    await kv.Put(pb.PutRequest(keyspace="carts", key=b"key", value=b"cart"))
    assert not (await kv.Get(pb.GetRequest(key=b"key"))).record.exists
    assert (await kv.Get(pb.GetRequest(keyspace="carts", key=b"key"))).record.value == b"cart"
    async with refused(errors.ValueTooLarge, INVALID) as reported:
        await kv.Put(pb.PutRequest(keyspace="carts", key=b"key", value=b"v" * 11))
    assert "11 bytes, this keyspace allows 10" in str(reported[0])


async def test_unary_calls_are_measured_like_those_of_sessions(cluster: InProcessCluster) -> None:
    kv = cluster.kv()
    await kv.Put(pb.PutRequest(key=b"key", value=b"v"))
    await kv.Get(pb.GetRequest(key=b"key"))
    async with refused(errors.InvalidRequest, INVALID):
        await kv.Get(pb.GetRequest(key=b"key", level=99))
    text = cluster.one.metrics.text().decode()
    assert 'kvstore_request_seconds_count{operation="write"} 1.0' in text
    assert 'kvstore_request_seconds_count{operation="read"} 2.0' in text
    assert 'kvstore_errors_total{code="InvalidRequest",operation="read"} 1.0' in text
    assert 'kvstore_operations_total{operation="write"} 1.0' in text


async def test_an_empty_version_is_that_of_a_key_that_does_not_exist(cluster: InProcessCluster) -> None:
    """What Get returns of a missing key is a condition, so that one of two writers that read it wins."""
    kv = cluster.kv()
    seen = (await kv.Get(pb.GetRequest(key=b"key"))).record.version
    first = await kv.Put(pb.PutRequest(key=b"key", value=b"1", if_version=seen))
    async with refused(errors.PreconditionFailed, grpc.StatusCode.FAILED_PRECONDITION) as reported:
        await kv.Put(pb.PutRequest(key=b"key", value=b"2", if_version=seen))
    assert reported[0].facts["version"] == first.version
    async with refused(errors.PreconditionFailed, grpc.StatusCode.FAILED_PRECONDITION):
        await kv.Delete(pb.DeleteRequest(key=b"key", if_version=""))
    assert not (await kv.Delete(pb.DeleteRequest(key=b"other", if_version=""))).found
    assert (await kv.Put(pb.PutRequest(key=b"key", value=b"3"))).found, "an absent version is no condition"


async def test_an_empty_field_is_not_taken_for_an_absent_one(cluster: InProcessCluster) -> None:
    kv = cluster.kv()
    written = await kv.Put(pb.PutRequest(key=b"key", value=b"1"))
    for half in (pb.OperationId(sequence=7), pb.OperationId(client=0, sequence=7)):
        async with refused(errors.InvalidRequest, INVALID):
            await kv.Put(pb.PutRequest(key=b"key", value=b"2", operation=half))
    async with refused(errors.InvalidRequest, INVALID):
        await kv.Outcome(pb.OutcomeRequest(key=b"key"))
    async with refused(errors.InvalidRequest, INVALID):
        await kv.Get(pb.GetRequest(key=b"key", as_of_version=""))
    async with refused(errors.HistoryGone, grpc.StatusCode.OUT_OF_RANGE):
        await kv.Get(pb.GetRequest(key=b"key", as_of_ms=0))
    found = await kv.Get(pb.GetRequest(key=b"key", level=pb.READ_LEVEL_FOLLOWER, max_staleness_ms=0))
    assert found.record.version == written.version and found.receipt.staleness_ms <= 1


async def test_get_many_stops_reading_when_the_reply_cannot_be_sent(
    cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reads, "RESPONSE_BYTES_MAX", 2_500)
    kv, keys = cluster.kv(), [b"key%d" % number for number in range(40)]
    await kv.PutMany(pb.PutManyRequest(pairs=[{"key": key, "value": bytes(1_000)} for key in keys]))
    assert len((await kv.GetMany(pb.GetManyRequest(keys=keys[:2]))).records) == 2
    async with refused(errors.RequestTooLarge, INVALID):
        await kv.GetMany(pb.GetManyRequest(keys=keys))
    assert cluster.one.node.operations["read"] < len(keys) // 2


@pytest.mark.parametrize(
    ("error", "status"),
    [(errors.Overloaded, grpc.StatusCode.RESOURCE_EXHAUSTED), (errors.QuorumUnreachable, grpc.StatusCode.UNAVAILABLE)],
)
async def test_overload_and_a_missing_quorum_are_reported_without_retries(cluster, monkeypatch, error, status):
    submit = Mock(side_effect=error())
    monkeypatch.setattr(cluster.one.gate.guard, "submit", submit)
    async with refused(error, status):
        await cluster.kv().Get(pb.GetRequest(key=b"key"))
    assert submit.call_count == 1
