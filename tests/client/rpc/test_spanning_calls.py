"""One call for the partitions of a Raft group, with the real client on simulated nodes."""

import asyncio

import pytest

from kvstore import independent
from kvstore.client.routes.routing import Route
from kvstore.client.rpc.dispatcher import NO_SPANNING_S, RequestDispatcher
from kvstore.clocks.encoding import decode_context, encode_context
from kvstore.clocks.versions import CausalVersion
from kvstore.core.errors import (
    DeadlineExceeded,
    InvalidRequest,
    OutcomeUnknown,
    PreconditionFailed,
    RequestTooLarge,
    StorageFull,
    TransactionConflict,
)
from kvstore.node.requests import write_intake
from kvstore.node.step.requests import Failure
from kvstore.testing import SimCluster
from kvstore.v1 import kv_pb2 as pb
from kvstore.wire.client_messages import encode_failure
from tests.support.client.virtual_client import observe_calls

KEYS = [b"key:%d" % i for i in range(40)]


@pytest.fixture
def calls(monkeypatch):
    """The batches that were sent, as (is_write, spans)."""
    sent = []
    observe_calls(monkeypatch, lambda batch: sent.append((batch.is_write, batch.spans)))
    return sent


async def write_and_read(db, how, value):
    if how == "bulk":
        versions = list((await db.put_many(dict.fromkeys(KEYS, value))).values())
        found = list((await db.get_many(KEYS)).values())
    else:
        versions = await asyncio.gather(*(db.put(key, value + key) for key in KEYS))
        found = [
            each.removesuffix(key) for key, each in zip(KEYS, await asyncio.gather(*map(db.get, KEYS)), strict=True)
        ]
    assert found == [value] * len(KEYS)
    return versions


async def stored_versions(db):
    return [(await db.read(key)).version for key in KEYS]


@pytest.mark.parametrize("how", ["single", "bulk"])
def test_keys_of_all_partitions_take_one_call(calls, how):
    with SimCluster(seed=1) as cluster:
        db = cluster.async_client()
        cluster.run(db.get("connect"))
        calls.clear()
        versions = cluster.run(write_and_read(db, how, b"v"))
        assert calls == [(True, True), (False, True)]
        assert versions == cluster.run(stored_versions(db)) and len({version.group for version in versions}) == 8


@pytest.mark.parametrize("how", ["single", "bulk"])
def test_a_refused_call_is_sent_again_by_partition(calls, monkeypatch, how):
    with SimCluster(seed=2) as cluster:
        db = cluster.async_client()
        moved = cluster.run(db.where(KEYS[0]))
        with monkeypatch.context() as patch:
            patch.setattr(Route, "find_shared_groups", lambda *_: None)  # as if the new ring were late
            cluster.run(db.hand_over(moved.group, moved.replicas[1].id))
            cluster.sleep(1)
            calls.clear()
            versions = cluster.run(write_and_read(db, how, b"v"))
            assert calls == [(True, True), *[(True, False)] * 8, *[(False, False)] * 8]
            cluster.sleep(NO_SPANNING_S)
            calls.clear()
            found = cluster.run(db.get_many(KEYS)) if how == "bulk" else cluster.run(gets(db))
            assert len(found) == len(KEYS) and calls == [(False, True), *[(False, False)] * 8]
        assert versions == cluster.run(stored_versions(db))
        limit = db._runtime.in_flight_limit
        assert (limit.operations_free, limit.bytes_free) == (limit._operations_max, limit._bytes_max)


async def gets(db):
    return [value for value in await asyncio.gather(*map(db.get, KEYS)) if value]


@pytest.mark.parametrize("way", ["default", "one partition", "session"])
def test_a_locked_key_delays_no_other(way):
    async def work(client):
        await client.create_keyspace("k", partitions=1 if way == "one partition" else 8)
        db = client.keyspace("k")
        writer = db.session() if way == "session" else db
        async with db.transaction(strategy="pessimistic") as tx:
            with independent():
                await tx.get_for_update(KEYS[0])
                await tx.get_for_update(KEYS[7])
                ends = await asyncio.gather(*(writer.put(key, b"v", timeout=1) for key in KEYS), return_exceptions=True)
                assert [nth for nth, end in enumerate(ends) if isinstance(end, Exception)] == [0, 7]
                assert ends[1:7] == (await stored_versions(db))[1:7]
                for keys in (KEYS, KEYS[:9]):
                    with pytest.raises(DeadlineExceeded) as bulk:
                        await writer.put_many(dict.fromkeys(keys, b"w"), timeout=1)
                    assert set(bulk.value.failed) == {KEYS[0], KEYS[7]}
                waiting = asyncio.gather(*(writer.put(key, b"%d" % turn) for turn in range(3) for key in KEYS))
                await asyncio.sleep(0.1)
        await waiting
        assert await db.get_many(KEYS) == dict.fromkeys(KEYS, b"2")
        limit = client._runtime.in_flight_limit
        assert (limit.operations_free, limit.bytes_free) == (limit._operations_max, limit._bytes_max)

    with SimCluster(seed=3) as cluster:
        cluster.run(work(cluster.async_client()))


def test_calls_still_span_after_a_locked_key(calls):
    async def work(db):
        async with db.transaction(strategy="pessimistic") as tx:
            with independent():
                await tx.get_for_update(KEYS[0])
                calls.clear()
                locked, *free = (asyncio.ensure_future(db.put(key, b"v")) for key in KEYS)
                await asyncio.gather(*free)
                await db.put_many(dict.fromkeys(KEYS[1:], b"w"))
                assert calls == [(True, True), (True, True), (True, False), (True, True)]
        await locked

    with SimCluster(seed=3) as cluster:
        cluster.run(work(cluster.async_client()))


def test_an_atomic_batch_waits_for_a_locked_key():
    async def write(db):
        async with db.batch(atomic=True) as batch:
            batch.put("free", b"v")
            batch.put("locked", b"v")

    async def work(client):
        await client.create_keyspace("one", partitions=1)
        db = client.keyspace("one")
        async with db.transaction(strategy="pessimistic") as tx:
            with independent():
                await tx.get_for_update("locked")
                waiting = asyncio.ensure_future(write(db))
                await asyncio.sleep(0.5)
                assert await db.get("free") is None
        await waiting
        assert await db.get("free") == b"v"

    with SimCluster(seed=3) as cluster:
        cluster.run(work(cluster.async_client()))


def test_a_wrong_context_fails_only_its_own_put():
    async def work(client):
        await client.create_keyspace("one", mode="leaderless", partitions=1)
        db = client.keyspace("one")
        version = await db.put(KEYS[3], b"v")
        ahead = encode_context({actor: counter + 1_000 for actor, counter in decode_context(version.context).items()})
        wrong = CausalVersion(version.timeline, version.group, version.stamp, version.key_hash, ahead)
        puts = (db.put(key, b"w", context=wrong if key == KEYS[3] else None) for key in KEYS)
        ends = await asyncio.gather(*puts, return_exceptions=True)
        assert [(type(end), end.key) for end in ends if isinstance(end, Exception)] == [(InvalidRequest, KEYS[3])]

    with SimCluster(seed=3) as cluster:
        cluster.run(work(cluster.async_client()))


def test_each_write_keeps_its_condition_and_its_place_among_those_of_its_key():
    async def work(db):
        await db.put_many(dict.fromkeys(KEYS[::2], b"old"))
        ends = await asyncio.gather(*(db.put(key, b"new", if_absent=True) for key in KEYS), return_exceptions=True)
        assert [isinstance(end, PreconditionFailed) for end in ends] == [True, False] * (len(KEYS) // 2)
        await asyncio.gather(*(db.put(key, b"%d" % turn) for turn in range(3) for key in KEYS))
        assert set((await db.get_many(KEYS)).values()) == {b"2"}

    with SimCluster(seed=4) as cluster:
        cluster.run(work(cluster.async_client()))


def test_a_key_without_history_fails_only_the_transaction_that_reads_it():
    async def read(db, key):
        async with db.transaction() as tx:
            await tx.get("first")
            await asyncio.sleep(2)
            return await tx.get(key)

    async def work(db):
        await db.put_many(dict.fromkeys(KEYS, b"v"))
        reads = asyncio.gather(*(read(db, key) for key in KEYS), return_exceptions=True)
        await asyncio.sleep(0.1)
        await asyncio.gather(*(db.put(KEYS[0], b"w") for _ in range(40)))
        conflict, *others = await reads
        assert isinstance(conflict, TransactionConflict) and set(others) == {b"v"}

    with SimCluster(seed=7, settings={"storage": {"flush_interval_ms": 100}}) as cluster:
        cluster.run(work(cluster.async_client()))


def test_a_large_read_sizes_its_calls_by_the_first_values(calls):
    with SimCluster(seed=5) as cluster:
        assert cluster.client().get_many(b"%d" % i for i in range(20_000)) == {}
        assert len(calls) < 60, "with the first estimate, 16 keys fit into a call"


def test_a_call_that_was_applied_in_part_is_repeated_with_its_operation_ids(monkeypatch):
    on_response, failure = RequestDispatcher.on_response, encode_failure(Failure.of(OutcomeUnknown("in part")))

    def fail_spanning_writes(self, batch, reply):
        on_response(self, batch, pb.Reply(failure=failure) if batch.is_write and batch.spans else reply)

    async def work(db):
        await asyncio.gather(*(db.put(key, b"v", if_absent=True) for key in KEYS))
        await asyncio.sleep(2 * NO_SPANNING_S)
        monkeypatch.setattr(write_intake, "check_write", refuse_unless_spanning)
        ends = await asyncio.gather(*(db.put(key, b"w") for key in KEYS), return_exceptions=True)
        assert not any(end.definite for end in ends), "the first attempt has written them"

    def refuse_unless_spanning(request, place, check_room, check=write_intake.check_write):
        if not request.spans:
            raise StorageFull()
        return check(request, place, check_room)

    monkeypatch.setattr(RequestDispatcher, "on_response", fail_spanning_writes)
    with SimCluster(seed=6) as cluster:
        cluster.run(work(cluster.async_client()))


@pytest.mark.parametrize("mode", ["leader", "leaderless"])
def test_puts_that_exceed_the_limit_of_a_request_only_together_are_sent_in_parts(mode):
    values = {key: key.ljust(80_000 if key == KEYS[5] else 20_000) for key in KEYS[:12]}
    small = {key: value for key, value in values.items() if key != KEYS[5]}

    async def work(client):
        await client.create_keyspace("one", mode=mode, partitions=1)
        db = client.keyspace("one")
        ends = await asyncio.gather(*(db.put(*pair) for pair in values.items()), return_exceptions=True)
        assert [(type(end), end.key) for end in ends if isinstance(end, Exception)] == [(RequestTooLarge, KEYS[5])]
        assert await db.get_many(small) == small
        with pytest.raises(RequestTooLarge) as refused:
            await db.space("bulk:").put_many(values)
        assert list(refused.value.failed) == [KEYS[5]] and await db.space("bulk:").get_many(small) == small
        with pytest.raises(RequestTooLarge):
            async with db.space("atomic:").batch(atomic=True) as batch:
                for pair in small.items():
                    batch.put(*pair)
        assert not [pair async for pair in db.scan("atomic:")]
        limit = client._runtime.in_flight_limit
        assert (limit.operations_free, limit.bytes_free) == (limit._operations_max, limit._bytes_max)

    with SimCluster(seed=1, settings={"limits": {"request_bytes_max": 64 << 10}}) as cluster:
        cluster.run(work(cluster.async_client()))


def test_a_part_of_a_large_call_keeps_its_operation_id_and_its_earlier_attempts(monkeypatch):
    errors = [OutcomeUnknown("lost"), RequestTooLarge("too large"), StorageFull("full")]
    on_response = RequestDispatcher.on_response

    def fail_after_execution(dispatcher, batch, reply):
        if batch.is_write and errors:
            reply = pb.Reply(id=reply.id, failure=encode_failure(Failure.of(errors.pop(0))))
        on_response(dispatcher, batch, reply)

    async def work(client):
        await client.create_keyspace("one", partitions=1)
        db = client.keyspace("one")
        await db.get("connect")
        monkeypatch.setattr(RequestDispatcher, "on_response", fail_after_execution)
        ends = await asyncio.gather(*(db.put(key, b"v", if_absent=True) for key in KEYS[:2]), return_exceptions=True)
        assert isinstance(ends[0], OutcomeUnknown) and ends[1] == (await db.read(KEYS[1])).version

    with SimCluster(seed=1) as cluster:
        cluster.run(work(cluster.async_client()))
