"""Snapshot reads, and the history of a key."""

import pytest

from kvstore.client.api.client import AsyncClient
from kvstore.client.values import codecs
from kvstore.core.errors import HistoryGone, InvalidRequest, WrongMode
from kvstore.v1 import kv_pb2 as pb
from tests.support.client.fake_cluster import FakeCluster
from tests.support.client.virtual_client import play


def test_every_way_to_read_shows_one_instant() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put_many({"a": b"1", "b": b"1", "gone": b"1"})
        timestamp = max(partition.timestamp for partition in cluster.partitions.values())
        for partition in cluster.partitions.values():
            partition.timestamp = timestamp + 100  # whatever comes now is younger, in every partition
        await db.put_many({"a": b"2", "b": b"2", "new": b"2"})
        await db.delete("gone")

        then, keys = {"a": b"1", "b": b"1", "gone": b"1"}, ["a", "b", "gone", "new"]
        rows = [(key.encode(), value) for key, value in then.items()]
        assert [await db.get(key, b"?", as_of=timestamp) for key in keys] == [b"1", b"1", b"1", b"?"]
        assert [await db.exists(key, as_of=timestamp) for key in keys] == [True, True, True, False]
        assert await db.get_many(keys, as_of=timestamp) == then
        records = await db.read_many(keys, as_of=timestamp)
        assert {key: record.value for key, record in records.items() if record.exists} == then
        assert await db.read("a", as_of=timestamp) == records["a"]
        assert [row async for row in db.scan(as_of=timestamp)] == rows
        assert [key async for key in db.scan(keys_only=True, as_of=timestamp)] == [key for key, _ in rows]
        assert [(one.key, one.value) async for one in db.scan_records(as_of=timestamp)] == rows

        past = db.with_options(as_of=records["a"])
        assert await past.get("a") == b"1" and await db.get("a") == b"2"
        with pytest.raises(InvalidRequest, match="is read-only"):
            await past.put("a", b"3")

    play(scenario)


def test_reads_of_many_instants_leave_nothing_behind() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"1")
        await db.get("a")
        kept = len(db._runtime.batchers._reads)
        for seconds in range(1, 50):
            await db.get("a", as_of=1_700_000_000 + seconds)
        assert len(db._runtime.batchers._reads) == kept

    play(scenario)


def test_an_expired_instant_is_raised_at_once() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        def gone(call: pb.Call) -> HistoryGone | bool:
            return HistoryGone("too long ago") if call.read.level == pb.READ_LEVEL_SNAPSHOT else False

        for node in cluster.nodes.values():
            node.always = gone
        with pytest.raises(HistoryGone, match="too long ago"):
            await db.get("a", as_of="1h")

    play(scenario)


def test_a_history_is_newest_first_and_has_its_deletions() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        space = db.space("visits:", codec=codecs.json)
        assert await space.history("ada") == []
        versions = [await space.put("ada", number) for number in (1, 2)]
        await space.delete("ada")
        versions.append(await space.put("ada", 3))
        history = await space.history("ada")
        assert [(record.key, record.exists, record.value) for record in history] == [
            (b"ada", True, 3), (b"ada", False, None), (b"ada", True, 2), (b"ada", True, 1)
        ]  # fmt: skip
        assert [record.version for record in history if record.exists] == versions[::-1]
        assert all(record.written is not None for record in history)
        assert await space.history("ada", limit=3) == history[:3]
        assert await space.read("ada", as_of=history[-1]) == history[-1]
        with pytest.raises(InvalidRequest, match="negative"):
            await space.history("ada", limit=-1)

    play(scenario)


def test_a_history_has_no_more_versions_than_the_keyspace_keeps() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        for number in range(20):
            await db.put("a", b"%d" % number)
        kept = (await db.info()).history_versions
        assert len(await db.history("a")) == len(await db.history("a", limit=99)) == kept == 16

    play(scenario)


def test_an_error_of_the_node_reaches_the_caller_of_history() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        for node in cluster.nodes.values():
            node.always = lambda call: WrongMode("no leader here")
        with pytest.raises(WrongMode, match="no leader here"):
            await db.history("a")

    play(scenario)
