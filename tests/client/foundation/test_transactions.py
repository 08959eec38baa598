"""What a layer gets of a transaction."""

import asyncio
from contextlib import suppress

import pytest

from kvstore.client.foundation.foundation import Foundation
from kvstore.client.foundation.transactions import all_or_nothing, undivided
from kvstore.errors import TransactionError
from kvstore.testing import SimCluster


@pytest.fixture
def cluster():
    with SimCluster(1) as cluster:
        yield cluster


async def write_pair(tx):
    async with all_or_nothing(tx, "the pair", refusal=KeyError):
        await tx.put("a", b"1")
        await asyncio.sleep(0.1)
        await tx.put("b", b"1")


def test_neither_another_block_nor_the_commit_divides_a_block(cluster):
    async def read_pair(tx):
        async with undivided(tx):
            return await tx.get_many(["a", "b"])

    async def main(db):
        async with db.transaction() as tx:
            both = asyncio.gather(write_pair(tx), read_pair(tx))
            await asyncio.sleep(0)
        return (await both)[1], await db.get_many(["a", "b"])

    assert cluster.run(main(cluster.async_client())) == ({"a": b"1", "b": b"1"},) * 2


def test_a_block_that_is_cancelled_halfway_fails_its_transaction(cluster):
    async def main(db):
        with pytest.raises(TransactionError, match="the pair failed, and with it the transaction"):
            async with db.transaction() as tx:
                with suppress(TimeoutError):
                    await asyncio.wait_for(write_pair(tx), 0.05)
        return await db.get("a")

    assert cluster.run(main(cluster.async_client())) is None


def test_a_transaction_continues_after_a_refusal(cluster):
    async def main(db):
        async with db.transaction() as tx:
            with pytest.raises(KeyError):
                async with all_or_nothing(tx, "the pair", refusal=KeyError):
                    raise KeyError
            await write_pair(tx)
        return await db.get("b")

    assert cluster.run(main(cluster.async_client())) == b"1"


def test_the_foundation_of_a_transaction_has_its_prefix_but_not_its_writes(cluster):
    async def main(db):
        await db.put("p/a", b"old")
        async with db.transaction() as tx:
            await tx.put("p/a", b"new")
            return await Foundation.of(tx.space("p/")).keys.get("a")

    assert cluster.run(main(cluster.async_client())) == b"old"
