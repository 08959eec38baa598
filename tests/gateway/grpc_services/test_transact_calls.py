"""Transactions in one unary call, as another language makes them."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import grpc
import pytest

from kvstore import AsyncClient, errors
from kvstore.transactions.messages import OPERATIONS_MAX
from kvstore.v1 import admin_pb2
from kvstore.v1 import kv_pb2 as pb
from tests.support.server.real_nodes import TIMEOUT_S, InProcessCluster, refused, running_cluster

INVALID = grpc.StatusCode.INVALID_ARGUMENT


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[InProcessCluster]:
    async with running_cluster(tmp_path, 1) as cluster:
        yield cluster


async def record(cluster: InProcessCluster, key: bytes, keyspace: str = "", as_of: str = "") -> pb.Record:
    request = pb.GetRequest(keyspace=keyspace, key=key)
    if as_of:
        request.as_of_version = as_of
    return (await cluster.kv().Get(request)).record


def apart(cluster: InProcessCluster) -> tuple[bytes, bytes]:
    """Two keys in different partitions."""
    keys = [b"k%d" % number for number in range(100)]
    return keys[0], next(key for key in keys if cluster.partition_id_of(key) != cluster.partition_id_of(keys[0]))


async def test_all_is_written_at_one_instant_over_partitions_and_keyspaces(cluster: InProcessCluster) -> None:
    await cluster.admin().CreateKeyspace(admin_pb2.CreateKeyspaceRequest(name="carts"))
    kv, (a, b) = cluster.kv(), apart(cluster)
    first = await kv.Put(pb.PutRequest(key=a, value=b"1"))
    await kv.Put(pb.PutRequest(key=b, value=b"1"))
    reply = await kv.Transact(
        pb.TransactRequest(
            compares=[pb.Compare(key=a, version=first.version), pb.Compare(keyspace="carts", key=a)],
            puts=[
                pb.TransactPut(key=a, value=b"2"),
                pb.TransactPut(keyspace="carts", key=a, value=b"3", ttl_ms=60_000),
            ],
            deletes=[pb.TransactDelete(key=b), pb.TransactDelete(key=b"missing")],
        )
    )
    assert reply.committed and not reply.HasField("otherwise")
    assert [(await record(cluster, key)).value for key in (a, b)] == [b"2", b""]
    cart = await record(cluster, a, "carts")
    assert cart.value == b"3" and cart.expires_ms >= reply.committed_ms + 60_000
    assert [(await record(cluster, key, as_of=reply.version)).value for key in (a, b)] == [b"2", b""]
    assert [(await record(cluster, key, as_of=first.version)).value for key in (a, b)] == [b"1", b""]


@pytest.mark.parametrize("is_alone", [True, False], ids=["one partition", "two"])
async def test_nothing_is_written_if_a_compare_fails_and_the_reply_has_the_current_record(
    cluster: InProcessCluster, is_alone: bool
) -> None:
    kv, (a, b) = cluster.kv(), apart(cluster)
    other = a if is_alone else b
    old = await kv.Put(pb.PutRequest(key=a, value=b"1"))
    new = await kv.Put(pb.PutRequest(key=a, value=b"2"))
    for expected in (old.version, ""):
        reply = await kv.Transact(
            pb.TransactRequest(
                compares=[pb.Compare(key=a, version=expected)], puts=[pb.TransactPut(key=other, value=b"3")]
            )
        )
        assert not reply.committed and not reply.version
        reported = reply.otherwise.record
        assert (reported.key, reported.value, reported.version) == (a, b"2", new.version)
    gone = await kv.Transact(
        pb.TransactRequest(compares=[pb.Compare(key=b, version=await version_of_gone(cluster, b))])
    )
    assert not gone.committed and gone.otherwise.record == pb.Record(key=b)
    assert (await record(cluster, a)).value == b"2" and not (await record(cluster, b)).exists


async def version_of_gone(cluster: InProcessCluster, key: bytes) -> str:
    """The version of a value that is deleted again."""
    written = await cluster.kv().Put(pb.PutRequest(key=key, value=b"1"))
    await cluster.kv().Delete(pb.DeleteRequest(key=key))
    return written.version


async def test_a_transaction_of_compares_only_reports_whether_all_hold(cluster: InProcessCluster) -> None:
    kv, (a, b) = cluster.kv(), apart(cluster)
    written = await kv.Put(pb.PutRequest(key=a, value=b"1"))
    compares = [pb.Compare(key=a, version=written.version), pb.Compare(key=b)]
    assert (await kv.Transact(pb.TransactRequest(compares=compares))).committed
    await kv.Put(pb.PutRequest(key=b, value=b"1"))
    reply = await kv.Transact(pb.TransactRequest(compares=compares))
    assert not reply.committed and reply.otherwise.record.key == b


async def test_a_retry_with_an_operation_id_is_exact_and_its_outcome_is_known(cluster: InProcessCluster) -> None:
    kv, (a, b) = cluster.kv(), apart(cluster)
    operation, refusal = pb.OperationId(client=99, sequence=5), pb.OperationId(client=99, sequence=6)
    puts = [pb.TransactPut(key=key, value=b"1") for key in (a, b)]
    request = pb.TransactRequest(compares=[pb.Compare(key=a)], puts=puts, operation=operation)
    first, again = await kv.Transact(request), await kv.Transact(request)
    assert first.committed and (again.committed, again.version) == (True, first.version)
    outcome = await kv.Outcome(pb.OutcomeRequest(operation=operation, key=a))
    assert (outcome.outcome, outcome.version) == (pb.OutcomeReply.OUTCOME_WRITTEN, first.version)
    request.operation.CopyFrom(refusal)
    assert not (await kv.Transact(request)).committed
    assert (await kv.Outcome(pb.OutcomeRequest(operation=refusal, key=a))).outcome == pb.OutcomeReply.OUTCOME_REFUSED
    await kv.Delete(pb.DeleteRequest(key=a))
    async with refused(errors.TransactionConflict, grpc.StatusCode.ABORTED) as reported:  # now it would be as compared
        await kv.Transact(request)
    assert reported[0].definite and "new operation id" in str(reported[0])
    assert not (await record(cluster, a)).exists


async def test_concurrent_transfers_lose_nothing(cluster: InProcessCluster) -> None:
    kv, keys = cluster.kv(), apart(cluster)
    await kv.PutMany(pb.PutManyRequest(pairs=[pb.Pair(key=key, value=b"100") for key in keys]))

    async def transfer(source: bytes, target: bytes) -> None:
        committed = False
        while not committed:
            found = (await kv.GetMany(pb.GetManyRequest(keys=[source, target]))).records
            compares = [pb.Compare(key=one.key, version=one.version) for one in found]
            left, grown = (b"%d" % (int(one.value) + more) for one, more in zip(found, (-1, 1), strict=True))
            puts = [pb.TransactPut(key=source, value=left), pb.TransactPut(key=target, value=grown)]
            committed = (await kv.Transact(pb.TransactRequest(compares=compares, puts=puts))).committed

    await asyncio.gather(*(transfer(*keys) for _ in range(6)), *(transfer(*reversed(keys)) for _ in range(3)))
    assert [(await record(cluster, key)).value for key in keys] == [b"97", b"103"]


async def test_a_transaction_that_meets_a_lock_is_retried_unless_it_has_an_operation_id(
    cluster: InProcessCluster,
) -> None:
    kv, (a, b) = cluster.kv(), apart(cluster)
    request = pb.TransactRequest(puts=[pb.TransactPut(key=key, value=b"1") for key in (a, b)])
    named = pb.TransactRequest(puts=request.puts, operation=pb.OperationId(client=99, sequence=1))
    listen = cluster.config("n1").listen
    assert listen is not None
    async with AsyncClient(f"kv://{listen.client}", timeout=TIMEOUT_S) as db:
        async with db.transaction(strategy="pessimistic") as tx:
            await tx.get_for_update(b)
            async with refused(errors.TransactionConflict, grpc.StatusCode.ABORTED):
                await kv.Transact(named)
            waiting = asyncio.ensure_future(kv.Transact(request))
            await asyncio.sleep(0.02)
            assert not waiting.done()
        assert (await waiting).committed
    assert (await record(cluster, b)).value == b"1"


async def test_an_invalid_transaction_is_refused_by_name_and_changes_nothing(cluster: InProcessCluster) -> None:
    await cluster.admin().CreateKeyspace(admin_pb2.CreateKeyspaceRequest(name="free", mode="leaderless"))
    kv, (a, b) = cluster.kv(), apart(cluster)
    put = pb.TransactPut(key=a, value=b"1")
    cases = [
        (pb.TransactRequest(), errors.InvalidRequest),
        (pb.TransactRequest(puts=[put, put]), errors.InvalidRequest),
        (pb.TransactRequest(puts=[put], deletes=[pb.TransactDelete(key=a)]), errors.InvalidRequest),
        (pb.TransactRequest(puts=[put], compares=[pb.Compare(key=b, version="garbage")]), errors.InvalidRequest),
        (pb.TransactRequest(puts=[put], deletes=[pb.TransactDelete()]), errors.EmptyKey),
        (pb.TransactRequest(puts=[put, pb.TransactPut(key=b, value=b"1" * (1 << 20) + b"1")]), errors.ValueTooLarge),
        (pb.TransactRequest(puts=[put, pb.TransactPut(keyspace="free", key=a)]), errors.WrongMode),
        (pb.TransactRequest(puts=[pb.TransactPut(keyspace="free", key=a)]), errors.WrongMode),
        (pb.TransactRequest(puts=[put], operation=pb.OperationId(client=(1 << 64) - 1)), errors.InvalidRequest),
        (pb.TransactRequest(puts=[put] * (OPERATIONS_MAX + 1)), errors.TransactionTooLarge),
    ]
    for request, kind in cases:
        async with refused(kind, INVALID) as reported:
            await kv.Transact(request)
        assert reported[0].definite
    async with refused(errors.UnknownKeyspace, grpc.StatusCode.NOT_FOUND):
        await kv.Transact(pb.TransactRequest(puts=[put, pb.TransactPut(keyspace="nobody", key=a)]))
    assert not (await record(cluster, a)).exists
