"""Transactions that span two keyspaces, one of which is dropped beside them.

Each transaction writes a new key in a short-lived keyspace and in the keyspace of the run. Either may have the primary
partition, whose log is the only record of the decision. Whatever becomes of the drop, every acknowledged commit must be
in the keyspace of the run at the end.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from random import Random
from typing import Final

from chaos.simulation.checks.oracle import Violation
from chaos.simulation.config.run_config import KEYSPACE
from kvstore.client.api.client import AsyncClient
from kvstore.core.errors import KvError

COMMITS_STAY: Final = "a drop undoes no commit"
ADMIN_TIMEOUT_S: Final = 10.0
PAUSE_S: Final = 0.05


async def commit_to_both(client: AsyncClient, first: str, second: str, key: str) -> None:
    """Write a key in two keyspaces, in one transaction. Raises KvError."""
    async with client.keyspace(first).transaction() as tx:
        await tx.put(key, b"committed")
        await tx.keyspace(second).put(key, b"committed")


class CrossKeyspaceCommits:
    """One client that creates keyspaces, commits to them and drops them."""

    def __init__(self, rng: Random, replicas: int, is_closed: Callable[[], bool]) -> None:
        self._rng = rng
        self._replicas = replicas
        self._is_closed = is_closed
        self._numbers = count()
        self.acknowledged: list[str] = []
        """The keys of the acknowledged commits."""
        self.drops = 0

    async def run(self, client: AsyncClient) -> None:
        """Use one keyspace after the other, until the run is closed."""
        while not self._is_closed():
            name = f"scratch{self.drops}"
            with suppress(KvError):
                await client.create_keyspace(
                    name, replicas=self._replicas, partitions=2, if_absent=True, timeout=ADMIN_TIMEOUT_S
                )
                await self._commit_until_dropped(client, name)
            await asyncio.sleep(PAUSE_S)

    async def _commit_until_dropped(self, client: AsyncClient, name: str) -> None:
        dropping = asyncio.create_task(self._drop_soon(client, name))
        while not dropping.done():
            key = f"x{next(self._numbers)}"
            first, second = self._rng.sample((name, KEYSPACE), 2)
            with suppress(KvError):
                await commit_to_both(client, first, second, key)
                self.acknowledged.append(key)
            await asyncio.sleep(self._rng.expovariate(1 / PAUSE_S))
        await dropping

    async def _drop_soon(self, client: AsyncClient, name: str) -> None:
        await asyncio.sleep(self._rng.uniform(0, 1))
        with suppress(KvError):
            await client.drop_keyspace(name, if_exists=True, timeout=ADMIN_TIMEOUT_S)
            self.drops += 1

    async def check(self, client: AsyncClient) -> None:
        """Read the keys of all acknowledged commits. Raises Violation, or KvError if they cannot be read."""
        found = {key.decode() async for key, _ in client.keyspace(KEYSPACE).scan("x")} if self.acknowledged else set()
        if lost := [key for key in self.acknowledged if key not in found]:
            raise Violation(COMMITS_STAY, f"the acknowledged commits of {lost[:3]} are missing in {KEYSPACE}")
