"""Failed and finished calls free their values without a garbage collection."""

import asyncio
import gc

import pytest

from kvstore import independent
from kvstore.client.routes.routing import ClusterMap
from kvstore.client.rpc.batching import READ_BATCHERS_MAX, Batcher
from kvstore.client.rpc.write_requests import SingleWrites
from kvstore.core.errors import KvError, PermissionDenied, PreconditionFailed, TransactionExpired
from kvstore.testing import SimCluster
from tests.support.garbage import instances_of, no_values_in_cycles


async def fail_batch(db):
    with pytest.raises(PreconditionFailed):
        async with db.batch() as batch:
            batch.put("k", bytes(200_000), if_absent=True)


async def fail_transaction(db):
    with pytest.raises(TransactionExpired):
        async with db.transaction(timeout=1) as transaction:
            await transaction.put("k", bytes(200_000))
            await asyncio.sleep(2)
            await transaction.get("other")


@pytest.mark.parametrize("fail", [fail_batch, fail_transaction])
def test_a_failed_call_frees_its_values(fail):
    with SimCluster(seed=1) as cluster:
        db = cluster.async_client()
        cluster.run(db.put("k", b""))
        with no_values_in_cycles():
            for _ in range(6):
                cluster.run(fail(db))


def test_a_failed_commit_frees_its_values():
    async def commit(db):
        with pytest.raises(KvError):
            async with db.transaction(strategy="optimistic", timeout=1) as transaction:
                await transaction.put("a", bytes(600_000))
                await transaction.put("b", b"")

    with SimCluster(seed=1) as cluster:
        db = cluster.async_client()
        cluster.run(db.put("k", b""))
        for node in ("n1", "n2", "n3"):
            cluster.kill(node)
        with no_values_in_cycles():
            for _ in range(3):
                cluster.run(commit(db))


def test_a_denied_put_frees_its_value(monkeypatch):
    async def put(db):
        with pytest.raises(PermissionDenied):
            await db.keyspace("hidden").put("k", bytes(1 << 20))

    monkeypatch.setattr(ClusterMap, "denial", lambda self, name: PermissionDenied(name))
    with SimCluster(seed=1) as cluster:
        db = cluster.async_client()
        with no_values_in_cycles():
            cluster.run(put(db))


def test_writes_do_not_pile_up_behind_an_open_transaction():
    async def write(db):
        async with db.transaction(strategy="pessimistic") as transaction:
            with independent():
                await transaction.get_for_update("locked")
                for _ in range(200):
                    await db.put("k", b"v")
                assert db._runtime.operation_ids.answered_below() == 1
                gc.collect()
                return sum(type(each) is SingleWrites and each.operation_ids is ids for each in gc.get_objects())

    with SimCluster(seed=1) as cluster:
        db = cluster.async_client()
        ids = db._runtime.operation_ids
        assert cluster.run(write(db)) < 25


def test_a_closed_client_keeps_no_write():
    with SimCluster(seed=1) as cluster:
        db = cluster.async_client()
        cluster.run(db.put("k", b"v"))
        cluster.run(db.close())
        assert not db._runtime.operation_ids._unanswered


@pytest.mark.parametrize("in_session", [False, True])
def test_reads_with_ever_new_staleness_keep_few_batchers(in_session):
    with SimCluster(seed=1) as cluster:
        db = cluster.client().session() if in_session else cluster.client()
        gc.collect()
        before = instances_of(Batcher)
        for seconds in range(10, 10 + 2 * READ_BATCHERS_MAX):
            db.get("k", consistency="follower", max_staleness=seconds)
        assert instances_of(Batcher) - before <= READ_BATCHERS_MAX


def test_a_session_frees_the_batchers_of_dropped_keyspaces():
    with SimCluster(seed=1) as cluster:
        db = cluster.client()
        session, counts = db.session(), []
        for name in "abc":
            db.create_keyspace(name, partitions=1)
            session.keyspace(name).put("k", b"")
            session.keyspace(name).get("k")
            db.drop_keyspace(name)
            gc.collect()
            counts.append(instances_of(Batcher))
        assert counts[-1] <= counts[0]
