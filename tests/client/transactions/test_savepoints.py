"""Each call of a joined function is atomic within its transaction."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import kvstore
from kvstore import codecs
from kvstore.errors import TransactionError, TransactionExpired
from kvstore.testing import SimCluster


@pytest.fixture
def cluster():
    with SimCluster(1) as cluster:
        yield cluster


@pytest.fixture
def db(cluster):
    return cluster.async_client().space(codec=codecs.json)


def outcome(cluster, db, work):
    """Run a transaction, and return all data."""
    cluster.run(db.run_transaction(work))
    return {key.decode(): value for key, value in cluster.client().space(codec=codecs.json).scan()}


@pytest.mark.detects("exception-undoes-joined-writes")
@pytest.mark.parametrize(
    ("settings", "level"),
    [
        ({}, "serializable"),
        ({"mode": "leaderless", "transactions": True}, "serializable"),
        ({"mode": "multileader", "partitions": 1}, "causal"),
    ],
)
def test_an_exception_undoes_the_writes_of_a_joined_function(settings, level):
    with SimCluster(1, **settings) as cluster:
        db = cluster.client().space(codec=codecs.json)
        db.put("kept", 0)

        @db.transactional
        def refuse(tx, depth):
            tx.put("shared", depth)
            tx.put(f"own{depth}", depth)
            tx.delete("kept")
            if depth:
                with suppress(PermissionError):
                    refuse(tx, depth - 1)
                assert tx.get("shared") == depth
            raise PermissionError

        with db.transaction(level=level) as tx:
            tx.put("shared", "outer")
            with pytest.raises(PermissionError):
                refuse(tx, 2)
            assert tx.writes == 1
        assert dict(db.scan()) == {b"shared": "outer", b"kept": 0}


def test_a_scan_and_the_limits_forget_undone_writes(cluster):
    db = cluster.client()

    @db.transactional
    def refuse(tx):
        tx.put("a", bytes(1000))
        tx.put("b", bytes(1000))
        assert len(list(tx.scan())) == 2
        left = tx.remaining()
        raise PermissionError(left.operations, left.bytes)

    with db.transaction() as tx:
        tx.put("b", b"")
        with pytest.raises(PermissionError) as refused:
            refuse(tx)
        operations, size = refused.value.args
        assert tx.remaining().operations == operations + 1
        assert tx.remaining().bytes > size + 2000
        tx.put("c", b"")
        assert list(tx.scan(keys_only=True)) == [b"b", b"c"]


def test_a_joined_commit_keeps_the_writes_before_it(cluster, db):
    @db.transactional
    async def log_in(tx):
        await tx.increment("failures")
        await tx.commit()
        await tx.put("session", 1)
        raise PermissionError

    async def work(tx):
        with suppress(PermissionError):
            await log_in(tx)

    assert outcome(cluster, db, work) == {"failures": 1}


@pytest.mark.detects("joined-functions-take-turns")
def test_concurrent_joined_functions_take_turns_in_order(cluster, db):
    @db.transactional
    async def append(tx, number):
        numbers = await tx.get("numbers", [])
        await asyncio.sleep(0.01)
        await tx.put("numbers", [*numbers, number])

    @db.transactional
    async def append_ten(tx, first):
        await asyncio.gather(*(append(tx, first + each) for each in range(10)))

    async def work(tx):
        await asyncio.gather(*(append_ten(tx, first) for first in range(0, 100, 10)))

    assert outcome(cluster, db, work) == {"numbers": list(range(100))}


def test_joined_functions_in_a_thread_pool_take_turns(tmp_path):
    with kvstore.open(tmp_path) as raw, ThreadPoolExecutor(4) as pool:
        db = raw.space(codec=codecs.json)
        add = db.transactional(lambda tx, amount: tx.put("a", tx.get("a", 0) + amount))
        add_all = db.transactional(lambda tx: list(pool.map(lambda amount: add(tx, amount), range(20))))
        db.run_transaction(add_all)
        assert db.get("a") == 190


def test_a_failed_function_whose_thread_pool_has_written_fails_the_transaction(tmp_path):
    with kvstore.open(tmp_path) as db, ThreadPoolExecutor(1) as pool:

        @db.transactional
        def refuse(tx):
            pool.submit(tx.put, "a", b"1").result()
            raise PermissionError

        with (
            pytest.raises(TransactionError, match="cannot be undone"),
            db.transaction() as tx,
            suppress(PermissionError),
        ):
            refuse(tx)
        assert db.get("a") is None


def slow_transfer(db):
    @db.transactional
    async def transfer(tx, *, fails=False):
        await tx.increment("source", -1)
        await asyncio.sleep(1)
        if fails:
            raise PermissionError
        await tx.increment("target")

    return transfer


@pytest.mark.detects("commit-waits-for-joined-functions")
def test_the_commit_waits_for_the_functions_that_a_failed_gather_leaves_running(cluster, db):
    transfer = slow_transfer(db)

    async def work(tx):
        with suppress(PermissionError):
            await asyncio.gather(transfer(tx, fails=True), transfer(tx), transfer(tx))

    assert outcome(cluster, db, work) == {"source": -2, "target": 2}


def test_the_tasks_of_a_failed_function_write_nothing_afterwards(cluster, db):
    transfer = slow_transfer(db)

    @db.transactional
    async def pay_both(tx):
        await asyncio.gather(transfer(tx, fails=True), transfer(tx))

    async def work(tx):
        with suppress(PermissionError):
            await pay_both(tx)
        await tx.put("refused", 1)

    assert outcome(cluster, db, work) == {"refused": 1}


def test_a_cancelled_function_is_undone_and_a_cancelled_waiter_gives_up_its_place(cluster, db):
    transfer = slow_transfer(db)

    async def within(seconds, tx):
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await transfer(tx)

    async def work(tx):
        await asyncio.gather(within(0.5, tx), within(0.1, tx), transfer(tx))

    assert outcome(cluster, db, work) == {"source": -1, "target": 1}


def test_a_failure_beside_the_writes_of_another_task_fails_the_transaction(cluster, db):
    async def copy(tx):
        await asyncio.sleep(0.5)
        await tx.put("copy", await tx.get("source"))

    async def work(tx):
        await asyncio.gather(slow_transfer(db)(tx, fails=True), copy(tx), return_exceptions=True)

    with pytest.raises(TransactionError, match="cannot be undone"):
        outcome(cluster, db, work)
    assert not list(cluster.client().scan())


def test_a_function_that_fails_before_it_writes_leaves_other_tasks_alone(cluster, db):
    @db.transactional
    async def refuse(tx):
        await asyncio.sleep(1)
        raise PermissionError

    async def work(tx):
        await asyncio.gather(refuse(tx), tx.put("log", 1), return_exceptions=True)

    assert outcome(cluster, db, work) == {"log": 1}


def test_functions_that_wait_for_each_other_end_with_the_transaction(cluster, db):
    async def work(tx):
        ready = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            group.create_task(db.transactional(lambda tx: ready.wait())(tx))
            group.create_task(db.transactional(lambda tx: tx.put("a", 1))(tx))

    with pytest.RaisesGroup(TransactionExpired):
        outcome(cluster, db, work)
