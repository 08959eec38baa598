"""A user reaches only the keys that its grants name, by any request."""

import asyncio
from itertools import count
from typing import get_args

import grpc
import msgspec
import pytest

from kvstore.clocks.encoding import decode_context
from kvstore.clocks.hybrid_clock import timestamp_at
from kvstore.core.errors import NotReady, PermissionDenied, TransactionConflict, TransactionExpired, UnknownKeyspace
from kvstore.core.ranges import KeyRange
from kvstore.crdt import updates
from kvstore.data_model import edits
from kvstore.data_model.change_feed import decode_changes
from kvstore.data_model.commands import Command, CommandBatch, Condition, Kind, PutBatch, decode_results, encode
from kvstore.node.feeds import change_search
from kvstore.node.feeds.expiry_watermark import ExpiryWatermark
from kvstore.node.step.requests import DataRequest, StatusRequest
from kvstore.server.access import data_rules
from kvstore.server.access.operation_ids import client_id_of
from kvstore.transactions.causal_commits import CausalCommit, CausalCommits
from kvstore.transactions.messages import (
    AnyBatch,
    Check,
    CommitBatch,
    CommitRequest,
    Decision,
    DecisionForgotten,
    DecisionQuery,
    LockRequest,
    PrepareRequest,
    Publication,
    RangeCheck,
    Release,
)
from kvstore.v1 import coordination_pb2 as coordination
from kvstore.v1 import coordination_pb2_grpc as services
from kvstore.v1 import documents_pb2, queues_pb2
from kvstore.v1 import kv_pb2 as pb
from kvstore.v1.documents_pb2_grpc import DocumentsStub
from kvstore.v1.queues_pb2_grpc import QueuesStub
from tests.support.server.locked_cluster import (
    MODES,
    SECRET,
    add_user,
    denied,
    error_of,
    is_denied,
    may,
    shares_the_loop,
)
from tests.support.server.real_nodes import refused

pytestmark = shares_the_loop
MINE, THEIRS = b"mine:key", b"theirs:key"
CLIENT = 1 << 62
"""Its encoding has 8 bytes, like those of real clients."""


def put(key, sequence=1, **fields):
    return Command(sequence, Kind.PUT, key, b"written", **fields)


def branch(*commands, checks=(), ranges=(), snapshot=0):
    return PrepareRequest(CLIENT, 0, 1, snapshot, list(checks), list(ranges), list(commands))


async def is_untouched(cluster):
    return all([await cluster.root.keyspace(name).get(THEIRS) == b"secret" for name in (SECRET, *MODES)])


async def test_every_request_batch_and_command_has_a_rule_or_is_sent_only_by_nodes(cluster):
    assert set(data_rules.REQUEST_RULES) == set(get_args(DataRequest))
    of_nodes = {Decision, DecisionQuery, DecisionForgotten, Publication}
    assert set(get_args(AnyBatch)) - set(data_rules.BATCH_RULES) == of_nodes
    assert set(data_rules.COMMAND_READS) == set(Kind)
    user, partition_id = await add_user(cluster, *may("rw", prefix=b"mine:")), cluster.partition_id_of(MINE, "leader")
    assert is_denied(await user.write(partition_id, CommandBatch(CLIENT, 0, False, [Command(1, 99, MINE)])))
    with pytest.raises(PermissionDenied, match="no right allows a StatusRequest"):
        cluster.one.gate.guard.check(await user.caller(), StatusRequest("n1"))


@pytest.mark.parametrize("mode", MODES)
async def test_a_client_with_a_prefix_works_inside_it_and_is_refused_outside(cluster, mode):
    db = (await (await add_user(cluster, *may("rw", mode, b"mine:"))).client()).keyspace(mode)
    async with db.watch(prefix="mine:") as events:
        await cluster.root.keyspace(mode).put("theirs:other", b"secret")
        await db.put("mine:1", b"1")
        assert (await anext(events)).key == b"mine:1"
    assert [record.value async for record in db.scan_records(prefix="mine:1")] == [b"1"]
    assert await db.delete("mine:1")
    outside = (db.get(THEIRS), db.put(THEIRS, b""), db.delete(THEIRS), db.get_many([MINE, THEIRS]))
    for call in (*outside, anext(db.scan_records()), anext(db.scan_records(prefix="mine"))):
        with pytest.raises(PermissionDenied):
            await call
    assert await is_untouched(cluster)


async def test_a_refused_key_does_not_fail_the_others_of_its_batch(cluster):
    db = (await (await add_user(cluster, *may("rw", prefix=b"mine:"))).client()).keyspace("leader")
    keys = [f"{'mine' if number % 3 else 'theirs'}:batch{number}" for number in range(12)]
    for calls in ((db.put(key, b"") for key in keys), (db.get(key) for key in keys)):
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert [isinstance(each, PermissionDenied) for each in results] == [key.startswith("theirs") for key in keys]
        assert not any(isinstance(each, Exception) for each in results[1::3])


@pytest.mark.parametrize("mode", MODES)
async def test_the_writes_of_a_key_keep_their_order_around_a_refused_key(cluster, mode):
    db = (await (await add_user(cluster, *may("rw", mode, prefix=b"mine:"))).client()).keyspace(mode)
    key, partition_id = "mine:order", (await db.where("mine:order")).group
    for number in count():
        if (await db.where(refused := f"theirs:{number}")).group == partition_id:
            break
    writes = [db.write(key, b"1"), db.write(refused, b""), db.write(key, b"2"), db.write(key, b"3")]
    first, denied, second, third = await asyncio.gather(*writes, return_exceptions=True)
    assert isinstance(denied, PermissionDenied)
    assert first.version.stamp < second.version.stamp < third.version.stamp


@pytest.mark.detects("causal-checks-need-read")
async def test_a_causal_transaction_checks_only_keys_that_its_user_may_read(cluster):
    user = await add_user(cluster, *may("rw", "multileader", b"mine:"))
    db = (await user.client()).keyspace("multileader")
    written = await db.write("mine:causal", b"1", if_absent=True, level="causal")
    assert (await db.outcome(written)).verdict == "written"
    for key, checked in ((MINE, THEIRS), (THEIRS, MINE)):
        batch = CausalCommits(CLIENT, 0, True, [put(key)], [CausalCommit(1, [(checked, b"guess")])])
        assert is_denied(await user.write(cluster.partition_id_of(key, "multileader"), batch))


async def test_locks_and_transactions_need_only_the_prefix(cluster):
    db = (await (await add_user(cluster, *may("rw", prefix=b"mine:"))).client()).keyspace("leader")
    async with db.lock("mine:lock", ttl=30) as lock:
        await lock.renew()
    for strategy in ("optimistic", "pessimistic"):
        async with db.transaction(strategy=strategy) as tx:
            for number in range(8):
                await tx.get(f"mine:tx{number}")
                await tx.put(f"mine:tx{number}", strategy.encode())
        assert await db.get("mine:tx7") == strategy.encode()


async def test_a_transaction_that_turns_to_locks_still_reads_what_its_user_may_not_write(cluster):
    db = (await (await add_user(cluster, *may("r"), *may("w", prefix=b"mine:"))).client()).keyspace("leader")
    tries = []

    async def copy(tx):
        tries.append([await tx.get(THEIRS), *[value async for _, value in tx.scan(THEIRS)]])
        await tx.put("mine:copy", b"".join(tries[-1]))
        if len(tries) < 3:
            raise TransactionConflict("once more")

    await db.run_transaction(copy)
    assert await db.get("mine:copy") == b"secretsecret"


async def test_a_transaction_that_turns_to_locks_still_writes_what_its_user_may_not_read(cluster):
    db = (await (await add_user(cluster, *may("w", prefix=b"mine:"))).client()).keyspace("leader")
    tries = []

    async def put(tx, key):
        tries.append(await tx.put(key, b"blind"))
        if len(tries) < 3:
            raise TransactionConflict("once more")

    await db.run_transaction(put, "mine:blind")
    assert await cluster.root.keyspace("leader").get("mine:blind") == b"blind"
    tries.clear()
    with pytest.raises(PermissionDenied):
        await db.run_transaction(put, THEIRS)


async def test_the_client_repeats_a_read_of_the_near_future_until_its_time_has_come(cluster):
    db = (await (await add_user(cluster, *may("r"))).client()).keyspace("leader")
    then = cluster.one.now().wall + 60
    assert await db.get(THEIRS, as_of=timestamp_at(then)) == b"secret" and cluster.one.now().wall >= then - 5


async def test_a_watch_group_is_open_to_users_who_may_read_its_name(cluster):
    client = await (await add_user(cluster, *may("r", prefix=b"mail/"))).client()
    async with client.keyspace("leader").watch(prefix="mail/", group="mail:sender") as events:
        await cluster.root.keyspace("leader").put("mail/1", b"")
        assert (await anext(events)).key == b"mail/1"
    with pytest.raises(PermissionDenied):
        await client.keyspace("leader").watch(prefix="mail/", group="billing").begin()
    with pytest.raises(PermissionDenied):
        await anext(client.keyspace("watch-groups").scan_records())


@pytest.mark.parametrize(
    "body",
    [
        {"read": pb.Read(keys=[MINE, THEIRS], spans=True)},
        {"read": pb.Read(keys=[THEIRS], level=pb.READ_LEVEL_SNAPSHOT)},
        {"history": pb.History(key=THEIRS)},
        {"page": pb.Page(start=b"mine:")},
        {"page": pb.Page(start=b"mine:", end=b"mine;\0")},
        {"page": pb.Page(start=b"mine", end=b"mine;", keys_only=True)},
        {"page": pb.Page(start=b"mine:", end=b"z;")},  # both ends are allowed, the middle is not
        {"feed": pb.Feed()},
        {"feed": pb.Feed(prefix=b"mine")},
        {"feed": pb.Feed(prefix=THEIRS, is_key=True)},
    ],
    ids=lambda body: next(iter(body)),
)
@pytest.mark.detects("ranges-are-allowed-whole", "watches-are-allowed-whole")
async def test_a_read_or_a_range_beyond_the_prefix_is_refused(cluster, body):
    user = await add_user(cluster, *may("rw", prefix=b"mine:"), *may("r", prefix=b"z:"))
    assert is_denied(await user.call(cluster.partition_id_of(THEIRS, "leader"), **body))


async def test_the_keyspace_is_that_of_the_partition_and_a_shared_log_shows_nothing_else(cluster):
    user = await add_user(cluster, *may("rw"))
    own, foreign = cluster.partition_id_of(THEIRS, "leader"), cluster.partition_id_of(THEIRS, SECRET)
    reply = await user.call(foreign, read=pb.Read(keys=[THEIRS]))
    assert is_denied(reply) and SECRET not in reply.failure.message
    assert is_denied(await user.write(foreign, PutBatch(CLIENT, 0, 1, [THEIRS], [b""])))
    raft_group = cluster.one.node.ring.keyspaces.shared_group_of(foreign)
    for group, error in ((0, UnknownKeyspace), (raft_group, (UnknownKeyspace, NotReady)), (foreign + 1000, NotReady)):
        assert isinstance(error_of(await user.call(group, page=pb.Page())), error)
    position = (await user.call(own, feed=pb.Feed())).feed.position
    await asyncio.gather(*(cluster.root.keyspace(SECRET).put(f"salary{number}", b"") for number in range(8)))
    assert b"salary" not in (await user.call(own, feed=pb.Feed(after=position))).feed.feed


@pytest.mark.detects("every-branch-needs-rights")
async def test_every_branch_of_a_transaction_is_checked(cluster):
    user = await add_user(cluster, *may("rw"))
    own, foreign = cluster.partition_id_of(MINE, "leader"), cluster.partition_id_of(THEIRS, SECRET)
    hidden = [
        branch(put(THEIRS)),
        branch(checks=[Check(THEIRS, 1)]),
        branch(ranges=[RangeCheck(b"", b"", b"")]),
        branch(),
    ]
    for each in hidden:
        branches = [(own, encode(branch(put(MINE)))), (foreign, encode(each))]
        assert is_denied(await user.write(own, CommitRequest(CLIENT, 0, 1, branches)))
        assert is_denied(await user.write(own, CommitBatch([{own: branch(put(MINE))}, {foreign: each}])))
    nested = CommitRequest(CLIENT, 0, 1, [(foreign, encode(branch(put(THEIRS))))])
    branches = [(own, encode(branch(put(MINE)))), (own + 1, encode(nested))]
    assert error_of(await user.write(own, CommitRequest(CLIENT, 0, 1, branches))).definite
    for decision in (Decision(CLIENT, 1, 1, [put(THEIRS)]), DecisionQuery(CLIENT, 1), DecisionForgotten([(CLIENT, 1)])):
        assert is_denied(await user.write(own, decision))
    assert await is_untouched(cluster) and await cluster.root.keyspace("leader").get(MINE) is None


@pytest.mark.detects("conditions-need-read")
async def test_a_write_whose_answer_depends_on_the_stored_value_needs_read(cluster):
    user, partition_id = (
        await add_user(cluster, *may("w", prefix=b"theirs:")),
        cluster.partition_id_of(THEIRS, "leader"),
    )
    update = updates.encode(updates.Update(updates.Type.COUNTER, updates.Verb.ADD, [1]))
    commands = [put(THEIRS, condition=Condition.ABSENT), Command(1, Kind.UPDATE, THEIRS, update)]
    commands += [Command(1, Kind.EDIT, THEIRS, encode(edits.Take()))]
    batches = [CommandBatch(CLIENT, 0, False, [command]) for command in commands]
    batches += [branch(checks=[Check(THEIRS, 1)]), branch(put(THEIRS), snapshot=1)]
    batches += [branch(ranges=[RangeCheck(b"theirs:", b"theirs;", b"")])]
    for batch in batches:
        assert is_denied(await user.write(partition_id, batch))
    async with denied():
        await user.kv.Transact(pb.TransactRequest(compares=[pb.Compare(keyspace="leader", key=THEIRS)]))
    assert (await user.kv.Put(pb.PutRequest(keyspace="leader", key=b"theirs:new"))).version
    puts = [pb.TransactPut(keyspace="leader", key=b"theirs:new")]
    assert (await user.kv.Transact(pb.TransactRequest(puts=puts))).committed


@pytest.mark.detects("locks-need-write")
async def test_a_reader_can_neither_write_nor_lock(cluster):
    user, partition_id = await add_user(cluster, *may("r")), cluster.partition_id_of(THEIRS, "leader")
    assert error_of(await user.call(partition_id, read=pb.Read(keys=[THEIRS]))) is None
    lock = encode(LockRequest(CLIENT, 1, 1, False, 1000))
    assert is_denied(await user.call(partition_id, read=pb.Read(keys=[THEIRS], lock=lock)))
    lock = encode(LockRequest(CLIENT, 1, 1, False, 1000, KeyRange(b"a", b"z")))
    assert is_denied(await user.call(partition_id, read=pb.Read(lock=lock)))
    deletion = CommandBatch(CLIENT, 0, True, [Command(1, Kind.DELETE, THEIRS)])
    for batch in (PutBatch(CLIENT, 0, 1, [THEIRS], [b""]), deletion, branch(put(THEIRS))):
        assert is_denied(await user.write(partition_id, batch))


@pytest.mark.parametrize("client", [CLIENT, 5])
@pytest.mark.detects("operation-ids-have-a-user")
async def test_the_operation_ids_of_another_user_can_be_neither_used_nor_queried(cluster, client):
    ann, bob = await add_user(cluster, *may("rw")), await add_user(cluster, *may("rw"))
    key, stored = b"ids:%d" % client, client_id_of(ann.name, client)
    partition_id = cluster.partition_id_of(key, "leader")
    for known in (client, stored):  # a watch shows the second
        await bob.write(partition_id, PutBatch(known, 0, 2, [key], [b"bob"]))
    first = await ann.write(partition_id, PutBatch(client, 0, 1, [key], [b"ann"]))
    await ann.write(partition_id, PutBatch(client, 0, 2, [key], [b"ann again"]))
    retry = await ann.write(partition_id, CommandBatch(client, 0, False, [put(key)]))
    assert await cluster.root.keyspace("leader").get(key) == b"ann again"
    assert decode_results(retry.results)[0].timestamp == decode_results(first.results)[0].timestamp
    for user, known, is_found in ((ann, client, True), (bob, client, False), (bob, stored, False)):
        reply = await user.call(partition_id, outcome=pb.OutcomeQuery(client=known, sequence=1))
        assert (msgspec.msgpack.decode(reply.outcome) is not None) == is_found


@pytest.mark.parametrize("spans", [False, True])
async def test_the_locks_of_another_user_cannot_be_released(cluster, spans):
    ann, bob = await add_user(cluster, *may("rw")), await add_user(cluster, *may("rw"))
    partition_id = cluster.partition_id_of(b"locked", "leader")
    lock = LockRequest(CLIENT, 1, 1, True, 60_000)
    await ann.call(partition_id, read=pb.Read(keys=[b"locked"], lock=encode([lock] if spans else lock), spans=spans))
    locks = (
        cluster.runtimes[cluster.one.node.leader_of(partition_id)].node.replicas.partition(partition_id).admission.locks
    )
    for known in (CLIENT, client_id_of(ann.name, CLIENT)):
        await bob.write(partition_id, Release(known, 1))
    assert len(locks) == 1
    await ann.write(partition_id, Release(CLIENT, 1))
    assert len(locks) == 0


async def test_unary_calls_and_streams_obey_the_prefix(cluster):
    kv, space = (await add_user(cluster, *may("rw", prefix=b"mine:"))).kv, {"keyspace": "leader"}
    pairs = [pb.Pair(key=b"mine:many%d" % number) for number in range(8)]
    calls = [
        lambda: kv.Get(pb.GetRequest(key=THEIRS, as_of_ms=1, **space)),
        lambda: kv.GetMany(pb.GetManyRequest(keys=[MINE, THEIRS], **space)),
        lambda: kv.Put(pb.PutRequest(key=THEIRS, **space)),
        lambda: kv.PutMany(pb.PutManyRequest(pairs=[*pairs, pb.Pair(key=THEIRS)], **space)),
        lambda: kv.Delete(pb.DeleteRequest(key=THEIRS, **space)),
        lambda: kv.Update(pb.UpdateRequest(key=THEIRS, type=pb.VALUE_TYPE_FLAG, verb=pb.VERB_ASSIGN, **space)),
        lambda: kv.DeleteRange(pb.DeleteRangeRequest(everything=True, **space)),
        lambda: kv.Increment(pb.IncrementRequest(key=THEIRS, **space)),
        lambda: kv.Expire(pb.ExpireRequest(key=THEIRS, **space)),
        lambda: kv.Transact(pb.TransactRequest(deletes=[pb.TransactDelete(key=THEIRS, **space)])),
        lambda: kv.Scan(pb.ScanRequest(start=b"mine:", **space)).read(),
        lambda: kv.History(pb.HistoryRequest(key=THEIRS, **space)).read(),
        lambda: kv.Watch(pb.WatchRequest(**space)).read(),
        lambda: kv.Outcome(pb.OutcomeRequest(keyspace=SECRET, operation=pb.OperationId(client=1))),
        lambda: kv.Get(pb.GetRequest(keyspace="there-is-none", key=MINE)),
    ]
    for call in calls:
        async with denied():
            await call()
    assert await kv.Scan(pb.ScanRequest(start=b"mine:many", end=b"mine:manz", **space)).read() is grpc.aio.EOF
    assert await is_untouched(cluster)


async def test_the_services_for_other_languages_obey_the_rights_and_keep_transactions_apart(cluster):
    ann, bob = await add_user(cluster, *may("rw", prefix=b"mine:")), await add_user(cluster, *may("rw"))
    begun = await ann.stub(services.TransactionsStub).Begin(coordination.BeginRequest())
    read = coordination.TransactionGetRequest(transaction=begun.transaction, keyspace="leader", key=THEIRS)
    async with refused(TransactionExpired, grpc.StatusCode.ABORTED):
        await bob.stub(services.TransactionsStub).Get(read)
    lock = coordination.AcquireLockRequest(keyspace="leader", name=THEIRS, owner=b"ann", ttl_ms=1000)
    theirs = {"keyspace": "leader", "prefix": b"theirs:"}
    for call in (
        ann.stub(DocumentsStub).Page(documents_pb2.PageDocumentsRequest(collection=theirs)),
        ann.stub(DocumentsStub).Put(documents_pb2.PutDocumentRequest(collection=theirs, key=b"1", json="{}")),
        ann.stub(services.TransactionsStub).Get(read),
        ann.stub(services.LocksStub).Acquire(lock),
        ann.stub(services.SessionsStub).Get(coordination.SessionGetRequest(keyspace="leader", key=THEIRS)),
    ):
        async with denied():
            await call


async def test_a_queue_and_its_tokens_obey_the_rights_of_each_caller(cluster):
    grants = (may("rw", prefix=b"jobs/"), may("r", prefix=b"jobs/"), may("rw", prefix=b"mine:"))
    worker, reader, stranger = [(await add_user(cluster, *each)).stub(QueuesStub) for each in grants]
    queue = {"keyspace": "leader", "queue": "jobs"}
    for _ in range(2):
        await worker.Put(queues_pb2.PutJobRequest(**queue))
    take = queues_pb2.TakeJobRequest(wait_ms=5_000, visibility_ms=3_600_000, **queue)
    held = queues_pb2.JobTokenRequest(token=(await worker.Take(take)).job.token, **queue)

    for stub in (reader, stranger):
        for call in (
            stub.Put(queues_pb2.PutJobRequest(**queue)),
            stub.Take(take),
            stub.Extend(held),
            stub.Finish(held),
        ):
            async with denied():
                await call
    async with denied():
        await stranger.ListDeadLetters(queues_pb2.ListDeadLettersRequest(**queue))
    assert (await reader.Counts(queues_pb2.JobCountsRequest(**queue))).ready == 1
    assert (await worker.Finish(held)).was_held


async def test_the_cursor_of_a_wider_watch_gives_no_further_keys(cluster):
    wide, narrow = await add_user(cluster, *may("r")), await add_user(cluster, *may("r", prefix=b"mine:"))
    watch = wide.kv.Watch(pb.WatchRequest(keyspace="leader"))
    cursor = (await watch.read()).cursor
    watch.cancel()
    async with cluster.root.keyspace("leader").transaction() as tx:
        for key in (*(f"theirs:cursor{number}" for number in range(8)), "mine:cursor"):
            await tx.put(key, b"")
    watch = narrow.kv.Watch(pb.WatchRequest(keyspace="leader", prefix=b"mine:", since=cursor))
    await watch.read()
    assert [event.record.key for event in (await watch.read()).events] == [b"mine:cursor"]
    watch.cancel()
    async with denied():
        watch = narrow.kv.Watch(pb.WatchRequest(keyspace="leader", since=cursor))
        assert not [event async for reply in watch for event in reply.events]


@pytest.mark.parametrize(("prefix", "is_key"), [(b"mine:", False), (b"mine:1", True)])
@pytest.mark.detects("positions-hide-keys")
async def test_the_position_of_a_watch_of_expirations_contains_no_foreign_key(cluster, monkeypatch, prefix, is_key):
    name = f"expiring-{is_key}".lower()
    await cluster.root.create_keyspace(name, partitions=1)
    user, root = await add_user(cluster, *may("r", name, b"mine:")), cluster.root.keyspace(name)
    partition_id, feed = cluster.partition_id_of(b"k", name), {"prefix": prefix, "is_key": is_key, "expirations": True}
    position = (await user.call(partition_id, feed=pb.Feed(**feed))).feed.position
    keys = [b"ahead:1", b"ahead:2", b"mine:1", b"mine:2", b"theirs:1", b"theirs:2"]
    await asyncio.gather(*(root.edit(key, edits.Assign(b"", ttl_ms=1)) for key in keys))
    await asyncio.sleep(0.01)
    await root.put("later", b"")  # the time of the log passes the expiry
    monkeypatch.setattr(change_search, "EXAMINED_MAX", 1)
    expired = []
    for _ in range(16):
        found = (await user.call(partition_id, feed=pb.Feed(after=position, **feed))).feed
        position = found.position
        assert ExpiryWatermark.of(decode_context(position), 0).key not in (*keys[:2], *keys[4:])
        expired += [row.key for _, rows in decode_changes(found.feed) for row in rows if row.value is None]
    assert expired == keys[2 : 3 if is_key else 4]


async def test_errors_name_no_other_keyspace(cluster):
    user = await add_user(cluster, *may("a", "planned"))
    async with refused(UnknownKeyspace, grpc.StatusCode.NOT_FOUND) as errors:
        await user.kv.Get(pb.GetRequest(keyspace="planned", key=MINE))
    client = await user.client()
    for kind, call in (
        (UnknownKeyspace, client.repair("planned")),
        (UnknownKeyspace, client.keyspace("planned").get(MINE)),
        (PermissionDenied, client.keyspace("leader").get(MINE)),
    ):
        with pytest.raises(kind) as caught:
            await call
        errors.append(caught.value)
    assert not any(SECRET in str(error) for error in errors)
