"""Watches: all events in order, from any cursor, whatever happens to nodes and logs."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from kvstore.client.aio.watch import AsyncWatch
from kvstore.client.api.client import AsyncClient
from kvstore.client.rpc import long_polls
from kvstore.client.values import codecs
from kvstore.client.values.results import Event, EventKind
from kvstore.clocks.causality import Sibling, Versions
from kvstore.core.errors import DeadlineExceeded, FeedCompacted, InvalidRequest, NotConnected, UnknownKeyspace
from tests.support.client import virtual_client
from tests.support.client.fake_feeds import FeedCluster, ReplicaCluster
from tests.support.client.virtual_time import now, turns

Scenario = Callable[[FeedCluster, AsyncClient], Awaitable[Any]]


def play(scenario: Scenario, **parts: int) -> None:
    virtual_client.play(scenario, FeedCluster(**parts))  # type: ignore[arg-type]  # it is the cluster that the scene gets


async def take(events: AsyncWatch[Any], count: int) -> list[Event[Any]]:
    return [await anext(events) for _ in range(count)]


def pairs(events: list[Event[Any]]) -> list[tuple[bytes, Any]]:
    return [(event.key, event.value) for event in events]


def test_close_ends_a_loop_that_waits_and_the_watch_can_be_entered_again() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        async with db.watch() as events:
            asyncio.get_running_loop().call_later(1, events.close)
            assert [event async for event in events] == []
        cluster.write((b"a", b"1"))
        async with events:
            assert pairs(await take(events, 1)) == [(b"a", b"1")]

    play(scenario)


def test_writes_after_the_start_are_delivered() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        cluster.write((b"a", b"before"))
        async with db.watch() as events:
            cluster.write((b"a", b"1"))
            cluster.write((b"b", b"2"))
            cluster.write((b"a", None))
            reported = await take(events, 3)
        assert sorted(pairs(reported), key=str) == sorted([(b"a", b"1"), (b"b", b"2"), (b"a", None)], key=str)
        assert [event.kind for event in reported if event.key == b"a"] == [EventKind.PUT, EventKind.DELETE]
        assert str(reported[0].operation).startswith("7-") and reported[0].version is not None

    play(scenario)


def test_a_view_is_watched_through_its_prefix_and_codec() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        users = db.space("user:", codec=codecs.json)
        async with users.watch(prefix="a") as some, users.watch("bob") as bob:
            cluster.write((b"other", b"?"))
            cluster.write((b"user:ada", b'{"age": 36}'))
            cluster.write((b"user:bob", b"1"))
            assert pairs(await take(some, 1)) == [(b"ada", {"age": 36})]
            assert pairs(await take(bob, 1)) == [(b"bob", 1)]

    play(scenario)


@pytest.mark.parametrize("at_once", [1, 2, 1_000])
def test_no_event_is_missing_after_any_cursor(at_once: int) -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        cluster.changes_per_reply = at_once
        async with db.watch() as events:
            for number in range(8):
                cluster.write((b"k%d" % number, b"x"))
            reported = await take(events, 8)
            assert events.cursor == reported[-1].cursor
        for nth, event in enumerate(reported, 1):
            async with db.watch(since=event.cursor) as again:
                rest = await take(again, 8 - nth)
            assert sorted(pairs(rest)) == sorted(pairs(reported[nth:]))

    play(scenario)


def test_a_batch_is_delivered_together_and_can_be_resumed_in_its_middle() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        keys = cluster.keys_of_group(1, 3)
        async with db.watch() as events:
            cluster.write(*((key, b"x") for key in keys))
            reported = await take(events, 3)
        assert [event.more for event in reported] == [True, True, False]
        async with db.watch(since=reported[1].cursor) as again:
            assert pairs(await take(again, 3)) == pairs(reported)

    play(scenario)


def test_a_watch_continues_at_a_new_leader() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        partition = cluster.partition_of(b"key")
        async with db.watch("key") as events:
            cluster.write((b"key", b"1"))
            assert pairs(await take(events, 1)) == [(b"key", b"1")]
            waiting = asyncio.ensure_future(anext(events))
            await asyncio.sleep(1)
            old = partition.leader
            cluster.move_leader(partition.number, next(name for name in cluster.nodes if name != old), publish=False)
            cluster.kill(old)
            await asyncio.sleep(1)
            cluster.write((b"key", b"2"))
            assert (await waiting).value == b"2"
            cluster.elect(partition.number, next(name for name in cluster.nodes if name not in (old, partition.leader)))
            cluster.write((b"key", b"3"))
            assert pairs(await take(events, 1)) == [(b"key", b"3")]

    play(scenario)


def test_an_idle_watch_causes_no_timeouts_and_delays_no_requests() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        async with db.watch() as events:
            waiting = asyncio.ensure_future(anext(events))
            await asyncio.sleep(30)
            dials, begun = len(cluster.dials), now()
            await db.put("key", b"1")
            assert now() - begun < 0.004
            assert len(cluster.dials) == dials
            assert not any(conversation.is_silent for conversation in db._runtime.pool.connections)
            cluster.write((b"key", b"1"))
            assert (await waiting).value == b"1"

    play(scenario)


def test_a_snapshot_first_and_then_the_rest_without_a_gap() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        for number in range(20):
            cluster.write((b"k%02d" % number, b"old"))
        state: dict[bytes, Any] = {}
        async with db.watch(prefix="k", snapshot=True) as events:
            for number in range(0, 20, 2):
                event = await anext(events)
                state[event.key] = event.value
                cluster.write((b"k%02d" % number, b"new%d" % number))
                await turns()
            while state != {
                key: row[1] for partition in cluster.partitions.values() for key, row in partition.rows.items()
            }:
                event = await anext(events)
                state[event.key] = event.value

    play(scenario)


def test_events_show_whether_the_snapshot_is_complete() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        cluster.write((b"a", b"old"), (b"b", b"old"))
        async with db.watch(snapshot=True, progress=1) as events:
            found = [(event.kind, event.during_snapshot) for event in await take(events, 3)]
        assert found == [("snapshot", True), ("snapshot", False), ("progress", False)]

    play(scenario)


@pytest.mark.parametrize(
    ("what", "kinds"), [({"prefix": "a"}, ["snapshot"]), ({"prefix": "none"}, ["progress"]), ({"key": "none"}, [])]
)
def test_only_an_empty_prefix_has_a_notice_at_the_end_of_its_snapshot(what, kinds) -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        cluster.write((b"a", b"old"))
        async with db.watch(**what, snapshot=True, timeout=5) as events:
            found = await take(events, len(kinds))
            assert [event.kind for event in found if not event.during_snapshot] == kinds
            with pytest.raises(DeadlineExceeded, match="no event within 5 s"):
                await anext(events)
            cluster.write((b"a", b"new"), (b"none", b"new"))
            assert (await anext(events)).value == b"new"

    play(scenario)


def test_a_version_is_refused_as_a_cursor() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        with pytest.raises(InvalidRequest, match="snapshot=True"):
            db.watch(since=await db.put("a", b"1"))

    play(scenario)


def test_an_interrupted_snapshot_resumes() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        for number in range(6):
            cluster.write((b"k%d" % number, b"old"))
        async with db.watch(snapshot=True) as events:
            first = await take(events, 3)
        cluster.write((b"k0", b"new"))
        async with db.watch(since=first[-1].cursor) as events:
            rest = await take(events, 4)
        assert {event.kind for event in first} == {EventKind.SNAPSHOT}
        assert sorted(pairs(rest)) == [(b"k0", b"new"), (b"k3", b"old"), (b"k4", b"old"), (b"k5", b"old")]

    play(scenario)


def test_a_compacted_log_is_reported_and_a_snapshot_recovers() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        async with db.watch("key") as events:
            saved = events.cursor
        cluster.write((b"key", b"1"))
        cluster.write((b"key", b"2"))
        cluster.begins = dict.fromkeys(cluster.partitions, 1)
        with pytest.raises(FeedCompacted):
            await anext(db.watch("key", since=saved))
        async with db.watch("key", since=saved, snapshot=True) as events:
            reported = await take(events, 2)
        assert [(event.kind, event.value) for event in reported] == [
            (EventKind.COMPACTED, None),
            (EventKind.SNAPSHOT, b"2"),
        ]

    play(scenario)


def test_lag_is_reported_once() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        cluster.changes_per_reply, cluster.behind_ms = 1, 9_000
        async with db.watch("key") as events:
            for number in range(4):
                cluster.write((b"key", b"%d" % number))
            reported = await take(events, 5)
        assert [event.kind for event in reported] == [EventKind.LAGGING] + 4 * [EventKind.PUT]
        assert reported[0].behind == 9.0

    play(scenario)


def test_an_unread_watch_fetches_one_page_of_each_partition() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        cluster.changes_per_reply = 1
        async with db.watch("key") as events:
            for number in range(50):
                cluster.write((b"key", b"%d" % number))
            await anext(events)
            await asyncio.sleep(60)
            calls = [c for node in cluster.nodes.values() for r in node.requests for c in r.calls if c.HasField("feed")]
            assert len(calls) <= 3
            assert [event.value for event in await take(events, 49)] == [b"%d" % number for number in range(1, 50)]

    play(scenario)


def test_an_unread_watch_cancels_polls_when_its_buffer_is_full(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_polls, "UNREAD_BYTES_MAX", 50_000)

    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        async with db.watch() as events:
            cluster.write((b"first", b"1"))
            assert (await anext(events)).value == b"1"
            for number in range(64):
                cluster.write((b"%d" % number, b"x" * 10_000))
                await asyncio.sleep(0.01)
            assert events._polls is not None
            assert 50_000 <= events._polls._unread < 70_000 and len(events._polls._pending) < 8
            assert {event.key for event in await take(events, 64)} == {b"%d" % number for number in range(64)}

    play(scenario, partitions=64)


def test_progress_is_reported_without_writes() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        async with db.watch("key", progress="2s") as events:
            begun = now()
            event = await anext(events)
            assert (event.kind, now() - begun) == (EventKind.PROGRESS, pytest.approx(2, abs=0.1))
            cluster.write((b"key", b"1"))
            async with db.watch("key", since=event.cursor) as again:
                assert pairs(await take(again, 1)) == [(b"key", b"1")]

    play(scenario)


def test_an_outage_is_waited_for_and_raised_when_it_lasts() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        async with db.watch("key", outage=100) as events:
            for name in cluster.nodes:
                cluster.kill(name)
            with pytest.raises(NotConnected):
                await anext(events)
            assert now() > 100
            for node in cluster.nodes.values():
                node.up = True
            cluster.write((b"key", b"1"))
            assert pairs(await take(events, 1)) == [(b"key", b"1")]

    play(scenario)


def test_cursors_of_something_else_are_refused() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        cluster.add_keyspace("other")
        async with db.watch("key") as events:
            narrow = events.cursor
        for wrong in (db.watch(since=narrow), db.keyspace("other").watch("key", since=narrow)):
            with pytest.raises(InvalidRequest):
                await anext(wrong)
        with pytest.raises(InvalidRequest):
            db.watch(since="nonsense")
        with pytest.raises(InvalidRequest):
            db.watch("key", prefix="k")
        with pytest.raises(UnknownKeyspace):
            await anext(db.keyspace("absent").watch())

    play(scenario)


# ── without a leader ─────────────────────────────────────────────────────────────────────────────────────────────────


def known(*writes: tuple[int, bytes]) -> Versions:
    """A key with these siblings, each by an actor of its own."""
    siblings = tuple(Sibling(actor, 1, (1 << 40) + actor, value) for actor, value in writes)
    return Versions({actor: 1 for actor, _ in writes}, siblings)


MILK, TEA, BOTH = known((1, b"milk")), known((2, b"tea")), known((1, b"milk"), (2, b"tea"))


def play_replicas(scenario: Callable[[ReplicaCluster, AsyncClient], Awaitable[Any]]) -> None:
    virtual_client.play(scenario, ReplicaCluster())  # type: ignore[arg-type]


def test_a_write_is_delivered_once_for_all_replicas_and_conflicts_are_shown() -> None:
    async def scenario(cluster: ReplicaCluster, db: AsyncClient) -> None:
        steps = [("n1", MILK), ("n2", TEA), ("n2", BOTH), ("n1", BOTH), ("n3", MILK), ("n3", BOTH)]
        reported = []
        async with db.watch(progress=1) as events:
            for name, versions in steps:
                cluster.learns(name, b"cart", versions)
                reported.append(await anext(events))
        kinds = [event.kind for event in reported]
        assert kinds == [EventKind.PUT, EventKind.PUT, EventKind.CONFLICT] + 3 * [EventKind.PROGRESS]
        assert [sibling.value for sibling in reported[2].siblings] == [b"milk", b"tea"]

    play_replicas(scenario)


def test_replicas_may_restart_one_after_the_other_but_not_all_at_once() -> None:
    async def scenario(cluster: ReplicaCluster, db: AsyncClient) -> None:
        async with db.watch() as events:
            cluster.restart("n1")
            cluster.learns("n2", b"a", MILK)
            assert pairs(await take(events, 1)) == [(b"a", b"milk")]
            waiting = asyncio.ensure_future(anext(events))
            await asyncio.sleep(5)
            cluster.learns("n1", b"b", MILK)
            assert (await waiting).key == b"b", "it is followed again"
            saved = events.cursor
        cluster.restart("n1")
        cluster.restart("n2")
        async with db.watch(since=saved) as events:
            cluster.learns("n1", b"c", MILK)
            cluster.learns("n3", b"c", MILK)
            assert pairs(await take(events, 1)) == [(b"c", b"milk")]
        cluster.restart("n3")
        with pytest.raises(FeedCompacted):
            await anext(db.watch(since=saved))

    play_replicas(scenario)


def test_a_replica_that_is_down_is_no_outage() -> None:
    async def scenario(cluster: ReplicaCluster, db: AsyncClient) -> None:
        cluster.kill("n3")
        async with db.watch(outage=10) as events:
            waiting = asyncio.ensure_future(anext(events))
            await asyncio.sleep(300)
            cluster.learns("n2", b"a", MILK)
            assert (await waiting).key == b"a"

    play_replicas(scenario)
