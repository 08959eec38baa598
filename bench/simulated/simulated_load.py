"""The program that `bench simulator` measures: MODE LOAD SECONDS. It prints its CPU seconds and its number of calls.

It uses only names that the release has, too, so that it runs unchanged with the package of another revision.
"""

import asyncio
import sys
import time
from contextlib import suppress
from random import Random
from typing import Any

from kvstore.core.errors import KvError
from kvstore.testing import SimCluster

LOADS = ("idle", "calls", "faults")
"""No calls; puts and gets at a fixed rate; the same, while nodes are killed and cut off."""
CLIENTS = 4
CALLS_PER_S = 25
"""Calls of one client. It begins them on time, however long earlier ones take, so every revision has the same work."""
KEYS = 100
FAULT_S = 2.0
"""Duration of a fault, and of the pause after it."""


async def call(client: Any, key: str, is_put: bool) -> None:
    with suppress(KvError):
        await (client.put(key, bytes(100)) if is_put else client.get(key))


async def send_calls(cluster: SimCluster, number: int, seconds: int) -> None:
    rng, client = Random(number), cluster.async_client(timeout=3)
    async with asyncio.TaskGroup() as calls:
        for _ in range(seconds * CALLS_PER_S):
            calls.create_task(call(client, f"k{rng.randrange(KEYS)}", is_put=rng.random() < 0.5))
            await asyncio.sleep(rng.uniform(0, 2 / CALLS_PER_S))


async def inject_faults(cluster: SimCluster, seconds: int) -> None:
    """Kill a node and cut a node off, in turn."""
    for number in range(int(seconds / FAULT_S / 2)):
        node = cluster.nodes[number % len(cluster.nodes)]
        if number % 2:
            cluster.partition([node])
            await asyncio.sleep(FAULT_S)
            cluster.heal()
        else:
            cluster.kill(node)
            await asyncio.sleep(FAULT_S)
            cluster.start(node)
        await asyncio.sleep(FAULT_S)


async def run(cluster: SimCluster, load: str, seconds: int) -> int:
    """Return the number of calls."""
    clients = 0 if load == "idle" else CLIENTS
    work = [send_calls(cluster, number, seconds) for number in range(clients)]
    await asyncio.gather(*work, inject_faults(cluster, seconds) if load == "faults" else asyncio.sleep(seconds))
    return clients * seconds * CALLS_PER_S


def main(mode: Any, load: str, seconds: str) -> None:
    began = time.process_time()
    with SimCluster(mode=mode) as cluster:
        calls = cluster.run(run(cluster, load, int(seconds)), patience=10 * int(seconds) + 60)
    print(time.process_time() - began, calls)


if __name__ == "__main__":
    main(*sys.argv[1:])
