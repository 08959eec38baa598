"""Sessions, locks and interactive transactions as unary calls."""

import asyncio
from itertools import groupby

import grpc
import pytest
import pytest_asyncio

from kvstore import AsyncClient
from kvstore.core import errors
from kvstore.gateway.grpc_services import transactions as service
from kvstore.v1 import coordination_pb2 as pb
from kvstore.v1 import coordination_pb2_grpc as stubs
from kvstore.v1 import kv_pb2, kv_pb2_grpc
from tests.support.server.real_nodes import refused, running_cluster

pytestmark = pytest.mark.asyncio(loop_scope="module")
Status = grpc.StatusCode


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory):
    async with running_cluster(tmp_path_factory.mktemp("nodes"), 3) as running:
        yield running


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def db(cluster):
    async with AsyncClient(f"kv://{cluster.members[0].client}", timeout=30) as client:
        for mode in ("leaderless", "multileader"):
            await client.create_keyspace(mode, mode=mode, partitions=1)
        yield client


@pytest.mark.parametrize("keyspace", ["default", "leaderless", "multileader"])
async def test_a_session_continues_at_other_nodes_and_in_python(cluster, db, keyspace):
    nodes, token = [stubs.SessionsStub(cluster.channel(name)) for name in cluster.runtimes], ""
    for number in range(6):
        put = pb.SessionPutRequest(token=token, keyspace=keyspace, key=b"s", value=b"%d" % number)
        token = (await nodes[number % 3].Put(put)).token
        read = await nodes[(number + 1) % 3].Get(pb.SessionGetRequest(token=token, keyspace=keyspace, key=b"s"))
        assert (read.record.value, list(read.record.siblings)) == (b"%d" % number, [])
        token = read.token
    assert await db.keyspace(keyspace).session(token).get("s") == b"5"
    token = (await nodes[0].Delete(pb.SessionDeleteRequest(token=token, keyspace=keyspace, key=b"s"))).token
    assert not (await nodes[1].Get(pb.SessionGetRequest(token=token, keyspace=keyspace, key=b"s"))).record.exists


async def test_a_session_returns_records_as_get_does(cluster, db):
    for value in (b"a", b"b"):
        await db.keyspace("leaderless").put("siblings", value, ttl=600, write=3)
    await db.put("siblings", b"none", ttl=600, acks="all")
    sessions = stubs.SessionsStub(cluster.channel(cluster.leader_of(b"siblings")))
    for keyspace in ("leaderless", ""):
        plain = await cluster.kv().Get(kv_pb2.GetRequest(keyspace=keyspace, key=b"siblings"))
        assert (await sessions.Get(pb.SessionGetRequest(keyspace=keyspace, key=b"siblings"))).record == plain.record
    async with refused(errors.InvalidRequest, Status.INVALID_ARGUMENT):
        await sessions.Get(pb.SessionGetRequest(token="damaged", key=b"siblings"))


async def test_a_lock_has_one_owner_among_all_clients(cluster, db):
    one, other = (stubs.LocksStub(cluster.channel(name)) for name in ("n1", "n2"))
    ada, bob = {"name": b"lock", "owner": b"ada"}, {"name": b"lock", "owner": b"bob"}
    first = await one.Acquire(pb.AcquireLockRequest(**ada, ttl_ms=60_000))
    repeated = await other.Acquire(pb.AcquireLockRequest(**ada, ttl_ms=60_000))
    async with refused(errors.LockHeld, Status.FAILED_PRECONDITION):
        await other.Acquire(pb.AcquireLockRequest(**bob, ttl_ms=60_000, wait_ms=30))
    async with refused(errors.LockLost, Status.FAILED_PRECONDITION):
        await other.Renew(pb.RenewLockRequest(**bob, ttl_ms=60_000))
    assert not (await other.Release(pb.ReleaseLockRequest(**bob))).was_held
    assert await db.lock("lock").holder() == b"ada"

    await other.Renew(pb.RenewLockRequest(**ada, ttl_ms=50))
    async with db.lock("lock") as python:  # after the expiry
        waiting = one.Acquire(pb.AcquireLockRequest(**bob, ttl_ms=60_000, wait_ms=30_000), timeout=60)
        async with refused(errors.LockLost, Status.FAILED_PRECONDITION):
            await one.Renew(pb.RenewLockRequest(**ada, ttl_ms=60_000))
        assert not waiting.done()
    assert first.fence <= repeated.fence < python.fence < (await waiting).fence
    assert (await other.Release(pb.ReleaseLockRequest(**bob))).was_held


async def test_a_lock_is_no_data_for_the_service_kv(cluster, db):
    locks, kv = stubs.LocksStub(cluster.channel()), cluster.kv()
    name = b"held/report"
    await locks.Acquire(pb.AcquireLockRequest(name=name, owner=b"ada", ttl_ms=600_000))

    for method, request in [
        (kv.Get, kv_pb2.GetRequest(key=name)),
        (kv.Get, kv_pb2.GetRequest(key=name)),  # the second read of a caller takes a shorter way
        (kv.Put, kv_pb2.PutRequest(key=name, value=b"data")),
        (kv.Delete, kv_pb2.DeleteRequest(key=name)),
        (kv.Expire, kv_pb2.ExpireRequest(key=name, ttl_ms=1)),
        (kv.Transact, kv_pb2.TransactRequest(deletes=[{"key": name}])),
    ]:
        async with refused(errors.WrongType, Status.INVALID_ARGUMENT):
            await method(request)
    assert (await kv.DeleteRange(kv_pb2.DeleteRangeRequest(prefix=b"held/"))).deleted == 0

    owner = (await locks.Holder(pb.LockHolderRequest(name=name))).owner
    assert (await locks.Release(pb.ReleaseLockRequest(name=name, owner=owner))).was_held and owner == b"ada"
    assert not (await locks.Holder(pb.LockHolderRequest(name=name))).HasField("owner")


async def test_an_owner_keeps_the_lock_that_a_node_of_the_last_release_has_written(cluster, db):
    locks, ada = stubs.LocksStub(cluster.channel()), {"name": b"upgraded", "owner": b"ada"}
    await db.put("upgraded", b"ada", ttl=600)

    async with refused(errors.LockHeld, Status.FAILED_PRECONDITION):
        await locks.Acquire(pb.AcquireLockRequest(name=b"upgraded", owner=b"bob", ttl_ms=600_000))
    await locks.Renew(pb.RenewLockRequest(**ada, ttl_ms=600_000))
    assert (await locks.Release(pb.ReleaseLockRequest(**ada))).was_held


async def test_waiting_owners_get_the_lock_in_turn(cluster, db):
    holders = []

    async def by_grpc():
        node, owner = stubs.LocksStub(cluster.channel()), {"name": b"turns", "owner": b"ada"}
        for _ in range(5):
            await node.Acquire(pb.AcquireLockRequest(**owner, ttl_ms=60_000, wait_ms=30_000), timeout=60)
            holders.append("grpc")
            await asyncio.sleep(0.1)
            await node.Release(pb.ReleaseLockRequest(**owner))

    async def by_python():
        for _ in range(5):
            async with db.lock("turns", timeout=30):
                holders.append("python")
                await asyncio.sleep(0.1)

    await asyncio.gather(by_grpc(), by_python())
    assert len(list(groupby(holders))) >= 6  # 10, unless the machine stalls; 2 without a queue


async def test_of_concurrent_owners_one_gets_the_lock(cluster):
    nodes = [stubs.LocksStub(cluster.channel(name)) for name in cluster.runtimes]
    calls = [
        nodes[n % 3].Acquire(pb.AcquireLockRequest(name=b"race", owner=b"%d" % n, ttl_ms=60_000)) for n in range(9)
    ]
    results = await asyncio.gather(*calls, return_exceptions=True)
    assert sum(isinstance(each, pb.AcquireLockReply) for each in results) == 1


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({"owner": b""}, errors.InvalidRequest),
        ({"ttl_ms": 0}, errors.InvalidRequest),
        ({"keyspace": "leaderless"}, errors.WrongMode),
    ],
)
async def test_a_lock_that_would_not_be_safe_is_refused(cluster, db, change, error):
    request = pb.AcquireLockRequest(**{"name": b"unsafe", "owner": b"ada", "ttl_ms": 1_000} | change)
    async with refused(error, Status.INVALID_ARGUMENT):
        await stubs.LocksStub(cluster.channel()).Acquire(request)


async def begin(cluster, **options):
    node = stubs.TransactionsStub(cluster.channel())
    return node, (await node.Begin(pb.BeginRequest(**options))).transaction


@pytest.mark.parametrize("strategy", ["optimistic", "pessimistic"])
async def test_a_repeated_commit_is_applied_once(cluster, db, strategy):
    await db.put_many({"a": b"1", "b": b"2"})
    node, name = await begin(cluster, strategy=strategy)
    read = await node.Get(pb.TransactionGetRequest(transaction=name, key=b"a", for_update=True))
    puts, deletes = [kv_pb2.TransactPut(key=b"a", value=read.value * 2)], [kv_pb2.TransactDelete(key=b"b")]
    commit = pb.CommitRequest(transaction=name, puts=puts, deletes=deletes)
    await node.Commit(commit)
    assert [await db.get("a"), await db.get("b")] == [b"11", None]
    await db.put("a", b"later")
    await node.Commit(commit)
    assert await db.get("a") == b"later"
    async with refused(errors.OutcomeUnknown, Status.UNKNOWN):
        await stubs.TransactionsStub(cluster.channel("n2")).Commit(commit)


async def test_a_limit_of_zero_is_refused_and_an_absent_one_is_none(cluster, db):
    await db.put("zero", b"v")
    node, name = await begin(cluster)
    async with refused(errors.InvalidRequest, Status.INVALID_ARGUMENT):
        await node.Scan(pb.TransactionScanRequest(transaction=name, start=b"zero", limit=0))
    assert len((await node.Scan(pb.TransactionScanRequest(transaction=name, start=b"zero"))).pairs) == 1
    await node.Rollback(pb.RollbackRequest(transaction=name))

    kv = cluster.kv()
    for call, request in (
        (kv.Scan, kv_pb2.ScanRequest(prefix=b"zero")),
        (kv.History, kv_pb2.HistoryRequest(key=b"zero")),
    ):
        assert [len(reply.records) async for reply in call(request)] == [1]
        request.limit = 0
        async with refused(errors.InvalidRequest, Status.INVALID_ARGUMENT):
            await call(request).read()


async def test_an_empty_bound_of_a_deletion_is_refused_and_an_absent_one_is_open(cluster, db):
    await db.put("~last", b"v")
    for wrong in ({"start": b"~", "end": b""}, {"start": b"", "end": b"~~"}, {"prefix": b"", "start": b"~"}):
        async with refused(errors.InvalidRequest, Status.INVALID_ARGUMENT):
            await cluster.kv().DeleteRange(kv_pb2.DeleteRangeRequest(**wrong))
    assert (await cluster.kv().DeleteRange(kv_pb2.DeleteRangeRequest(start=b"~"))).deleted == 1


async def test_a_scan_has_pages_and_excludes_phantoms(cluster, db):
    await db.put_many({f"p{number}": b"v" for number in (1, 3, 5)})
    node, name = await begin(cluster)
    first = await node.Scan(pb.TransactionScanRequest(transaction=name, start=b"p", end=b"q", limit=2))
    last = await node.Scan(pb.TransactionScanRequest(transaction=name, start=first.next, end=b"q", limit=2))
    assert ([pair.key for pair in (*first.pairs, *last.pairs)], last.next) == ([b"p1", b"p3", b"p5"], b"")
    await db.put("p2", b"phantom")
    for _ in range(2):
        async with refused(errors.TransactionConflict, Status.ABORTED):
            await node.Commit(pb.CommitRequest(transaction=name, puts=[kv_pb2.TransactPut(key=b"count", value=b"3")]))
    assert await db.get("count") is None


@pytest.mark.parametrize("rolls_back", [True, False])
async def test_a_transaction_that_ends_without_commit_frees_its_locks_and_its_place(
    cluster, db, monkeypatch, rolls_back
):
    monkeypatch.setattr(service, "OPEN_MAX", 1)
    node, name = await begin(cluster, strategy="pessimistic", timeout_ms=60_000 if rolls_back else 1_000)
    read = pb.TransactionGetRequest(transaction=name, key=b"locked", for_update=True)
    await node.Get(read)
    if rolls_back:
        async with refused(errors.Overloaded, Status.RESOURCE_EXHAUSTED):
            await begin(cluster)
        await node.Rollback(pb.RollbackRequest(transaction=name))
    else:
        await asyncio.sleep(1.0)
    await db.put("locked", b"free")
    async with refused(errors.TransactionExpired, Status.ABORTED):
        await node.Get(read)
    await node.Rollback(pb.RollbackRequest(transaction=(await begin(cluster))[1]))


async def test_an_increment_adds_to_a_copied_counter(cluster, db):
    node = kv_pb2_grpc.KvStub(cluster.channel(next(iter(cluster.runtimes))))
    await db.counter("hits").add(41)
    assert (await node.Increment(kv_pb2.IncrementRequest(key=b"hits", amount=1))).sum == 42


async def test_a_repeated_increment_returns_its_sum_and_a_watch_gets_the_expiration(cluster, db):
    nodes = [kv_pb2_grpc.KvStub(cluster.channel(name)) for name in cluster.runtimes]
    watch = nodes[0].Watch(kv_pb2.WatchRequest(key=b"sum", expirations=True))
    await watch.read()
    operation = kv_pb2.OperationId(client=77, sequence=1)
    for node in nodes:
        assert (await node.Increment(kv_pb2.IncrementRequest(key=b"sum", amount=-5, operation=operation))).sum == -5
    assert (await nodes[1].Expire(kv_pb2.ExpireRequest(key=b"sum", ttl_ms=20))).changed
    events = []
    while len(events) < 3:
        events += (await watch.read()).events
    watch.cancel()
    assert events[2].kind == kv_pb2.Event.KIND_EXPIRE and events[2].record.expires_ms == events[1].record.expires_ms
    await nodes[0].Increment(kv_pb2.IncrementRequest(key=b"limit", amount=1, ttl_ms=60_000))
    assert (await nodes[0].Get(kv_pb2.GetRequest(key=b"limit"))).record.expires_ms
    async with refused(errors.InvalidRequest, Status.INVALID_ARGUMENT):
        await nodes[0].Increment(kv_pb2.IncrementRequest(key=b"limit", ttl_ms=2**64 - 1))
    async with refused(errors.WrongMode, Status.INVALID_ARGUMENT):
        await nodes[0].Increment(kv_pb2.IncrementRequest(keyspace="leaderless", key=b"sum"))
