"""Merges of a fetched state that take several steps of a node."""

import asyncio
from collections import Counter

import pytest

from kvstore.core.errors import FeedCompacted
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.node import Node
from kvstore.replication.multileader import state_transfer
from kvstore.replication.multileader.state_source import HashTreeBuild
from kvstore.testing import SimCluster

SHORT_LOGS = {"multileader": {"log_bytes_max": 1024}, "storage": {"flush_interval_ms": 200}}


def test_partitions_take_turns_to_merge(monkeypatch):
    merged, steps, step, merge = Counter(), [], Node.step, state_transfer.merge_record
    monkeypatch.setattr(Node, "step", lambda *args: steps.append(0) or step(*args))
    monkeypatch.setattr(
        state_transfer, "merge_record", lambda *args, **kw: merged.update([len(steps)]) or merge(*args, **kw)
    )
    with SimCluster(mode="multileader", partitions=4, settings=SHORT_LOGS) as cluster:
        db = cluster.client(near="n1")
        cluster.kill("n3")
        for prefix in range(10):
            db.put_many({f"{prefix}:{number}": b"" for number in range(1_400)})
        cluster.sleep(2)
        cluster.start("n3")
        cluster.sleep(3)
    assert merged.total() == 14_000 and max(merged.values()) == 1_000


def test_a_watch_gets_the_records_of_a_merge_that_takes_several_steps():
    keys = set()

    async def watch(db):
        async for change in db.watch(prefix="k"):
            keys.add(change.key)

    async def main(writer, reader):
        await reader.put("own", b"")
        watching = asyncio.create_task(watch(reader))
        await asyncio.sleep(1)
        cluster.partition(["n3"])
        await asyncio.sleep(2)
        for batch in range(4):
            await writer.put_many({f"k{batch}:{number}": b"" for number in range(2_000)})
            await asyncio.sleep(0.3)
        cluster.heal()
        await asyncio.sleep(5)
        assert watching.cancel(), watching.exception()

    with SimCluster(mode="multileader", partitions=1, settings=SHORT_LOGS) as cluster:
        cluster.run(main(cluster.async_client(near="n1"), cluster.async_client(near="n3")))
    assert len(keys) == 8_000


@pytest.mark.detects("merges-keep-only-own-cursors")
def test_a_cursor_of_another_leader_does_not_continue_within_a_merge(monkeypatch):
    on_time, merges = MultileaderPartition.on_time, []

    def merge_once(host, out):
        if (transfer := host.replica.recovery.transfer) is not None and transfer.is_merging:
            if merges:
                host.wake_at = out.now.monotonic + 100
                return
            merges.append(host)
        on_time(host, out)

    async def main(writer, reader):
        await reader.put("own", b"")
        await asyncio.sleep(1)
        async with writer.watch(progress=0.2) as events:
            cursor = (await anext(events)).cursor
        cluster.partition(["n3"])
        await asyncio.sleep(2)
        for batch in range(3):
            await writer.put_many({f"k{batch}:{number}": b"" for number in range(2_000)})
            await asyncio.sleep(0.3)
        cluster.heal()
        await asyncio.sleep(2)
        assert merges
        with pytest.raises(FeedCompacted):
            async with reader.watch(since=cursor, progress=1) as events:
                await anext(events)

    monkeypatch.setattr(MultileaderPartition, "on_time", merge_once)
    with SimCluster(mode="multileader", partitions=1, settings=SHORT_LOGS) as cluster:
        cluster.run(main(cluster.async_client(near="n1"), cluster.async_client(near="n3")))


def test_a_leader_keeps_its_hash_tree_while_the_source_builds_one_and_is_not_healthy(monkeypatch):
    """Otherwise each would drop its tree while the other one builds, for ever."""
    with SimCluster(mode="multileader", partitions=1, settings=SHORT_LOGS) as cluster:
        db = cluster.client(near="n1")
        cluster.kill("n3")
        for number in range(10):
            db.put(f"missed{number}", bytes(500))
            cluster.sleep(0.2)
        with monkeypatch.context() as patch:
            patch.setattr(HashTreeBuild, "on_fetch_tree", lambda *args: None)
            cluster.start("n3")
            cluster.sleep(2)
            (host,) = cluster._machine("n3").node.replicas.multileader_partitions()
            tree, near = host.state.tree, cluster.client(near="n3")
            for number in range(40):
                near.put(f"own{number}", b"")
                cluster.sleep(0.1)
                assert tree is not None and host.state.tree is tree
            assert "far behind" in str(db.status().nodes[2]["problems"])
        cluster.sleep(10)
        assert near.get("missed9") == bytes(500) and db.status().healthy
