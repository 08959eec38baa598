"""One key: put, get, delete and their full forms, conditions, bad input."""

import asyncio
from datetime import timedelta

import pytest

from kvstore.client.api.client import AsyncClient
from kvstore.client.basics.deadlines import timeout
from kvstore.client.values import codecs
from kvstore.clocks.versions import Version
from kvstore.core.errors import (
    CodecError,
    ConsistencyNotSupported,
    DeadlineExceeded,
    EmptyKey,
    InvalidRequest,
    KeyTooLarge,
    NoLeader,
    NotYetAvailable,
    PreconditionFailed,
    ValueTooLarge,
    WrongTimeline,
)
from kvstore.core.ids import OperationId, TimelineId
from kvstore.v1 import kv_pb2 as pb
from tests.support.client.fake_cluster import FakeCluster
from tests.support.client.virtual_client import CLIENT, play
from tests.support.client.virtual_time import now


def test_every_way_to_write_takes_a_ttl() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"", ttl=2)
        await db.write("b", b"", ttl="1.5m")
        await db.put_many({"c": b"", "d": b""}, ttl=timedelta(hours=1))
        await db.update("e", lambda value: b"", ttl=0.0001)
        await db.update("a", lambda value: b"")
        async with db.batch() as batch:
            batch.put("f", b"", ttl="7d")
            batch.put("g", b"")
        ttls = {key: ttl for partition in cluster.partitions.values() for key, ttl in partition.ttls.items()}
        days = 7 * 86_400_000
        expected = {b"a": 0, b"b": 90_000, b"c": 3_600_000, b"d": 3_600_000, b"e": 1, b"f": days, b"g": 0}
        assert ttls == expected
        for ttl in (0, -1, "0s", "soon", float("inf"), timedelta(0), timedelta(days=4_000), True):
            with pytest.raises(InvalidRequest, match="ttl"):
                await db.put("a", b"", ttl=ttl)

    play(scenario)


def test_put_get_delete() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        assert await db.get("user:1") is None
        assert await db.get("user:1", b"?") == b"?"
        assert await db.get("user:1", 7) == 7
        version = await db.put("user:1", b"Ada")
        assert isinstance(version, Version)
        assert await db.get("user:1") == await db.get(b"user:1") == b"Ada"
        assert await db.exists("user:1")
        assert await db.delete("user:1") is True
        assert await db.delete("user:1") is False
        assert not await db.exists("user:1")

    play(scenario)


def test_records_have_version_and_time() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        version = await db.put("a", b"1")
        record = await db.read("a")
        assert (record.key, record.exists, record.value, record.version) == (b"a", True, b"1", version)
        assert record.receipt is not None and record.receipt.node == cluster.partition_of(b"a").leader
        assert record.written is not None and record.written.timestamp() == version.wall / 1000
        missing = await db.read("b")
        assert (missing.exists, missing.value, missing.version, missing.written) == (False, None, None, None)
        assert repr(missing) == "<Record b'b' does not exist>" and "b'1'" in repr(record)

    play(scenario)


def test_full_forms_return_operation_and_receipt() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        users = db.space("user:", codec=codecs.text)
        written = await users.write("1", "Ada", acks="all")
        assert written.key == b"1" and written.operation == OperationId(CLIENT, 1)
        assert written.receipt.acknowledged == 3 and written.found
        assert (await users.read("1")).version == written.version
        assert (await db.outcome(written)).version == written.version
        assert (await users.erase("1", if_version=written)).found
        gone = await users.erase("1")
        assert not gone.found and gone.version is None
        assert str((await db.outcome(gone)).verdict) == "refused"

    play(scenario)


def test_compare_and_set() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        first = await db.put("a", b"1", if_absent=True)
        with pytest.raises(PreconditionFailed) as caught:
            await db.put("a", b"x", if_absent=True)
        assert caught.value.current == await db.read("a")
        record = await db.read("a")
        second = await db.put("a", b"2", if_version=record)
        assert second > first
        for stale in (first, str(first), record):
            with pytest.raises(PreconditionFailed) as caught:
                await db.put("a", b"x", if_version=stale)
            current = caught.value.current
            assert (current.value, current.version, caught.value.key) == (b"2", second, b"a")
            with pytest.raises(PreconditionFailed):
                await db.delete("a", if_version=stale)
            with pytest.raises(PreconditionFailed):
                await db.write("a", b"x", if_version=stale)
        assert await db.delete("a", if_version=second)
        with pytest.raises(PreconditionFailed) as caught:
            await db.put("a", b"x", if_version=second)
        assert caught.value.current.exists is False

    play(scenario)


def test_an_update_reads_changes_and_writes() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        visits = db.space("visits:", codec=codecs.json)
        assert await visits.update("home", lambda n: (n or 0) + 1) == 1
        assert await visits.update("home", lambda n: n + 1) == 2
        assert await visits.get("home") == 2

    play(scenario)


def test_an_update_whose_change_raises_changes_nothing() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        version = await db.put("a", b"1")
        with pytest.raises(ZeroDivisionError):
            await db.update("a", lambda _: bytes(1 // 0))
        assert (await db.read("a")).version == version

    play(scenario)


def test_a_conflict_has_the_current_record_as_the_view_decodes_it() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        users = db.space("user:", codec=codecs.json)
        await users.put("1", {"name": "Ada"})
        with pytest.raises(PreconditionFailed) as caught:
            await users.put("1", {}, if_absent=True)
        assert caught.value.current.value == {"name": "Ada"} and caught.value.current.key == b"1"

    play(scenario)


def test_a_conflict_is_raised_even_if_the_current_value_cannot_be_decoded() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        version = await db.put("a", b"1")
        for node in cluster.nodes.values():
            node.always = lambda call: NoLeader() if call.HasField("read") else False
        with pytest.raises(PreconditionFailed) as caught:
            await db.put("a", b"x", if_absent=True, timeout=1)
        current = caught.value.current
        assert (current.exists, current.version, current.value) == (True, version, None)

    play(scenario)


def test_bad_input_is_caught_before_anything_is_sent() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        version = await db.put("a", b"1")
        sent = sum(len(node.requests) for node in cluster.nodes.values())
        foreign = Version(TimelineId(version.timeline + 1), version.group, version.stamp)
        wrong = [
            (EmptyKey, db.put("", b"")),
            (KeyTooLarge, db.get("x" * 481)),
            (InvalidRequest, db.get(7)),  # type: ignore[call-overload]
            (ValueTooLarge, db.put("a", b"x" * 1001)),
            (ValueTooLarge, db.write("a", b"x" * 1001)),
            (InvalidRequest, db.put("a", "text")),  # type: ignore[arg-type]
            (CodecError, db.space(codec=codecs.text).put("a", b"bytes")),  # type: ignore[arg-type]
            (WrongTimeline, db.put("a", b"", if_version=foreign)),
            (InvalidRequest, db.put("a", b"", if_version="nonsense")),
            (InvalidRequest, db.put("a", b"", if_version=version, if_absent=True)),
            (ConsistencyNotSupported, db.get("a", consistency="quorum")),
            (ConsistencyNotSupported, db.put("a", b"", acks="two")),
            (InvalidRequest, db.get("a", max_staleness=1)),
            (InvalidRequest, db.get("a", timeout=-1)),
        ]
        for kind, call in wrong:
            with pytest.raises(kind):
                await call
        assert sum(len(node.requests) for node in cluster.nodes.values()) == sent

    play(scenario, FakeCluster(value_bytes_max=1000))


def test_options_of_a_view_and_of_a_call() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        seen: list[int] = []

        def note(call: pb.Call) -> bool:
            seen.append(call.read.level if call.HasField("read") else call.write.acks)
            return False

        for node in cluster.nodes.values():
            node.always = note
        loose = db.with_options(consistency="leader", acks="leader")
        await loose.put("a", b"1")
        await loose.put("a", b"1", acks="all")
        await loose.get("a")
        await loose.get("a", consistency="follower")
        await db.get("a")
        await loose.space("b").get("x")
        assert seen == [pb.ACKS_LEADER, pb.ACKS_ALL, *(pb.READ_LEVEL_LEADER, pb.READ_LEVEL_FOLLOWER),
                        pb.READ_LEVEL_LINEARIZABLE, pb.READ_LEVEL_LEADER]  # fmt: skip

    play(scenario)


def test_follower_reads_need_no_leader() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"1")
        cluster.kill(cluster.partition_of(b"a").leader)
        assert await db.get("a", consistency="follower", max_staleness=5, timeout=1) == b"1"

    play(scenario)


def test_one_deadline_for_a_block() -> None:
    """Runs in real time, because the deadline of a block uses the real clock."""

    async def scenario() -> None:
        cluster = FakeCluster()
        db = AsyncClient(cluster.url, link=cluster.link)
        async with db:
            await db.put("a", b"1")
            with timeout(1e-9), pytest.raises(DeadlineExceeded, match="nothing was sent"):
                await db.get("a")
            assert await db.get("a") == b"1"

    asyncio.run(scenario())


def test_a_block_shortens_the_timeout_of_a_call() -> None:
    """Runs in real time, because the deadline of a block uses the real clock."""

    async def scenario() -> float:
        cluster = FakeCluster()
        db = AsyncClient(cluster.url, link=cluster.link)
        async with db:
            await db.put("a", b"1")
            for node in cluster.nodes.values():
                node.always = lambda call: None
            began = now()
            with timeout("50ms"), timeout(60), pytest.raises(DeadlineExceeded):
                await db.get("a", timeout=60)
            return now() - began

    assert asyncio.run(scenario()) < 30


def test_an_unknown_mode_is_refused() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        cluster.keyspaces["default"].mode = "telepathy"
        with pytest.raises(NotYetAvailable, match="telepathy"):
            await db.get("a")

    play(scenario)
