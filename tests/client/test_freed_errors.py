"""Failed calls free their values without a garbage collection."""

import asyncio
from contextlib import suppress

import pytest

from kvstore.core.errors import KvError, PreconditionFailed, TransactionExpired
from kvstore.testing import SimCluster
from tests.garbage import no_values_in_cycles


async def fail_batch(db):
    with suppress(PreconditionFailed):
        async with db.batch() as batch:
            batch.put("k", bytes(200_000), if_absent=True)


async def fail_transaction(db):
    with suppress(TransactionExpired):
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
        with suppress(KvError):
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
