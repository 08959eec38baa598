"""Additions and causal commits outlast a slow or paused node within their timeout."""

import asyncio

import pytest

from kvstore.faults import SlowDisk
from kvstore.testing import SimCluster

MODES = ("leaderless", "multileader")


@pytest.mark.parametrize("mode", MODES)
def test_an_addition_outlasts_the_slow_disk_of_a_rebuilt_replica(mode):
    with SimCluster(seed=1, mode=mode, conflicts="crdt", partitions=1) as cluster:
        cluster.kill(1)
        cluster.wipe(1)
        cluster.start(1)
        cluster.sleep(8)

        counter = cluster.client(timeout=60, near=1).counter("likes")
        for node in cluster.nodes:
            cluster.inject(SlowDisk(node, 1_500_000, 2_500_000))
        for _ in range(3):
            counter.add(1)
        cluster.mend()
        cluster.settle()
        assert counter.value() == 3


@pytest.mark.parametrize("mode", MODES)
def test_an_addition_outlasts_a_pause_of_its_replica_and_later_ones_avoid_it(mode):
    async def add(cluster):
        db = await cluster.async_client(timeout=60, zone=cluster.zone_of(1)).connect()
        counter = db.counter("likes")
        await counter.add(1)
        await asyncio.sleep(1)

        cluster.pause(1)
        adding = asyncio.ensure_future(counter.add(10))
        await asyncio.sleep(8)
        await counter.add(100, timeout=2)
        assert not adding.done()

        cluster.resume(1)
        await adding

    with SimCluster(seed=1, mode=mode, conflicts="crdt", partitions=1) as cluster:
        cluster.run(add(cluster))
        cluster.settle()
        assert cluster.client().counter("likes").value() == 111


def test_a_causal_commit_outlasts_a_slow_disk():
    with SimCluster(seed=1, mode="multileader", partitions=1) as cluster:
        db = cluster.client(timeout=60)
        for node in cluster.nodes:
            cluster.inject(SlowDisk(node, 6_000_000, 7_000_000))
        with db.transaction(level="causal", timeout=60) as tx:
            tx.put("colour", b"blue")
        cluster.mend()
        cluster.settle()
        assert db.get("colour") == b"blue"
