"""Merges of a fetched state that take several steps of a node."""

import asyncio
from collections import Counter

from kvstore.node.node import Node
from kvstore.replication.multileader.step_log import StepLog
from kvstore.testing import SimCluster

SHORT_LOGS = {"multileader": {"log_bytes_max": 1024}, "storage": {"flush_interval_ms": 200}}


def test_partitions_take_turns_to_merge(monkeypatch):
    merged, steps, step, merge = Counter(), [], Node.step, StepLog.merge
    monkeypatch.setattr(Node, "step", lambda *args: steps.append(0) or step(*args))
    monkeypatch.setattr(StepLog, "merge", lambda *args: merged.update([len(steps)]) or merge(*args))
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
