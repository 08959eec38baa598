"""Writes that take long to apply go into the log a few at a time, in the order of their arrival."""

import asyncio

import pytest

from kvstore.errors import PreconditionFailed
from kvstore.node.leader.group.apply_budget import ROWS_MAX, ApplyBudget, Turn
from kvstore.node.leader.group.proposals import Proposals
from kvstore.node.leader.rows.mvcc_store import PartitionRows
from kvstore.testing import SimCluster


@pytest.mark.detects("budget-counts-open-entries")
def test_clients_take_turns():
    unapplied = set()
    budget = ApplyBudget(unapplied)

    def propose(index, *request_ids):
        """The first digit of a request id is its client. Return the request ids that are admitted."""
        late = budget.defer([], {request_id: Turn(request_id // 10, lambda: ROWS_MAX) for request_id in request_ids})
        budget.on_proposed(index)
        unapplied.add(index)
        return set(request_ids) - late

    assert propose(1, 11, 12, 13) == {11}
    assert propose(2, 22) == propose(3, 21) == set()
    waiting, order = {12, 13, 21, 22}, []
    for index in range(4, 8):
        unapplied.clear()
        order += propose(index, *waiting - {*order})
    assert order == [12, 22, 13, 21]


@pytest.mark.parametrize("partitions", [1, 8])
@pytest.mark.detects("writes-keep-their-turn")
def test_a_delete_does_not_overtake_updates_of_its_key_but_other_writes_do(monkeypatch, partitions):
    monkeypatch.setattr("kvstore.node.leader.group.apply_budget.ROWS_MAX", 1)

    async def main(db):
        await db.put("first", b"")
        adds = asyncio.gather(*[db.set("set").add(number) for number in range(320)], db.delete("set"))
        await asyncio.sleep(0.002)
        await asyncio.gather(db.put("other", b""), db.counter("counter").add())
        assert not adds.done()
        await adds
        return await db.get("set")

    with SimCluster(seed=1, partitions=partitions) as cluster:
        assert cluster.run(main(cluster.async_client())) is None


@pytest.mark.parametrize("partitions", [1, 8])
def test_updates_of_a_large_set_are_spread_over_entries_and_keep_their_order(monkeypatch, partitions):
    monkeypatch.setattr("kvstore.node.leader.group.apply_budget.ROWS_MAX", 1_000)
    sizes, propose = [], Proposals.propose_entry

    def measured(self, out, writes, *rest):
        sizes.append(sum(write.timestamps for write in writes))
        return propose(self, out, writes, *rest)

    async def main(db):
        large = db.set("large")
        await large.add(*[f"{number:0100}" for number in range(100)])
        monkeypatch.setattr(Proposals, "propose_entry", measured)
        adds = [large.add(number) for number in range(100)]
        await asyncio.gather(*adds, *[large.remove(number) for number in reversed(range(50, 100))])
        return {each for each in await large.value() if isinstance(each, int)}

    with SimCluster(seed=1, partitions=partitions) as cluster:
        assert cluster.run(main(cluster.async_client())) == set(range(50))
    assert sum(sizes) == 150 and max(sizes) < 2 * 32


@pytest.mark.detects("cached-stamps-follow-writes", "cached-stamps-end-with-flushes")
def test_conditions_read_a_large_value_once_and_see_later_writes(monkeypatch):
    reads, read = [], PartitionRows.read

    async def main(db):
        version = await db.put("large", bytes(20_000))
        for _ in range(2):
            await asyncio.sleep(20)  # it is flushed
            reads.clear()
            puts = [db.put("large", b"", if_absent=True) for _ in range(20)]
            assert {*map(type, await asyncio.gather(*puts, return_exceptions=True))} == {PreconditionFailed}
            assert len(reads) <= 20 + 6, "each error has the present value"
            version = await db.put("large", bytes(30_000), if_version=version)
            version = await db.put("large", bytes(20_000), if_version=version)

    monkeypatch.setattr(PartitionRows, "read", lambda self, key: reads.append(key) or read(self, key))
    with SimCluster(seed=1) as cluster:
        cluster.run(main(cluster.async_client()), patience=100)
