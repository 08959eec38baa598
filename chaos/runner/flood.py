"""Calls of many clients at a chosen rate, whether or not the cluster keeps up."""

import asyncio
from collections.abc import Callable, Sequence
from math import inf
from random import Random
from typing import Final, Literal, NamedTuple

from kvstore.client.aio.transaction import AsyncTransaction
from kvstore.client.api.client import AsyncClient
from kvstore.client.basics.deadlines import timeout
from kvstore.core.errors import InvalidRequest, KvError, WrongMode

KEYSPACE: Final = "flood"
TRANSACTIONS_KEYSPACE: Final = "flood-of-transactions"
SCANNED: Final = "scanned/"
DISTINCT_BATCHES: Final = 50
STARTS_PER_TURN: Final = 3
"""A generator that lags starts only this many calls at once, because all clients of a run share its event loop."""


class Batch(NamedTuple):
    """What one call writes or reads."""

    keys: int
    value_bytes: int
    timeout_s: float
    kind: Literal["put", "put-on-two", "scan", "transaction"] = "put"


class Flood:
    """Makes calls, and records when they succeeded and failed."""

    def __init__(
        self, clients: Sequence[AsyncClient], mode: str, batch: Batch, now: Callable[[], float], rng: Random
    ) -> None:
        keyspace = TRANSACTIONS_KEYSPACE if batch.kind == "transaction" else KEYSPACE
        self._spaces = [client.keyspace(keyspace) for client in clients]
        self._batch = batch
        self._level: Literal["causal", "serializable"] = "causal" if mode == "multileader" else "serializable"
        self._now = now
        self._rng = rng

        value = bytes(batch.value_bytes)
        self._batches = [{f"{number}:{key}": value for key in range(batch.keys)} for number in range(DISTINCT_BATCHES)]
        self._successes: list[float] = []
        self.last_failure_began = -inf

    async def prepare(self) -> None:
        """Write the rows that scans read."""
        if self._batch.kind == "scan":
            await self._spaces[0].put_many({SCANNED + key: value for key, value in self._batches[0].items()})

    async def saturate(self, callers: int, seconds: float) -> None:
        """Let each caller begin a call when its last one has ended."""
        end = self._now() + seconds

        async def keep_calling() -> None:
            while self._now() < end:
                await self._call()

        await asyncio.gather(*(keep_calling() for _ in range(callers)))

    async def offer(self, *stages: tuple[float, float]) -> None:
        """Begin calls at random times, and wait for the last ones. A stage has calls per second, and its seconds."""
        end = self._now()
        async with asyncio.TaskGroup() as calls:
            for rate, seconds in stages:
                due = end
                end += seconds
                while self._now() < end:
                    for _ in range(STARTS_PER_TURN):
                        calls.create_task(self._call())
                        due += self._rng.expovariate(rate)
                        if due > self._now():
                            break
                    await asyncio.sleep(min(due, end) - self._now())

    async def _call(self) -> None:
        began = self._now()
        try:
            with timeout(self._batch.timeout_s):
                await self._send()
        except InvalidRequest, WrongMode:
            raise  # it takes no time, so a caller would repeat it for ever
        except KvError:
            self.last_failure_began = max(self.last_failure_began, began)
        else:
            self._successes.append(self._now())

    async def _send(self) -> None:
        space = self._rng.choice(self._spaces)
        match self._batch.kind:
            case "put":
                await space.put_many(self._rng.choice(self._batches))
            case "put-on-two":
                await space.put_many(self._rng.choice(self._batches), write=2)
            case "scan":
                async for _ in space.scan(SCANNED, limit=self._batch.keys):
                    pass
            case "transaction":
                await space.run_transaction(self._insert, f"new/{self._rng.getrandbits(64):x}", level=self._level)

    async def _insert(self, tx: AsyncTransaction, key: str) -> None:
        if await tx.get(key) is None:
            await tx.put(key, bytes(self._batch.value_bytes))

    def served_per_s(self, since: float, until: float) -> float:
        return sum(since <= at < until for at in self._successes) / (until - since)
