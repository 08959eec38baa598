"""Clients that start together with the nodes of a new cluster."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from kvstore.testing import SimCluster


@pytest.mark.parametrize("seed", range(4))
def test_early_calls_wait_for_the_default_keyspace(monkeypatch, seed):
    monkeypatch.setattr(SimCluster, "wait_ready", Mock())
    monkeypatch.setattr(SimCluster, "_configure_default_keyspace", AsyncMock())

    async def application(delay_s):
        await asyncio.sleep(delay_s)
        db = cluster.async_client(timeout=20)
        await asyncio.gather(db.put("key", b""), db.create_keyspace("mine", if_absent=True))

    async def main():
        await asyncio.gather(*(application(number / 20) for number in range(20)))

    with SimCluster(seed=seed) as cluster:
        cluster.run(main())
        assert {each.name for each in cluster.client().list_keyspaces()} == {"default", "mine"}
