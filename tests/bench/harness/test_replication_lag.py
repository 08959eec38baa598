"""Lag samples are taken from the start to the end of a load, and at least once."""

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from bench.harness.replication_lag import run_with_lag_samples
from bench.harness.store import Sampler


@asynccontextmanager
async def sampling(calls: list[str], enough: threading.Event) -> AsyncIterator[Sampler]:
    async def sample(number: int) -> int:
        calls.append(f"sample {number}")
        if number == 2:
            enough.set()
        return 1_000 * number

    calls.append("connected")
    yield sample
    calls.append("closed")


def test_samples_are_taken_until_the_load_ends() -> None:
    calls, enough = list[str](), threading.Event()

    def load() -> None:
        assert enough.wait(60)

    _, lags = asyncio.run(run_with_lag_samples(load, sampling(calls, enough), 0.0))
    assert calls[:4] == ["connected", "sample 0", "sample 1", "sample 2"] and calls[-1] == "closed"
    assert len(lags) == len(calls) - 2 and lags.percentile(0.5) >= 1_000


def test_one_is_taken_if_the_load_was_shorter() -> None:
    calls = list[str]()
    result, lags = asyncio.run(run_with_lag_samples(lambda: None, sampling(calls, threading.Event()), 0.05))
    assert (result, len(lags), calls) == (None, 1, ["connected", "sample 0", "closed"])
