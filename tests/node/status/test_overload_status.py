"""What the status says while a node has more work than it can do."""

import asyncio
from contextlib import suppress

import pytest

from kvstore.errors import KvError
from kvstore.sim.cpu import Cpu
from kvstore.testing import SimCluster


async def status_under_load(cluster, timeout):
    until = cluster.now + 5

    async def write():
        db = cluster.async_client(timeout=timeout)
        while cluster.now < until:
            with suppress(KvError):
                await db.put("key", bytes(30_000))

    writers = asyncio.gather(*(write() for _ in range(40)))
    await asyncio.sleep(4.5)
    status = await cluster.async_client().status()
    await writers
    return status


@pytest.mark.parametrize(("timeout", "field", "verb"), [(60, "warnings", "delays"), (1, "problems", "refuses")])
def test_the_status_names_an_overload_until_it_has_ended(timeout, field, verb):
    with SimCluster(1) as cluster:
        cluster._cluster.up()[0].cpu = Cpu()
        status = cluster.run(status_under_load(cluster, timeout))
        (text,) = status.nodes[0][field]
        assert text.startswith(f"the node is overloaded, and {verb} requests for default;")
        assert status.healthy == (field == "warnings") and status.nodes[0]["ready"]

        cluster.sleep(6)
        assert cluster.client().status().nodes[0][field] == []
