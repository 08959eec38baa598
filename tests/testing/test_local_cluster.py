"""Simulated clusters and clusters of real processes behave alike."""

import asyncio
from collections.abc import Callable

import pytest

from kvstore import AsyncClient
from kvstore.core.errors import KvError
from kvstore.testing import Cluster, LocalCluster, SimCluster, Stuck

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("world", [SimCluster, LocalCluster])
def test_simulated_and_local_clusters_have_the_same_methods(world: Callable[..., Cluster]) -> None:
    with world(nodes=3, mode="leaderless", partitions=2) as cluster:
        left, right = cluster.client(near="n1"), cluster.client(near="n3")
        left.put("cart", b"")
        context = left.read("cart", read="all")
        cluster.partition(["n1"])
        left.put("cart", b"milk", write=1, context=context)
        right.put("cart", b"tea", write=2, context=context)
        with pytest.raises(KvError):
            left.put("cart", b"bread", write=2, timeout=1)
        cluster.heal()
        siblings = {sibling.value for sibling in right.read("cart", read="all", timeout=20).siblings}
        assert {b"milk", b"tea"} <= siblings

        cluster.slow("n2", ms=100)
        began = cluster.now
        right.read("cart", read="all")
        assert cluster.now - began > 0.1

        cluster.kill(1)
        cluster.pause(2)
        assert [cluster.state(node) for node in cluster.nodes] == ["killed", "paused", "up"]
        cluster.mend()
        assert [cluster.state(node) for node in cluster.nodes] == ["up", "up", "up"]

        async def main(db: AsyncClient) -> bytes | None:
            await asyncio.gather(*(db.put(f"k{i}", b"v") for i in range(10)))
            return await db.get("k9")

        assert cluster.run(main(cluster.async_client())) == b"v"
        with pytest.raises(Stuck):
            cluster.run(asyncio.sleep(100), patience=0.1)
