"""Commits that are sent again, and then meet the lock of another transaction."""

import asyncio
from contextlib import nullcontext

import pytest

from kvstore.client.routes.routing import Route
from kvstore.client.rpc.dispatcher import RequestDispatcher
from kvstore.core.errors import OperationExpired, OutcomeUnknown, TransactionConflict
from kvstore.core.limits import OUTCOME_WINDOW_MS
from kvstore.faults import ClockJump
from kvstore.testing import SimCluster

KEYS = [f"k{number}" for number in range(8)]


async def commit_with_lost_reply(transaction, meanwhile):
    """Commit, and lose the first reply. `meanwhile` is awaited before the client repeats the call."""
    lost = asyncio.get_running_loop().create_future()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RequestDispatcher, "on_response", lambda *arguments: lost.set_result(arguments))
        commit = asyncio.ensure_future(transaction.commit())
        dispatcher, batch, _ = await lost
    await meanwhile
    dispatcher.on_failure(batch, OutcomeUnknown("the reply was lost"))
    await commit


@pytest.mark.parametrize("has_committed", [False, True])
@pytest.mark.parametrize("groups", [1, 2])
def test_a_repeated_commit_gets_its_outcome_although_a_key_is_locked(groups, has_committed):
    async def work(db):
        if groups == 2:
            for number, partition in enumerate(await db.partitions()):
                await db.hand_over(partition.group, f"n{number % 2 + 1}")
        writer, holder = db.transaction(), db.transaction(strategy="pessimistic")
        for key in KEYS:
            await writer.put(key, b"new")
        if not has_committed:
            await holder.get_for_update("k0")
        with nullcontext() if has_committed else pytest.raises(TransactionConflict):
            await commit_with_lost_reply(writer, holder.get_for_update("k1"))
        await holder.commit()
        assert len(await db.get_many(KEYS)) == (len(KEYS) if has_committed else 0)

    with SimCluster(seed=1) as cluster:
        cluster.run(work(cluster.async_client()))


def test_a_repeated_commit_that_has_lost_its_lock_gets_a_conflict():
    async def work(db):
        older, younger = (db.transaction(strategy="pessimistic") for _ in range(2))
        await older.get("other")
        await younger.get_for_update("key")
        await younger.put("key", b"new")
        await older.get_for_update("key")
        with pytest.raises(TransactionConflict, match="lock"):
            await commit_with_lost_reply(younger, asyncio.sleep(0))
        assert await db.get("key") is None

    with SimCluster(seed=1) as cluster:
        cluster.run(work(cluster.async_client()))


@pytest.mark.detects("refusals-are-logged")
def test_a_refused_commit_stays_refused_after_the_lock_has_ended(monkeypatch):
    monkeypatch.setattr(Route, "common_target", lambda *_: None)  # in a batch it would get no result

    async def work(db):
        writer, holder = db.transaction(), db.transaction(strategy="pessimistic")
        await holder.get_for_update("key")
        for key in ("key", *KEYS):
            await writer.put(key, b"new")
        with pytest.raises(TransactionConflict):
            await commit_with_lost_reply(writer, holder.commit())
        assert await db.get("key") is None

    with SimCluster(seed=1) as cluster:
        cluster.run(work(cluster.async_client()))


@pytest.mark.usefixtures("followed_jumps")
def test_a_repeated_commit_whose_outcome_is_forgotten_is_not_reported_as_aborted():
    async def lock_much_later(db):
        for node in cluster.nodes:  # as if the repetition were delayed on its way
            cluster.inject(ClockJump(node, 2 * OUTCOME_WINDOW_MS))
        await asyncio.sleep(1)
        holder = db.transaction(strategy="pessimistic")
        for key in KEYS:
            await holder.get_for_update(key)

    async def work(db):
        writer = db.transaction()
        for key in KEYS:
            await writer.put(key, b"new")
        with pytest.raises(OperationExpired):
            await commit_with_lost_reply(writer, lock_much_later(db))

    with SimCluster(seed=1) as cluster:
        cluster.run(work(cluster.async_client()))
