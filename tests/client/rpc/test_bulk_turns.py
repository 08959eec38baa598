"""The parts of a small bulk operation pass the in-flight limit together."""

import asyncio

import pytest

from kvstore.client.rpc.in_flight_limit import OPERATIONS_MAX
from kvstore.testing import SimCluster

VALUES = {f"key{number}": b"" for number in range(20)}


@pytest.mark.parametrize("method", ["put_many", "get_many"])
def test_waiting_bulk_operations_are_sent_one_after_the_other(method, monkeypatch):
    async def flood(db):
        await db.put_many(VALUES)
        limit = db._runtime.in_flight_limit
        limit.acquire_now(OPERATIONS_MAX - len(VALUES), 0)

        dispatcher = type(db._runtime.dispatcher)
        enqueue = dispatcher.enqueue
        deadlines = []

        def record(self, batch):
            deadlines.append(batch.deadline)
            enqueue(self, batch)

        monkeypatch.setattr(dispatcher, "enqueue", record)
        await asyncio.gather(*(getattr(db, method)(VALUES, timeout=10 + number) for number in range(10)))
        assert len(deadlines) > 10 and deadlines == sorted(deadlines)
        assert limit.operations_free == len(VALUES)

    with SimCluster(5, seed=1, partitions=8) as cluster:
        cluster.run(flood(cluster.async_client()))
