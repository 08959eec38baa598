"""Unary calls on a leaderless keyspace: siblings, contexts, deletes, scans."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import msgspec
import pytest

from kvstore.clocks.versions import CausalVersion, Version
from kvstore.core import errors
from kvstore.core.ids import NodeId
from kvstore.data_model.commands import Command, CommandBatch, Kind, encode
from kvstore.node.config import LeaderlessConfig
from kvstore.replication.leaderless.settings import SIBLINGS_MAX
from kvstore.v1 import admin_pb2
from kvstore.v1 import kv_pb2 as pb
from kvstore.wire.client_messages import decode_failure
from tests.support.server.real_nodes import DEADLINE_MS, InProcessCluster, RawSession, refused, running_cluster, until

INVALID = grpc.StatusCode.INVALID_ARGUMENT


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[InProcessCluster]:
    async with running_cluster(tmp_path, 1) as cluster:
        made = await cluster.admin().CreateKeyspace(
            admin_pb2.CreateKeyspaceRequest(name="carts", mode="leaderless", partitions=2)
        )
        assert made.mode == "leaderless"
        yield cluster


@pytest.fixture
def kv(cluster: InProcessCluster) -> Any:
    return cluster.kv()


async def get(kv: Any, key: bytes) -> pb.Record:
    return (await kv.Get(pb.GetRequest(keyspace="carts", key=key))).record


async def put(kv: Any, key: bytes, value: bytes, context: str = "") -> pb.WriteReply:
    return await kv.Put(pb.PutRequest(keyspace="carts", key=key, value=value, context=context, write_quorum=1))


async def test_siblings_are_returned_and_replaced_by_a_put_that_has_seen_them(kv: Any) -> None:
    never = await get(kv, b"42")
    assert not never.exists and isinstance(Version.parse(never.version), CausalVersion)
    first = await put(kv, b"42", b"milk", never.version)
    one = await get(kv, b"42")
    assert (one.exists, one.value, one.version, list(one.siblings)) == (True, b"milk", first.version, [])
    await put(kv, b"42", b"tea")
    several = await get(kv, b"42")
    assert several.exists and several.value == b"" and [each.value for each in several.siblings] == [b"milk", b"tea"]
    assert several.siblings[0].written_ms <= several.siblings[1].written_ms == several.written_ms
    merged = await put(kv, b"42", b"both", several.version)
    assert merged.receipt.mode == "leaderless" and merged.receipt.siblings == 1
    assert (await get(kv, b"42")).value == b"both"


async def test_repeated_puts_of_one_client_create_no_siblings(kv: Any) -> None:
    await put(kv, b"42", b"somebody else's")
    version = ""
    for number in range(4):
        version = (await put(kv, b"42", b"%d" % number, version)).version
        assert [each.value for each in (await get(kv, b"42")).siblings] == [b"somebody else's", b"%d" % number]
    one = (await get(kv, b"42")).siblings[1]
    await kv.Delete(pb.DeleteRequest(keyspace="carts", key=b"42", context=one.version))
    assert (await get(kv, b"42")).value == b"somebody else's", "a sibling's version stands for it alone"


async def test_deletes(kv: Any) -> None:
    first = await put(kv, b"42", b"milk")
    await put(kv, b"42", b"tea", first.version)
    stale = await kv.Delete(pb.DeleteRequest(keyspace="carts", key=b"42", context=first.version))
    assert stale.found and (await get(kv, b"42")).value == b"tea"
    assert (await kv.Delete(pb.DeleteRequest(keyspace="carts", key=b"42"))).found
    assert not (await get(kv, b"42")).exists
    assert not (await kv.Delete(pb.DeleteRequest(keyspace="carts", key=b"42"))).found


async def test_many_keys_and_scans(kv: Any) -> None:
    pairs = [pb.Pair(key=b"k%d" % number, value=b"x") for number in range(10)]
    written = await kv.PutMany(pb.PutManyRequest(keyspace="carts", pairs=pairs))
    assert len(set(written.versions)) == 10 and not written.failures
    again = await kv.PutMany(
        pb.PutManyRequest(
            keyspace="carts",
            pairs=[pb.Pair(key=b"k1", value=b"y", context=written.versions[1]), pb.Pair(key=b"k2", value=b"y")],
        )
    )
    assert all(again.versions)
    await kv.Delete(pb.DeleteRequest(keyspace="carts", key=b"k3"))
    found = await kv.GetMany(pb.GetManyRequest(keyspace="carts", keys=[b"k1", b"k2", b"k3"], read_quorum=1))
    assert [record.value for record in found.records] == [b"y", b"", b""]
    assert [len(record.siblings) for record in found.records] == [0, 2, 0]
    rows = [row async for reply in kv.Scan(pb.ScanRequest(keyspace="carts")) for row in reply.records]
    assert [row.key for row in rows] == [b"k%d" % number for number in range(10) if number != 3]
    requested = pb.ScanRequest(keyspace="carts", keys_only=True, limit=3, start=b"k2")
    keys = [row async for reply in kv.Scan(requested) for row in reply.records]
    assert [row.key for row in keys] == [b"k2", b"k4", b"k5"] and not any(row.value or row.siblings for row in keys)
    requested = pb.ScanRequest(keyspace="carts", siblings_only=True, limit=1)
    assert [row async for reply in kv.Scan(requested) for row in reply.records] == [found.records[1]]


async def test_conditions_of_another_mode_are_refused(kv: Any) -> None:
    mine = (await put(kv, b"42", b"milk")).version
    led = (await kv.Put(pb.PutRequest(key=b"42", value=b"1"))).version
    cases = [
        (put(kv, b"43", b"x", mine), errors.InvalidRequest, "another key"),
        (put(kv, b"42", b"x", led), errors.InvalidRequest, "a keyspace with a leader"),
        (put(kv, b"42", b"x", mine[:-1]), errors.InvalidRequest, "not a version token"),
        (kv.Put(pb.PutRequest(key=b"42", value=b"x", context=mine)), errors.WrongMode, "use if_version"),
        (kv.Put(pb.PutRequest(keyspace="carts", key=b"42", value=b"x", if_absent=True)), errors.WrongMode, "a leader"),
        (
            kv.Put(pb.PutRequest(keyspace="carts", key=b"42", value=b"x", if_absent=True, context=mine)),
            errors.InvalidRequest,
            "exclude each other",
        ),
    ]
    for call, kind, words in cases:
        async with refused(kind, INVALID) as reported:
            await call
        assert words in str(reported[0]) and reported[0].definite
    assert (await get(kv, b"42")).value == b"milk"


async def test_impossible_quorums_are_refused(cluster: InProcessCluster) -> None:
    """0 is the keyspace's own; a keyspace of one node has one replica."""
    kv = cluster.kv()
    calls = [
        (kv.Put(pb.PutRequest(keyspace="carts", key=b"42", value=b"x", write_quorum=2)), "write_quorum is 2"),
        (kv.Get(pb.GetRequest(keyspace="carts", key=b"42", read_quorum=2)), "a read quorum of 2"),
        (
            kv.GetMany(pb.GetManyRequest(keyspace="carts", keys=[b"42"], read_quorum=1 << 20)),
            "a read quorum of 1048576",
        ),
        (
            cluster.admin().CreateKeyspace(
                admin_pb2.CreateKeyspaceRequest(name="more", mode="leaderless", replicas=1, read_quorum=2)
            ),
            "read_quorum",
        ),
    ]
    for call, words in calls:
        async with refused(errors.InvalidRequest, INVALID) as reported:
            await call
        assert words in str(reported[0]) and reported[0].definite
    assert not (await get(kv, b"42")).exists


async def test_a_context_of_another_timeline_is_refused(kv: Any) -> None:
    mine = Version.parse((await put(kv, b"42", b"milk")).version)
    other = msgspec.structs.replace(mine, timeline=mine.timeline ^ 1)
    async with refused(errors.WrongTimeline, INVALID) as reported:
        await put(kv, b"42", b"tea", str(other))
    assert reported[0].definite and (await get(kv, b"42")).value == b"milk"


@pytest.mark.parametrize("context", [b"\xc1", b"milk", b"\x91\x92\x01\x00", b"\x91\x92\x01\xff"])
async def test_an_invalid_context_is_refused(cluster: InProcessCluster, context: bytes) -> None:
    """Sessions send contexts as they are, without the checksum of a token."""
    session = RawSession(cluster.kv())
    await session.send(pb.SessionHello(level=8))
    command = Command(1, Kind.PUT.value, b"42", b"x", 0, 0, context)
    call = pb.Call(id=1, group=cluster.partition_id_of(b"42", "carts"), deadline_ms=DEADLINE_MS)
    call.write.commands = encode(CommandBatch(77, 0, False, [command]))
    await session.send(calls=[call])
    (reply,) = await session.answers(1)
    error = decode_failure(reply.failure).error()
    assert type(error) is errors.InvalidRequest and "read the key again" in str(error) and error.definite
    await session.end()
    assert not (await get(cluster.kv(), b"42")).exists


async def test_the_number_of_siblings_is_limited_and_the_error_gives_advice(kv: Any) -> None:
    for number in range(SIBLINGS_MAX):
        await put(kv, b"42", b"%d" % number)
    async with refused(errors.SiblingsExceeded, grpc.StatusCode.FAILED_PRECONDITION) as reported:
        await put(kv, b"42", b"one too many")
    assert "100 unresolved siblings" in str(reported[0]) and reported[0].definite
    known = await get(kv, b"42")
    assert sorted(int(sibling.value) for sibling in known.siblings) == list(range(SIBLINGS_MAX))
    await put(kv, b"42", b"all", known.version)
    assert (await get(kv, b"42")).value == b"all"


async def test_an_atomic_batch_is_whole_and_stays_in_one_partition(cluster: InProcessCluster, kv: Any) -> None:
    full = b"42"
    partition_ids = {
        key: cluster.partition_id_of(key, "carts") for key in (full, *(b"k%d" % number for number in range(50)))
    }
    near = next(
        key for key, partition_id in partition_ids.items() if partition_id == partition_ids[full] and key != full
    )
    far = next(key for key, partition_id in partition_ids.items() if partition_id != partition_ids[full])
    for number in range(SIBLINGS_MAX):
        await put(kv, full, b"%d" % number)

    async def put_both(*keys: bytes) -> pb.PutManyReply:
        pairs = [pb.Pair(key=key, value=b"v") for key in keys]
        return await kv.PutMany(pb.PutManyRequest(keyspace="carts", pairs=pairs, atomic=True))  # type: ignore[no-any-return]

    reported = await put_both(near, full)
    assert list(reported.versions) == ["", ""]
    assert [failure.code for failure in reported.failures] == ["InvalidRequest", "SiblingsExceeded"]
    assert not (await get(kv, near)).exists
    async with refused(errors.InvalidRequest, INVALID) as error:
        await put_both(near, far)
    assert "in leaderless mode no batch is atomic across partitions" in str(error[0])


async def test_siblings_too_large_to_be_read_can_be_deleted(kv: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvstore.node.causal.reader_view.RECORD_BYTES_MAX", 1_000)
    await put(kv, b"42", b"l" * 600)
    await put(kv, b"42", b"r" * 600)
    async with refused(errors.RequestTooLarge, INVALID) as reported:
        await get(kv, b"42")
    assert "delete removes them" in str(reported[0])
    assert (await kv.Delete(pb.DeleteRequest(keyspace="carts", key=b"42"))).found
    assert not (await get(kv, b"42")).exists


async def test_the_outcome_of_a_write(kv: Any) -> None:
    operation = pb.OperationId(client=7, sequence=1)
    request = pb.PutRequest(keyspace="carts", key=b"42", value=b"1", operation=operation)
    first, again = await kv.Put(request), await kv.Put(request)
    assert len((await get(kv, b"42")).siblings) == 0 and first.found and again.found, "the same write, returned twice"
    reported = await kv.Outcome(pb.OutcomeRequest(keyspace="carts", operation=operation))
    assert reported.outcome == pb.OutcomeReply.OUTCOME_WRITTEN


async def test_the_outcome_is_requested_from_all_replicas(tmp_path: Path) -> None:
    """The other replicas never get this write: there are no hints and no comparisons."""
    alone = LeaderlessConfig(hints_max=0, exchange_interval_ms=3_600_000)
    async with running_cluster(tmp_path, 2, leaderless=alone) as cluster:
        await cluster.admin().CreateKeyspace(
            admin_pb2.CreateKeyspaceRequest(name="carts", mode="leaderless", partitions=1, replicas=2, write_quorum=1)
        )
        await until(lambda: all(len(each.node.ring.keyspaces) == 2 for each in cluster.runtimes.values()), "no ring")  # type: ignore[union-attr]
        await cluster.stop("n2")
        operation = pb.OperationId(client=7, sequence=1)
        await cluster.kv("n1").Put(pb.PutRequest(keyspace="carts", key=b"42", value=b"1", operation=operation))
        await cluster.start("n2")
        await cluster.ready()
        kv, requested = cluster.kv("n2"), pb.OutcomeRequest(keyspace="carts", operation=operation)
        reported = await kv.Outcome(requested)
        assert reported.outcome == pb.OutcomeReply.OUTCOME_WRITTEN
        unseen = pb.OutcomeRequest(keyspace="carts", operation=pb.OperationId(client=7, sequence=2))
        assert (await kv.Outcome(unseen)).outcome == pb.OutcomeReply.OUTCOME_NOT_SEEN
        await cluster.stop("n1")
        await until(lambda: not cluster.runtimes["n2"].node.liveness.is_up(NodeId("n1")), "n1 is still up")
        async with refused(errors.NoLeader, grpc.StatusCode.UNAVAILABLE) as error:
            await kv.Outcome(requested, timeout=5)
        assert "but n1 may have" in str(error[0])


@pytest.mark.parametrize("mode", ["leader", "multileader", "leaderless"])
async def test_replace_overwrites_and_its_repetition_spares_later_values(cluster, kv, mode):
    async def values():
        record = (await kv.Get(pb.GetRequest(keyspace=mode, key=b"k"))).record
        return [each.value for each in record.siblings] or [record.value]

    def request(value, **fields):
        return pb.PutRequest(keyspace=mode, key=b"k", value=value, **fields)

    await cluster.admin().CreateKeyspace(admin_pb2.CreateKeyspaceRequest(name=mode, mode=mode))
    first = request(b"first", replace=True, ttl_ms=3_600_000, operation=pb.OperationId(client=7, sequence=1))
    for each in (request(b"a"), request(b"b"), first):
        await kv.Put(each)
    assert await values() == [b"first"]

    pair = pb.Pair(key=b"k", value=b"later")
    await kv.PutMany(pb.PutManyRequest(keyspace=mode, pairs=[pair], replace=True))
    await kv.Put(first)
    assert await values() == [b"later"]

    await asyncio.gather(*(kv.Put(request(b"%d" % number, replace=True)) for number in range(30)))
    assert len(await values()) == 1

    twice = pb.PutManyRequest(keyspace=mode, pairs=[pair, pair], replace=True)
    for call in (kv.Put(request(b"", replace=True, if_version="")), kv.PutMany(twice)):
        assert await call.code() == INVALID
