"""The calls of `bench scale`, and the two loads that it makes of them: a fixed rate, and the most that nodes serve."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from random import Random
from typing import Final

from bench.simulated.node_meter import NodeMeter, metered
from kvstore.client.api.space import AsyncSpace
from kvstore.core.errors import TransactionConflict
from kvstore.testing import SimCluster

KEYS: Final = 1_000_000
VALUE: Final = bytes(100)
SCANNED_ROWS: Final = 20
STORED_ROWS: Final = {f"row{number:04}": VALUE for number in range(1_000)}
WARM_UP_S: Final = 0.03

Space = AsyncSpace[bytes]
Call = Callable[[Space, Random], Awaitable[None]]


async def put_or_get(space: Space, rng: Random) -> None:
    key = f"key{rng.randrange(KEYS)}"
    if rng.random() < 0.5:
        await space.put(key, VALUE)
    else:
        await space.get(key)


async def transaction(space: Space, rng: Random) -> None:
    await _rewrite(space, [f"key{number}" for number in rng.sample(range(KEYS), 2)])


async def tagged_transaction(space: Space, rng: Random) -> None:
    tag = rng.randrange(KEYS)
    await _rewrite(space, [f"{{{tag}}}first", f"{{{tag}}}second"])


async def _rewrite(space: Space, keys: list[str]) -> None:
    """Read and write the keys in a transaction. Conflicts are too rare to matter."""
    with suppress(TransactionConflict):
        async with space.transaction() as open_transaction:
            await open_transaction.get_many(keys)
            for key in keys:
                await open_transaction.put(key, VALUE)


async def scan(space: Space, rng: Random) -> None:
    start = f"row{rng.randrange(len(STORED_ROWS) - SCANNED_ROWS):04}"
    async for _ in space.scan(start=start, limit=SCANNED_ROWS):
        pass


async def at_fixed_rate(cluster: SimCluster, spaces: Sequence[Space], calls: int, calls_per_s: int) -> NodeMeter:
    """Begin puts and gets at random times, and return their work."""
    rng = Random(1)
    with metered(cluster) as meter:
        async with asyncio.TaskGroup() as running:
            for _ in range(calls):
                running.create_task(put_or_get(rng.choice(spaces), rng))
                await asyncio.sleep(rng.expovariate(calls_per_s))
    return meter


async def peak_rate(cluster: SimCluster, callers: Sequence[Space], call: Call, seconds: float) -> float:
    """Return the calls per second of nodes with one core each. Every caller waits for its answer, and calls again."""
    rng = Random(cluster.now)
    window_begins = cluster.now + WARM_UP_S
    window_ends = window_begins + seconds
    calls = 0.0

    async def repeat(space: Space) -> None:
        nonlocal calls
        while (began := cluster.now) < window_ends:
            await call(space, rng)
            # The window is not much longer than a slow call, so a call counts by its part that lies within.
            within_s = min(cluster.now, window_ends) - max(began, window_begins)
            calls += max(0.0, within_s) / (cluster.now - began)

    with metered(cluster, has_one_core=True):
        await asyncio.gather(*map(repeat, callers))
    return calls / seconds
