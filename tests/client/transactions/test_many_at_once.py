"""Many transactions at once, with the real client on simulated nodes: all succeed, and each costs the same."""

import asyncio

import pytest

from kvstore import independent
from kvstore.errors import DeadlineExceeded, TransactionConflict
from kvstore.node.leader.group.apply_budget import range_rows
from kvstore.node.leader.group.proposals import Proposals
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.testing import SimCluster
from kvstore.transactions.coordinator import Coordinator
from kvstore.transactions.locks import LockTable, PreparedLocks
from tests.support.seeds import heavy_after


@pytest.fixture
def cluster():
    with SimCluster(seed=1) as cluster:
        cluster.db = cluster.async_client()
        yield cluster


def count_calls(monkeypatch, owner, name):
    calls, original = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *args, **named: calls.append(args) or original(*args, **named))
    return calls


async def increment(tx):
    await tx.put("hot", b"%d" % (int(await tx.get("hot", b"0")) + 1))


@pytest.mark.parametrize("strategy", [None, "pessimistic"])
def test_increments_of_one_key_succeed_with_the_default_retries(cluster, monkeypatch, strategy):
    acquired = count_calls(monkeypatch, LockTable, "acquire")

    async def main():
        await asyncio.gather(*[cluster.db.run_transaction(increment, strategy=strategy) for _ in range(200)])
        return await cluster.db.get("hot")

    assert cluster.run(main()) == b"200"
    assert len(acquired) < 20 * 200


def test_waiting_transactions_cost_other_writes_nothing(cluster, monkeypatch):
    async def wait_and_read(db):
        async with db.transaction(strategy="pessimistic") as tx:
            return await tx.get("hot")

    async def main():
        async with cluster.db.transaction(strategy="pessimistic") as holder:
            with independent():
                await holder.put("hot", b"new")
                waiting = asyncio.gather(*[wait_and_read(cluster.db) for _ in range(100)])
                await asyncio.sleep(0.2)
                acquired = count_calls(monkeypatch, LockTable, "acquire")
                for number in range(20):
                    await cluster.db.put(f"other:{number}", b"")
                assert len(acquired) < 50 and not waiting.done()
        return await waiting

    assert cluster.run(main()) == [b"new"] * 100


def test_a_read_of_the_past_passes_a_limited_number_of_versions(cluster, monkeypatch):
    monkeypatch.setattr("kvstore.node.leader.rows.mvcc_store.NEWER_VERSIONS_MAX", 20)

    async def main():
        await cluster.db.put_many({"warm": b"old", "hot": b"old"})
        tx = cluster.db.transaction(level="snapshot")
        await tx.get("other")
        await asyncio.gather(*[cluster.db.put(key, b"new") for key in ["warm"] * 19 + ["hot"] * 20])
        assert await tx.get("warm") == b"old"
        with pytest.raises(TransactionConflict, match="history_versions"):
            await tx.get("hot")

    cluster.run(main())


@pytest.mark.parametrize("partitions", [1, 8])
def test_large_ranges_are_validated_in_several_entries(cluster, monkeypatch, partitions):
    monkeypatch.setattr("kvstore.node.leader.group.apply_budget.ROWS_MAX", 150)
    entries = count_calls(monkeypatch, Proposals, "propose_entry")

    async def main():
        await cluster.db.create_keyspace("ranges", partitions=partitions)
        space = cluster.db.keyspace("ranges")
        await space.put_many({f"row:{number}": b"" for number in range(100)})
        transactions = [space.transaction() for _ in range(20)]
        for number, tx in enumerate(transactions):
            await tx.put(f"sum:{number}", b"%d" % len([row async for row in tx.scan("row:")]))
        await asyncio.gather(*[tx.commit() for tx in transactions])
        return [value async for _, value in space.scan("sum:")]

    assert cluster.run(main()) == [b"100"] * 20
    rows = [range_rows([write.batch for write in writes]) for _, _, writes, *_ in entries]
    assert sum(rows) >= 20 * 100 and max(rows) < 3 * 150


async def in_other_groups(cluster, count):
    """Return the names of new keyspaces with one partition each. They are in different groups."""
    names = [f"space{number}" for number in range(count)]
    for name in names:
        await cluster.db.create_keyspace(name, partitions=1)
    return names


async def write_both(db, one, other, key):
    async with db.transaction() as tx:
        await tx.keyspace(one).put(key, b"")
        await tx.keyspace(other).put(key, b"")


def test_a_burst_of_two_phase_commits_runs_a_few_at_a_time(cluster, monkeypatch):
    monkeypatch.setattr("kvstore.node.leader.transactions.transaction_coordinator.BRANCHES_AT_ONCE", 10)
    prepared, add = [], PreparedLocks.add
    monkeypatch.setattr(PreparedLocks, "add", lambda self, new: add(self, new) or prepared.append(len(self.prepared)))

    async def main():
        names, began = await in_other_groups(cluster, 2), asyncio.get_running_loop().time()
        await asyncio.gather(*[write_both(cluster.db, *names, f"{number}") for number in range(50)])
        assert asyncio.get_running_loop().time() - began < 1, "each begins as soon as another one ends"
        return [len([row async for row in cluster.db.keyspace(name).scan()]) for name in names]

    assert cluster.run(main()) == [50, 50]
    assert max(prepared) == 5


@pytest.fixture
def stuck_keys(monkeypatch):
    """Branches with a key that begins with "stuck" get no answer."""
    write = LeaderPartition.write

    def write_unless_stuck(self, out, request_id, request, batch):
        if not any(key.startswith(b"stuck") for key in getattr(batch, "keys", ())):
            write(self, out, request_id, request, batch)

    monkeypatch.setattr(LeaderPartition, "write", write_unless_stuck)
    monkeypatch.setattr("kvstore.node.leader.transactions.transaction_coordinator.BRANCHES_AT_ONCE", 2)


def begin_stuck(db, names, count):
    return asyncio.gather(*[write_both(db, *names, f"stuck:{at}") for at in range(count)], return_exceptions=True)


def test_commits_that_get_no_answer_keep_the_others_waiting_only_briefly(cluster, stuck_keys):
    async def main():
        names = await in_other_groups(cluster, 2)
        stuck = begin_stuck(cluster.db, names, 2)
        await asyncio.sleep(0.05)
        await asyncio.wait_for(write_both(cluster.db, *names, "other"), 0.3)
        assert all(await stuck)

    cluster.run(main())


@pytest.mark.detects("queued-commits-end-their-locks")
def test_a_commit_that_expires_in_the_queue_releases_its_locks(cluster, stuck_keys, monkeypatch):
    """The client's own release is lost here, as if the client had died."""
    monkeypatch.setattr("kvstore.client.transactions.attempt.release_locks", lambda *_: None)

    async def main():
        names = await in_other_groups(cluster, 2)
        tx = cluster.db.transaction(strategy="pessimistic")
        for name in names:
            await tx.keyspace(name).put("locked", b"")
        stuck = begin_stuck(cluster.db, names, 10)
        await asyncio.sleep(0.05)
        with pytest.raises(DeadlineExceeded):
            await tx.commit(timeout=0.2)
        await cluster.db.keyspace(names[1]).put("locked", b"later", timeout=2)
        await stuck

    cluster.run(main())


@pytest.mark.detects("wounded-waiters-fail-at-once")
def test_a_waiting_transaction_that_has_lost_a_lock_fails_without_waiting_for_its_turn(cluster):
    async def main():
        await cluster.db.create_keyspace("one", partitions=1)
        holder, thief, first, victim = all_four = [
            cluster.db.keyspace("one").transaction(strategy="pessimistic") for _ in range(4)
        ]
        for tx in all_four:
            await tx.get("age")
        await holder.put("hot", b"")
        await victim.put("stolen", b"")
        waiting = [asyncio.ensure_future(tx.put("hot", b"")) for tx in (first, victim)]
        await asyncio.sleep(0.1)
        await thief.put("stolen", b"")
        with pytest.raises(TransactionConflict):
            await asyncio.wait_for(waiting[1], 0.5)
        await holder.commit()
        await waiting[0]

    cluster.run(main())


@pytest.mark.parametrize("delay_s", [0, 0.002, 0.004, 0.006, 0.008, 0.01])
def test_a_commit_that_waits_for_all_replicas_does_not_keep_its_locks_while_one_is_down(delay_s):
    async def main(db):
        for name in ("one", "other"):
            await db.create_keyspace(name, partitions=1, acks="all")
            await db.keyspace(name).put("first", b"")
        commit = asyncio.gather(write_both(db, "one", "other", "key"), return_exceptions=True)
        await asyncio.sleep(delay_s)
        cluster.kill(3)
        await commit
        assert await db.keyspace("one").get("key") == await db.keyspace("other").get("key")
        for name in ("one", "other"):
            await db.keyspace(name).put("key", b"later", acks="majority")

    with SimCluster(seed=1) as cluster:
        cluster.run(main(cluster.async_client()))


@pytest.mark.parametrize("keys", [1, 2, 20])
def test_a_commit_waits_for_all_replicas_if_its_space_asks_for_that(cluster, keys):
    async def write(tx):
        for number in range(keys):
            await tx.put(f"{number}", b"")

    async def main(db):
        await db.run_transaction(write)
        cluster.kill(3)
        await asyncio.sleep(3)
        with pytest.raises(DeadlineExceeded):
            await db.run_transaction(write)

    cluster.run(main(cluster.db.with_options(acks="all")))


@pytest.mark.parametrize("seed", heavy_after(2, [0, 6, 7, 1, 4, 5]))
@pytest.mark.detects("retries-wait-for-all-replicas")
def test_retries_of_commits_that_wait_for_all_replicas_do_not_succeed_while_one_is_down(monkeypatch, seed):
    on_answer = Coordinator.on_answer

    def never_end_if_resumed(self, *arguments):  # so that retries meet these coordinators
        return on_answer(self, *arguments) if self._branches else []

    async def commit(db, number):
        await asyncio.sleep(number * 0.0005)
        await write_both(db, "one", "other", f"k{number}")
        return cluster.now

    async def main(db):
        for name in ("one", "other"):
            await db.create_keyspace(name, acks="all")
            await db.keyspace(name).put("a", b"")
        commits = asyncio.gather(*[commit(db, number) for number in range(100)], return_exceptions=True)
        await asyncio.sleep(0.04)
        cluster.kill(3)
        late = cluster.now + 0.5
        assert not [each for each in await commits if isinstance(each, float) and each > late]
        await asyncio.sleep(20)
        assert all(machine.node.transaction_coordinators.is_idle for machine in cluster._cluster.up())

    monkeypatch.setattr(Coordinator, "on_answer", never_end_if_resumed)
    with SimCluster(seed=seed) as cluster:
        cluster.run(main(cluster.async_client(timeout=30)), patience=120)
