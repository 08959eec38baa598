"""Calls with very many keys: refused at once above a limit, and ended close to their deadline."""

import asyncio
from typing import Any

import pytest

from kvstore.client.api.client import AsyncClient
from kvstore.client.rpc.bulk import ATOMIC_OPERATIONS_MAX
from kvstore.core.errors import DeadlineExceeded, RequestTooLarge
from kvstore.node.requests.validation import OPERATIONS_PER_BATCH_MAX
from tests.support.client.fake_cluster import FakeCluster
from tests.support.client.virtual_client import play
from tests.support.client.virtual_time import SkippingLoop

MANY = 50_000


class SlowCodec:
    """Takes a millisecond for each value."""

    def __init__(self) -> None:
        self.encoded = 0

    def encode(self, value: bytes) -> bytes:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SkippingLoop)
        loop.jump(0.001)
        self.encoded += 1
        return value

    def decode(self, data: bytes) -> bytes:
        return data


def test_a_deadline_passes_while_values_are_encoded() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.connect()
        codec = SlowCodec()
        with pytest.raises(DeadlineExceeded, match="too many keys for its timeout") as caught:
            await db.space(codec=codec).put_many({f"{i}": b"x" for i in range(MANY)}, timeout=2.5)
        assert codec.encoded == 3_000, "it looks at the clock every thousand"
        failed: dict[str, Any] = caught.value.facts["failed"]
        assert len(failed) == MANY and len({id(error) for error in failed.values()}) == 1
        assert not any(partition.rows for partition in cluster.partitions.values())

    play(scenario)


def test_writes_that_miss_the_deadline_are_not_sent() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.connect()
        for node in cluster.nodes.values():
            node.always = lambda call: None
        with pytest.raises(DeadlineExceeded) as caught:
            await db.put_many({f"{i}": b"x" for i in range(MANY)}, timeout=2)
        assert len(caught.value.facts["failed"]) == MANY
        assert sum(error.key is not None for error in caught.value.facts["failed"].values()) < MANY // 2

    play(scenario)


def test_the_client_knows_the_limit_of_nodes() -> None:
    assert ATOMIC_OPERATIONS_MAX == OPERATIONS_PER_BATCH_MAX


def test_an_atomic_batch_is_refused_when_it_grows_past_its_limits() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        batch = db.batch(atomic=True)
        for number in range(10_000):
            batch.put(f"{number}", b"x")
        batch.put("0", b"another value of the same key")
        with pytest.raises(RequestTooLarge, match="at most 10,000 operations"):
            batch.delete("one more")
        large = db.batch(atomic=True)
        for number in range(15):
            large.put(f"{number}", b"x" * (1 << 20))
        large.put("0", b"x" * (1 << 20))
        with pytest.raises(RequestTooLarge, match="nothing was written"):
            large.put("15", b"x" * (1 << 20))

    play(scenario)


def test_other_calls_run_while_a_large_one_is_encoded() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"1")
        large = asyncio.create_task(db.put_many({f"{i}": b"x" for i in range(MANY)}, timeout=60))
        assert await db.get("a") == b"1" and not large.done()
        assert len(await large) == MANY
        assert len(await db.get_many([f"{i}" for i in range(MANY)])) == MANY

    play(scenario)
