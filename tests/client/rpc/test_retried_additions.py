"""An addition that a crash interrupts is retried at the same replica, and counts once."""

import asyncio
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvstore.core.errors import KvError, Overloaded
from kvstore.faults import Crash, SlowDisk
from kvstore.node.causal.causal_partition import CausalPartition
from kvstore.node.requests.causal_writes import CausalWrites
from kvstore.testing import LocalCluster, SimCluster
from tests.support.seeds import heavy_after

MODES = ("leaderless", "multileader")


def add_during_crashes(mode, seed, *, loses_disk=False):
    """Return how many additions were acknowledged, how many ended in doubt, and the sum of the counter."""
    outcomes = Counter()

    async def add(counter):
        try:
            for _ in range(6):
                await counter.add(1)
                outcomes["acknowledged"] += 1
        except KvError as error:
            outcomes["in doubt"] += error.maybe_applied

    async def crash_after(seconds):
        clients = [cluster.async_client(zone=cluster.zone_of(1), write=2, timeout=20) for _ in range(4)]
        counters = [each.counter("likes") for each in clients]
        await asyncio.gather(*(each.value() for each in counters))
        adding = asyncio.gather(*map(add, counters))
        await asyncio.sleep(seconds)

        cluster.inject(Crash(("n1",), torn=False))
        if loses_disk:
            cluster.wipe(1)
        cluster.start(1, wait=False)
        await adding
        await asyncio.sleep(3)

    with SimCluster(mode=mode, conflicts="crdt", partitions=1, seed=seed) as cluster:
        cluster.inject(SlowDisk("n1", 10_000, 10_000))
        for milliseconds in range(5, 30, 6):
            cluster.run(crash_after(milliseconds / 1000))
        return outcomes["acknowledged"], outcomes["in doubt"], cluster.client().counter("likes").value()


@pytest.mark.detects("additions-reach-the-disk-first")
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("seed", heavy_after(1, range(4)))
def test_no_addition_ends_in_doubt_if_its_replica_returns(mode, seed):
    assert add_during_crashes(mode, seed) == (120, 0, 120)


@pytest.mark.detects("rebuilt-replicas-refuse-retries")
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("seed", heavy_after(1, range(4)))
def test_a_replica_that_has_lost_its_disk_does_not_add_again(mode, seed):
    acknowledged, in_doubt, total = add_during_crashes(mode, seed, loses_disk=True)
    assert acknowledged <= total <= acknowledged + in_doubt


@pytest.mark.detects("rebuilt-replicas-refuse-retries")
@pytest.mark.parametrize("mode", MODES)
def test_a_rebuilt_replica_does_not_add_again_after_a_restart(mode, monkeypatch):
    def refuse(*args):
        raise Overloaded("nothing was done")

    async def main(likes):
        await likes.value()
        monkeypatch.setattr(CausalPartition, "_send_replies", lambda *args: None)
        adding = asyncio.create_task(likes.add(1))
        await asyncio.sleep(0.3)

        monkeypatch.undo()
        monkeypatch.setattr(CausalWrites, "write", refuse)
        for loses_disk in (True, False):
            cluster.inject(Crash(("n1",), torn=False))
            if loses_disk:
                cluster.wipe(1)
            cluster.start(1, wait=False)
            await asyncio.sleep(5)

        monkeypatch.undo()
        with pytest.raises(KvError) as failure:
            await adding
        assert failure.value.maybe_applied
        assert await likes.value() == 1

    with SimCluster(mode=mode, conflicts="crdt", partitions=1) as cluster:
        cluster.run(main(cluster.async_client(zone=cluster.zone_of(1), timeout=30).counter("likes")))


@pytest.mark.parametrize("mode", MODES)
def test_an_addition_is_retried_after_many_refusals_and_a_crash(mode, monkeypatch):
    refusals = [Overloaded("nothing was done") for _ in range(4)]
    accepted = asyncio.Event()
    write = CausalWrites.write

    def refuse_at_first(*args):
        if refusals:
            raise refusals.pop()
        if accepted.is_set():  # the first attempt that is accepted gets no answer
            write(*args)
        accepted.set()

    async def main(likes):
        adding = asyncio.create_task(likes.add(1))
        await accepted.wait()
        cluster.inject(Crash(("n1",), torn=False))
        cluster.start(1, wait=False)
        await adding
        assert await likes.value() == 1

    with SimCluster(mode=mode, conflicts="crdt", partitions=1) as cluster:
        monkeypatch.setattr(CausalWrites, "write", refuse_at_first)
        cluster.run(main(cluster.async_client(zone=cluster.zone_of(1), timeout=20).counter("likes")))


@pytest.mark.cluster
def test_a_blocking_client_adds_through_the_crash_of_a_real_node():
    with LocalCluster(1, mode="leaderless", conflicts="crdt", partitions=1) as cluster, ThreadPoolExecutor() as pool:
        likes = cluster.client(timeout=90).counter("likes")
        likes.add(1)
        cluster.pause(1)
        interrupted = pool.submit(likes.add, 1)
        cluster.sleep(0.2)

        cluster.kill(1)
        cluster.start(1)
        interrupted.result()
        assert likes.value() == 2
