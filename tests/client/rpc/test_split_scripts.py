"""A split at a chosen moment of each kind of call, in a fake cluster."""

import asyncio
from functools import wraps
from inspect import signature

import pytest

from kvstore.client.rpc.request_batch import KeysBatch
from kvstore.client.rpc.scan import ScanCursor
from kvstore.client.values.records import Verdict
from kvstore.core.errors import (
    ClientClosed,
    DeadlineExceeded,
    InvalidRequest,
    KvError,
    NotReady,
    OutcomeUnknown,
    UnknownKeyspace,
    WrongPartition,
)
from kvstore.core.ids import ClientId
from tests.support.client.fake_leaderless import FakeLeaderlessCluster
from tests.support.client.virtual_client import client_of, play

KEYS = [b"key:%02d" % number for number in range(40)]
TAGGED = [b"{user}:%d" % number for number in range(8)]


def scripted(test):
    """Run a test in virtual time, with a cluster of one partition and a client that has its route."""

    @wraps(test)
    def run(**arguments):
        async def scenario(cluster, db):
            await db.get("k")
            await test(cluster, db, **arguments)

        play(scenario, FakeLeaderlessCluster(partitions=1))

    run.__signature__ = signature(test).replace(parameters=list(signature(test).parameters.values())[2:])
    return run


def split_at_next_call(cluster, *, is_executed, hash_tags=False):
    """Let the next call be open at the switch."""
    node = cluster.coordinator_of(b"k")

    def answer(call):
        if is_executed:
            cluster.execute(node, cluster.partitions[call.group], call)
        cluster.split(4, hash_tags=hash_tags)
        return OutcomeUnknown("the partition was closed")

    node.before.append(answer)


def set_fence(cluster, is_up):
    for node in cluster.nodes.values():
        node.always = lambda call: is_up and NotReady("fenced", split=True)


async def put_each(db, keys):
    return dict(zip(keys, await asyncio.gather(*(db.put(key, b"v") for key in keys)), strict=True))


async def put_many(db, keys):
    return await db.put_many(dict.fromkeys(keys, b"v"))


async def put_atomically(db, keys):
    async with db.batch(atomic=True) as batch:
        for key in keys:
            batch.put(key, b"v")
    return batch.versions


@pytest.mark.parametrize("is_executed", [True, False])
@pytest.mark.parametrize(("write", "keys"), [(put_each, KEYS), (put_many, KEYS), (put_many, KEYS[:8])])
@pytest.mark.detects("divided-writes-keep-their-ids")
@scripted
async def test_writes_that_are_open_at_the_switch_happen_once(cluster, db, write, keys, is_executed):
    split_at_next_call(cluster, is_executed=is_executed)
    versions = await write(db, keys)
    assert await db.get_many(keys) == dict.fromkeys(keys, b"v")
    for key in keys:
        await db.delete(key, context=versions[key])
    assert await db.get_many(keys) == {}


@scripted
async def test_a_bulk_write_continues_behind_the_in_flight_limit(cluster, db):
    keys = [b"%d" % number for number in range(2_500)]
    async with client_of(cluster, operations_max=1_000) as limited:
        split_at_next_call(cluster, is_executed=True)
        await put_many(limited, keys)
        assert limited._runtime.in_flight_limit.operations_free == 1_000
        assert limited._runtime.operation_ids.answered_below() == len(keys) + 1
    assert await db.get_many(keys) == dict.fromkeys(keys, b"v")


@pytest.mark.detects("unknown-atomic-batch-is-looked-up")
@scripted
async def test_an_atomic_batch_that_the_parent_has_executed_succeeds(cluster, db):
    split_at_next_call(cluster, is_executed=True)
    versions = await put_atomically(db, KEYS)
    assert {key: record.version for key, record in (await db.read_many(KEYS)).items()} == versions


@pytest.mark.detects("unknown-atomic-batch-stays-whole")
@scripted
async def test_an_atomic_batch_that_the_parent_has_lost_writes_nothing(cluster, db):
    for number in range(5):  # a divided batch would fail only in the partition of this key
        await db.put(KEYS[0], b"sibling %d" % number)
    split_at_next_call(cluster, is_executed=False)
    with pytest.raises(KvError) as raised:
        await put_atomically(db, KEYS)
    assert await db.get_many(KEYS[1:]) == {}
    assert raised.type is InvalidRequest and raised.match("hash.tags")


@scripted
async def test_an_atomic_batch_stays_unknown_while_a_replica_is_down(cluster, db):
    cluster.kill(cluster.requested(b"k")[-1])
    split_at_next_call(cluster, is_executed=False)
    with pytest.raises(KvError) as raised:
        await put_atomically(db, KEYS)
    assert raised.value.maybe_applied


@scripted
async def test_an_atomic_batch_of_an_outdated_client_is_refused(cluster, db):
    cluster.split(4)
    with pytest.raises(InvalidRequest, match=r"hash.tags"):
        await put_atomically(db, KEYS)
    assert await db.get_many(KEYS) == {}


@scripted
async def test_an_atomic_batch_of_one_tag_stays_atomic(cluster, db):
    split_at_next_call(cluster, is_executed=False, hash_tags=True)
    await put_atomically(db, TAGGED)
    writes = [call.write for node in cluster.nodes for call in cluster.calls(node) if call.HasField("write")]
    assert len({write.commands for write in writes}) == 1
    assert len(await db.get_many(TAGGED)) == len(TAGGED)


@pytest.mark.parametrize("switches", [True, False])
@scripted
async def test_the_ring_that_ends_a_fence_ends_the_delays(cluster, db, switches):
    set_fence(cluster, True)
    calls = asyncio.gather(db.put("a", b"v"), db.get("b"), db.get_many(KEYS), put_many(db, KEYS))
    await asyncio.sleep(2)
    set_fence(cluster, False)
    cluster.epoch += 1
    if switches:
        cluster.split(4)
    cluster.publish()
    await asyncio.wait_for(calls, 0.02)


@pytest.mark.parametrize("limit", [None, 30])
@pytest.mark.parametrize("prefix", [b"", b"{user}"])
@scripted
async def test_a_scan_continues_after_its_last_key(cluster, db, monkeypatch, prefix, limit):
    build_page = ScanCursor._page

    def short_page(*arguments):
        page = build_page(*arguments)
        page.limit = 3
        return page

    monkeypatch.setattr(ScanCursor, "_page", short_page)
    keys = [prefix + key for key in KEYS]
    await put_many(db, keys)
    found = []
    async for key, _ in db.scan(prefix, limit=limit):
        found.append(key)
        if len(found) in (2, 16):
            cluster.split(len(found), hash_tags=True)
    assert found == keys[:limit]


@pytest.mark.parametrize("hash_tags", [False, True])
@scripted
async def test_versions_and_outcomes_outlive_two_missed_splits(cluster, db, hash_tags):
    writes = [await db.write(key, b"old") for key in TAGGED]
    cluster.split(2, hash_tags=hash_tags)
    cluster.split(8)
    for old in writes:
        assert (await db.outcome(old)).verdict is Verdict.WRITTEN
        assert {(await db.read(old.key)).version} == {old.version}
        assert await db.put(old.key, b"new", context=str(old.version)) > old.version
        assert await db.get(old.key) == b"new"


async def delete_in_batch(db, key, context):
    async with db.batch() as batch:
        batch.delete(key, context=context)


@pytest.mark.parametrize(
    "replace",
    [
        lambda db, key, context: db.put(key, b"new", context=context),
        lambda db, key, context: db.write(key, b"new", context=context),
        lambda db, key, context: db.delete(key, context=context),
        lambda db, key, context: db.erase(key, context=context),
        delete_in_batch,
    ],
)
@scripted
async def test_a_context_may_come_from_a_client_that_is_ahead(cluster, db, replace):
    cluster.split(4)
    async with client_of(cluster) as ahead:
        ahead._runtime.operation_ids.reset(ClientId(2))
        token = str(await ahead.put("k", b"old"))
    await replace(db, "k", token)
    assert await db.get("k") != b"old"


@scripted
async def test_contexts_of_other_and_dropped_keyspaces_are_refused(cluster, db):
    dropped = await db.put("k", b"v")
    cluster.drop_keyspace("default")
    cluster.add_keyspace("default", 1)
    cluster.split(4)
    cluster.add_keyspace("other")
    other = await db.keyspace("other").put("k", b"v")
    for version in (dropped, other):
        with pytest.raises(InvalidRequest, match="is not a version of"):
            await db.put("k", b"v", context=version)


@pytest.mark.parametrize("error", [UnknownKeyspace, ClientClosed])
@scripted
async def test_a_former_route_ends_with_its_successor(cluster, db, error):
    batcher = db._view.default_read_batcher
    cluster.split(4)
    await db.get("k")
    await (db.close() if error is ClientClosed else db.drop_keyspace("default"))
    with pytest.raises(error):
        await batcher.submit(b"k", asyncio.get_running_loop().time() + 1)


@pytest.mark.parametrize("hash_tags", [False, True])
@pytest.mark.detects("session-keys-follow-a-split")
@scripted
async def test_a_session_replaces_what_it_wrote_before(cluster, db, hash_tags):
    session = db.session()
    await put_each(session, TAGGED)
    cluster.split(2, hash_tags=hash_tags)
    await session.put(TAGGED[0], b"between")
    cluster.split(8)
    await db.get("k")
    continued = db.session(session.token)
    await continued.put_many(dict.fromkeys(TAGGED, b"new"))
    assert await db.get_many(TAGGED) == dict.fromkeys(TAGGED, b"new")
    assert len(continued._session.state.keys) == len(TAGGED)


@scripted
async def test_a_session_does_not_accept_a_child_that_lacks_its_write(cluster, db):
    session = db.session()
    await session.put("k", b"v")
    cluster.split(4)
    rows = cluster.partition(b"k").known
    asyncio.get_running_loop().call_later(0.1, rows.update, {b"k": rows.pop(b"k")})
    assert await session.get("k") == b"v"


@scripted
async def test_a_call_that_expires_before_the_new_ring_arrives_is_unavailable(cluster, db):
    for node in cluster.nodes.values():
        node.always = lambda call: WrongPartition.of_split()
    with pytest.raises(NotReady, match="has just been split"):
        await db.put("k", b"v", timeout=0.3)


@pytest.mark.detects("repeated-replacements-wait")
@scripted
async def test_a_batch_that_gets_nowhere_ends_at_its_deadline_without_spinning(cluster, db, monkeypatch):
    replaced = []

    def stay_in_the_former_partition(batch):
        replaced.append(batch)
        return batch.split_by_partition() if len(replaced) < 1_000 else batch.fail(KvError("it spins")) or ()

    monkeypatch.setattr(KeysBatch, "follow_split", stay_in_the_former_partition)
    split_at_next_call(cluster, is_executed=False)
    with pytest.raises(DeadlineExceeded):
        await db.get("k", timeout=5)
    assert 5 < len(replaced) < 50
