"""Splits the keyspace of a run again and again, beside the faults of the nemesis."""

import asyncio
from contextlib import suppress
from random import Random
from typing import Final

from chaos.nemesis.moves import CANCELLED_SHARE
from chaos.nemesis.nemesis import FaultInjector
from kvstore.client.api.client import AsyncClient
from kvstore.core.errors import KvError
from kvstore.faults import CancelSplit, SplitKeyspace

SPLITS: Final = 4
"""How often a run doubles the partitions, if the other faults let it."""
RETRY_PAUSE_S: Final = 1.0
"""The longest time between two requests for the same split."""


async def keep_splitting(
    injector: FaultInjector, client: AsyncClient, keyspace: str, seed: int, seconds: float
) -> None:
    """Double the partitions at even intervals during this time. Repeat a split that is refused or cancelled."""
    rng = Random(f"{seed} splits")
    now = injector.testbed.now
    began = now()
    while (elapsed := now() - began) < seconds:
        due = 2 ** int(elapsed / seconds * (SPLITS + 1))
        with suppress(KvError):  # another fault hides the cluster's state
            partitions = await count_partitions(client, keyspace)
            if partitions < due:
                await injector.inject(SplitKeyspace(keyspace, 2 * partitions))
                if rng.random() < CANCELLED_SHARE:
                    await asyncio.sleep(rng.uniform(0, 0.05))
                    await injector.inject(CancelSplit(keyspace))
        await asyncio.sleep(rng.uniform(0, RETRY_PAUSE_S))


async def count_partitions(client: AsyncClient, keyspace: str) -> int:
    return len(await client.keyspace(keyspace).partitions())
