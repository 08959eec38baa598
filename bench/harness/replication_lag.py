"""Replication lag of stores that replicate asynchronously, sampled during the load.

A sample is one more write at one node, and the time from its acknowledgement until it was read at another one. For
kvstore the read is in the same session, and so waits until the other leader has the write; for stores without sessions
the reader polls.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from itertools import permutations

lazy import aiohttp  # which the other benchmarks do not need

from bench.harness.store import Sampler, StoreFailed
from bench.harness.workload import LoadResult
from kvstore.benchmark.latencies import Latencies
from kvstore.client.api.client import AsyncClient

Load = Callable[[], LoadResult | None]
PAUSE_S = 0.02
TIMEOUT_S = 60.0


async def run_with_lag_samples(
    load: Load, samples: AbstractAsyncContextManager[Sampler], wait_s: float
) -> tuple[LoadResult | None, Latencies]:
    """Run the load in a thread, and take samples from `wait_s` seconds after its start until its end: at least one."""
    loading = asyncio.create_task(asyncio.to_thread(load))
    await asyncio.sleep(wait_s)
    lags = Latencies()
    async with samples as sample:
        while not (loading.done() and len(lags)):
            lags.add(await sample(len(lags)))
            await asyncio.sleep(PAUSE_S)
    return await loading, lags


def _new_prefix() -> str:
    """Return a prefix for the keys of probes, which would otherwise conflict with those of an earlier round."""
    return f"probe:{time.time_ns()}"


@asynccontextmanager
async def between_databases(urls: list[str]) -> AsyncIterator[Sampler]:
    """Sample from each PouchDB database to the next one in turn."""
    prefix = _new_prefix()
    async with aiohttp.ClientSession() as http:

        async def sample(number: int) -> int:
            here, there = urls[number % len(urls)], urls[(number + 1) % len(urls)]
            async with http.put(f"{here}/{prefix}:{number}", json={}) as reply:
                if not reply.ok:
                    raise StoreFailed(f"a probe was refused: {await reply.text()}")
            written, is_there = time.perf_counter_ns(), False
            while not is_there:
                async with http.get(f"{there}/{prefix}:{number}") as reply:
                    is_there = reply.ok
            return (time.perf_counter_ns() - written) // 1_000

        yield sample


@asynccontextmanager
async def between_leaders(url: str, zones: list[str]) -> AsyncIterator[Sampler]:
    """Sample from each zone to each other one in turn. `url` names the keyspace."""
    prefix = _new_prefix()
    async with AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(AsyncClient(f"{url}?zone={zone}", timeout=TIMEOUT_S)) for zone in zones
        ]
        for client in clients:
            await client.get("probe")  # connect first, so that the first sample does not include it
        pairs = list(permutations(clients, 2))

        async def sample(number: int) -> int:
            here, there = pairs[number % len(pairs)]
            writer = here.session()
            await writer.put(f"{prefix}:{number}", b"")
            written = time.perf_counter_ns()
            if await there.session(writer.token).get(f"{prefix}:{number}") != b"":
                raise StoreFailed("a session did not read what it had written")
            return (time.perf_counter_ns() - written) // 1_000

        yield sample
