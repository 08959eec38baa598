"""A client does not keep the values of finished writes."""

import gc

from kvstore.client.rpc.write_requests import SingleWrites
from kvstore.testing import SimCluster


def test_writes_do_not_pile_up_behind_an_open_transaction():
    async def write(db):
        async with db.transaction(strategy="pessimistic") as transaction:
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
