"""A node proposes its clients' writes although the writes of other nodes keep its disk busy."""

import asyncio

import pytest

from kvstore.faults import SlowDisk
from kvstore.testing import LocalCluster, SimCluster


def time_of_a_write(cluster, mode, timeout):
    """Return the mean seconds of writes at a node with a slow disk, while another node leads a busy keyspace."""

    async def flood(space):
        while True:
            await space.put("busy", b"")

    async def main(db):
        for name in ("one", "two"):
            await db.create_keyspace(name, partitions=1)
        await db.create_keyspace("quiet", mode=mode, partitions=1)
        (place,) = await db.keyspace("quiet").partitions()
        quiet = cluster.async_client(near=place.replicas[0]).keyspace("quiet")
        slow = (await quiet.write("first", b"")).receipt.node
        others = [name for name in ("one", "two") if (await db.keyspace(name).partitions())[0].replicas[0] != slow]
        cluster.inject(SlowDisk(slow, 25_000, 25_000))
        busy = asyncio.create_task(flood(db.keyspace(others[0])))
        await asyncio.sleep(0.1)
        began = cluster.now
        for number in range(5):
            assert (await quiet.write(f"{number}", b"", timeout=timeout)).receipt.node == slow
        busy.cancel()
        return (cluster.now - began) / 5

    return cluster.run(main(cluster.async_client()))


@pytest.mark.parametrize("mode", ["leader", "multileader", "leaderless"])
@pytest.mark.detects("busy-disks-take-own-writes")
def test_a_write_waits_only_for_the_disk_writes_before_it(mode):
    with SimCluster(seed=1) as cluster:
        assert time_of_a_write(cluster, mode, timeout=1) < 0.11


@pytest.mark.cluster
@pytest.mark.usefixtures("patient_clients")
def test_the_same_on_real_processes():
    with LocalCluster(3) as cluster:
        assert time_of_a_write(cluster, "multileader", timeout=10) < 1
