"""Commits, and reads with locks, that share one call, with the real client on simulated nodes."""

import asyncio
import gc

import pytest

from kvstore import independent
from kvstore.client.routes.routing import Route
from kvstore.client.rpc.dispatcher import RequestDispatcher
from kvstore.client.transactions.requests import Commits, LockBatch, LockedReads, TransactionEnd
from kvstore.core.errors import KvError, OutcomeUnknown, RequestTooLarge, StorageFull, TransactionConflict, WrongType
from kvstore.node.leader.transactions.one_phase_commit import OnePhaseCommit
from kvstore.node.requests import write_intake
from kvstore.node.step.requests import Failure
from kvstore.testing import SimCluster
from kvstore.v1 import kv_pb2 as pb
from kvstore.wire.client_messages import encode_failure
from tests.support.client.virtual_client import observe_calls

PAIRS = [(b"from:%d" % i, b"to:%d" % i) for i in range(20)]


def sizes_sent(monkeypatch, shared, alone):
    """Return a list that gets the size of each call of the type `shared`, and "alone" for each of the other type."""
    sent = []

    def record(batch):
        if isinstance(batch, shared | alone):
            sent.append(len(batch.futures) if isinstance(batch, shared) else "alone")

    observe_calls(monkeypatch, record)
    return sent


@pytest.fixture
def commits(monkeypatch):
    return sizes_sent(monkeypatch, Commits, TransactionEnd)


@pytest.fixture
def locks(monkeypatch):
    return sizes_sent(monkeypatch, LockBatch, LockedReads)


@pytest.fixture
def cluster():
    with SimCluster(seed=1) as cluster:
        cluster.db = cluster.async_client()
        yield cluster
        limit = cluster.db._runtime.in_flight_limit
        assert (limit.operations_free, limit.bytes_free) == (limit._operations_max, limit._bytes_max)


async def begin_all(db, **options):
    """Return a transaction for each pair. It has read and written the first key, and counts in the second."""
    transactions = [db.transaction(**options) for _ in PAIRS]
    for tx, (source, target) in zip(transactions, PAIRS, strict=True):
        await tx.put(source, await tx.get(source, b"") + b"x")
        await tx.counter(target).add()
    return transactions


async def commit_all(transactions):
    return await asyncio.gather(*(tx.commit() for tx in transactions), return_exceptions=True)


async def times_written(db):
    counts = [await db.counter(target).value() for _, target in PAIRS]
    assert counts == [(await db.get(source, b"")).count(b"x") for source, _ in PAIRS]
    return counts


@pytest.mark.parametrize("level", ["serializable", "snapshot"])
def test_each_commit_of_a_batch_has_its_own_result(cluster, commits, level):
    async def work(db):
        transactions = await begin_all(db, level=level)
        await db.put(PAIRS[3][0], b"changed")
        await db.put(PAIRS[5][1], b"no counter")
        ends = await commit_all(transactions)
        failed = {place: (type(end), end.key) for place, end in enumerate(ends) if end}
        assert failed == {3: (TransactionConflict, PAIRS[3][0]), 5: (WrongType, PAIRS[5][1])}
        await db.delete(PAIRS[5][1])
        expected = [place not in failed for place in range(len(PAIRS))]
        assert await times_written(db) == expected
        assert [(await db.outcome(tx.operation)).version is not None for tx in transactions] == expected

    cluster.run(work(cluster.db))
    assert commits == [len(PAIRS)]


def test_the_later_of_two_conflicting_commits_in_a_batch_fails(cluster, commits):
    async def work(db):
        ends = await commit_all(await begin_all(db) + await begin_all(db))
        assert list(map(type, ends)) == [type(None)] * len(PAIRS) + [TransactionConflict] * len(PAIRS)
        assert await times_written(db) == [1] * len(PAIRS)

    cluster.run(work(cluster.db))
    assert commits == [2 * len(PAIRS)]


def test_a_locked_key_affects_only_its_commit(cluster, commits):
    async def work(db):
        transactions = await begin_all(db)
        async with db.transaction(strategy="pessimistic") as holder:
            await holder.get_for_update(PAIRS[0][0])
            commits.clear()
            refused, *others = await commit_all(transactions)
            assert commits == [len(PAIRS), "alone"]
        assert isinstance(refused, TransactionConflict) and not any(others)
        assert await times_written(db) == [0] + [1] * len(others)

    cluster.run(work(cluster.db))


def test_commits_with_a_partition_that_has_moved_are_sent_alone(cluster, commits, monkeypatch):
    async def work(db):
        transactions, moved = await begin_all(db), await db.where(PAIRS[0][1])
        monkeypatch.setattr(Route, "find_shared_groups", lambda *_: None)  # as if the new ring were late
        await db.hand_over(moved.group, moved.replicas[1].id)
        await asyncio.sleep(1)
        assert not any(await commit_all(transactions))
        assert await times_written(db) == [1] * len(PAIRS)

    cluster.run(work(cluster.db))
    assert commits[0] == len(PAIRS) and set(commits[1:]) == {"alone"}


@pytest.mark.parametrize("is_disk_full", [False, True])
@pytest.mark.detects("commits-keep-their-attempts")
def test_a_batch_without_a_response_is_repeated_with_its_operation_ids(cluster, monkeypatch, is_disk_full):
    on_response, failure = RequestDispatcher.on_response, encode_failure(Failure.of(OutcomeUnknown("lost")))

    def lose_responses(self, batch, reply):
        if isinstance(batch, Commits):
            reply = pb.Reply(failure=failure)
            if is_disk_full:
                monkeypatch.setattr(write_intake, "check_write", refuse)
        on_response(self, batch, reply)

    def refuse(request, place, check_room):
        raise StorageFull()

    async def work(db):
        for end in await commit_all(await begin_all(db)):
            if is_disk_full:
                assert isinstance(end, KvError) and not end.definite, "the first attempt has written it"
                assert (await db.outcome(end)).version is not None
            else:
                assert end is None
        assert await times_written(db) == [1] * len(PAIRS)

    monkeypatch.setattr(RequestDispatcher, "on_response", lose_responses)
    cluster.run(work(cluster.db))


def test_a_commit_that_is_cancelled_before_it_is_sent_leaves_its_batch(cluster, commits):
    async def work(db):
        tasks = [asyncio.create_task(tx.commit()) for tx in await begin_all(db)]
        await asyncio.sleep(0)
        tasks[2].cancel()
        await asyncio.wait(tasks)
        assert await times_written(db) == [place != 2 for place in range(len(PAIRS))]

    cluster.run(work(cluster.db))
    assert commits == [len(PAIRS) - 1]


def test_commits_that_wait_for_all_replicas_or_use_two_keyspaces_are_sent_alone(cluster, commits):
    async def work(db):
        await db.create_keyspace("safe", acks="all")
        assert not any(await commit_all(await begin_all(db.keyspace("safe"))))
        async with db.transaction() as tx:
            await tx.put("a", b"1")
            await tx.keyspace("safe").put("a", b"2")

    cluster.run(work(cluster.db))
    assert commits == ["alone"] * (len(PAIRS) + 1)


async def write_pairs(db, count, value):
    """Commit this many transactions at once. Each writes the value twice."""
    transactions = [db.transaction() for _ in range(count)]
    for number, tx in enumerate(transactions):
        await tx.put(b"from:%d" % number, value)
        await tx.put(b"to:%d" % number, value)
    return await commit_all(transactions)


def test_writes_that_exceed_the_request_limit_only_together_are_sent_apart():
    value, keys = b"x" * 2_000, [b"key:%d" % i for i in range(80)]

    async def work(db):
        assert not any(await write_pairs(db, 40, value))
        await asyncio.sleep(1)  # until calls span partitions again
        await asyncio.gather(*(db.put(key, value) for key in keys))
        await asyncio.sleep(1)
        (error,) = await write_pairs(db, 1, value * 20)
        assert isinstance(error, RequestTooLarge)

    with SimCluster(seed=1, settings={"limits": {"request_bytes_max": 64 << 10}}) as cluster:
        cluster.run(work(cluster.async_client()))


def test_a_batch_fits_into_the_smallest_queue_of_a_node():
    with SimCluster(seed=1, settings={"limits": {"queue_bytes_max": 1 << 20}}) as cluster:
        assert not any(cluster.run(write_pairs(cluster.async_client(), 3, b"x" * 200_000)))


def test_the_leader_frees_commits_without_a_garbage_collection(cluster):
    gc.collect()
    gc.disable()
    try:
        assert not any(cluster.run(write_pairs(cluster.db, 3, b"x")))
        assert not [each for each in gc.get_objects() if type(each) is OnePhaseCommit], (
            "they keep their values in memory"
        )
    finally:
        gc.enable()


async def append(db, key):
    async with db.transaction(strategy="pessimistic") as tx:
        await tx.put(key, await tx.get_for_update(key, b"") + b"x")


async def append_to_all(db):
    await db.get(PAIRS[0][0])
    await asyncio.gather(*(append(db, key) for key, _ in PAIRS))
    assert [await db.get(key) for key, _ in PAIRS] == [b"x"] * len(PAIRS)


def test_pessimistic_transactions_take_one_call_for_their_locks_and_one_for_their_commits(cluster, locks, commits):
    cluster.run(append_to_all(cluster.db))
    assert locks == commits == [len(PAIRS)]


def test_only_the_read_of_a_locked_key_waits(cluster, locks):
    async def work(db):
        async with db.transaction(strategy="pessimistic") as holder:
            with independent():
                await holder.put(PAIRS[0][0], b"held ")
                waiting, *others = [asyncio.create_task(append(db, key)) for key, _ in PAIRS]
                await asyncio.gather(*others)
                assert not waiting.done()
        await waiting
        assert await db.get(PAIRS[0][0]) == b"held x"

    cluster.run(work(cluster.db))
    assert locks == [1, len(PAIRS), "alone"]


def test_a_lock_that_is_cancelled_before_it_is_sent_leaves_its_batch(cluster, locks):
    async def work(db):
        await db.put_many({key: key for key, _ in PAIRS})
        await db.get(PAIRS[0][0])  # until a read, the client expects large values
        tasks = [asyncio.create_task(append(db, key)) for key, _ in PAIRS]
        await asyncio.sleep(0)
        tasks[2].cancel()
        await asyncio.wait(tasks)
        assert [await db.get(key) for key, _ in PAIRS] == [key + b"x" * (at != 2) for at, (key, _) in enumerate(PAIRS)]

    cluster.run(work(cluster.db))
    assert locks == [len(PAIRS) - 1]


def test_locks_in_a_partition_that_has_moved_are_requested_alone(cluster, locks, monkeypatch):
    async def work(db):
        moved = await db.where(PAIRS[0][0])
        monkeypatch.setattr(Route, "find_shared_groups", lambda *_: None)  # as if the new ring were late
        await db.hand_over(moved.group, moved.replicas[1].id)
        await asyncio.sleep(1)
        await append_to_all(db)

    cluster.run(work(cluster.db))
    assert locks[0] == len(PAIRS) and set(locks[1:]) == {"alone"}


def test_locks_that_exceed_the_request_limit_only_together_are_sent_alone():
    async def lock(db, key):
        async with db.transaction(strategy="pessimistic") as tx:
            await tx.put(key, b"")

    async def work(db):
        await db.get(b"key")  # until a read, the client expects large values
        await asyncio.gather(*(lock(db, b"%400d" % i) for i in range(200)))

    with SimCluster(seed=1, settings={"limits": {"request_bytes_max": 64 << 10}}) as cluster:
        cluster.run(work(cluster.async_client()))


def test_a_commit_ends_the_lock_request_of_a_cancelled_read_in_another_partition(cluster):
    async def work(db):
        partition_ids = {(await db.where(key)).group: key for key, _ in PAIRS}
        locked, written = list(partition_ids.values())[:2]
        async with db.transaction(strategy="pessimistic") as holder:
            with independent():
                await holder.get_for_update(locked)
                async with db.transaction(strategy="pessimistic") as tx:
                    with pytest.raises(TimeoutError):
                        await asyncio.wait_for(tx.get_for_update(locked), 0.2)
                    await tx.put(written, b"")
        await asyncio.sleep(0.1)
        await db.put(locked, b"", timeout=1)

    cluster.run(work(cluster.db))
