"""Consumer groups: members share the partitions, and unhandled events go to another member."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from random import Random
from typing import Any

import pytest

from kvstore.client.api.client import AsyncClient
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.rpc.transport import Transport
from kvstore.client.values.results import EventKind
from kvstore.core.errors import InvalidRequest, NoLeader
from kvstore.core.ids import ClientId
from kvstore.data_model.watch_groups import WATCH_GROUPS
from kvstore.layers.groups.group_watch import AsyncGroupWatch, PartitionAssignment
from kvstore.testing import SimCluster
from tests.support.client import virtual_client
from tests.support.client.fake_feeds import FeedCluster
from tests.support.seeds import heavy_after

Scenario = Callable[[FeedCluster, AsyncClient], Awaitable[Any]]
LEASE_S = AsyncGroupWatch.lease_s
KEYS = [b"k%02d" % number for number in range(24)]


def play(scenario: Scenario) -> None:
    virtual_client.play(scenario, FeedCluster(partitions=8))  # type: ignore[arg-type]


class OtherClient(virtual_client.VirtualClient):
    """A client with an id of its own."""

    def _create_runtime(self, endpoints: Sequence[str], link: Callable[[str], Transport]) -> ClientRuntime:
        clock = asyncio.get_running_loop().time
        return ClientRuntime(endpoints, link, client=ClientId(0x57), rng=Random(2), clock=clock)


class Consumer:
    """Handles events until it is stopped or killed."""

    def __init__(self, db: AsyncClient, slow_s: float = 0.0) -> None:
        self.handled: list[bytes] = []
        self._slow_s = slow_s
        self._task = asyncio.ensure_future(self._run(db))
        self._task.add_done_callback(lambda task: task.cancelled() or task.exception())  # else logged in a later test

    async def _run(self, db: AsyncClient) -> None:
        async with db.watch(prefix="k", group="mailer") as events:
            async for event in events:
                await asyncio.sleep(self._slow_s)
                self.handled.append(event.key)

    async def stop(self) -> None:
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)


def bury(cluster: FeedCluster) -> None:
    """Expire the leases of members, as a real node does."""
    (group,) = [cluster.partitions[each.group] for each in cluster.keyspaces[WATCH_GROUPS].partitions]
    for key in [key for key in group.rows if b"/member/" in key]:
        del group.rows[key]


def test_each_event_goes_to_one_consumer() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        consumers = [Consumer(db) for _ in range(3)]
        await asyncio.sleep(2 * LEASE_S)
        for key in KEYS:
            cluster.write((key, b"x"))
        await asyncio.sleep(1)
        assert sorted(key for each in consumers for key in each.handled) == KEYS
        assert all(each.handled for each in consumers)
        await consumers[0].stop()
        await asyncio.sleep(LEASE_S)
        for key in KEYS:
            cluster.write((key, b"y"))
        await asyncio.sleep(1)
        assert sorted(key for each in consumers for key in each.handled) == sorted(2 * KEYS)
        for each in consumers:
            await each.stop()

    play(scenario)


def test_a_group_renews_the_leases_of_many_partitions_in_time() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        write = PartitionAssignment._write

        async def slow(*arguments: Any) -> Any:
            await asyncio.sleep(LEASE_S / 50)
            return await write(*arguments)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(PartitionAssignment, "_write", slow)
            consumers = [Consumer(db) for _ in range(2)]
            await asyncio.sleep(2 * LEASE_S)
            for key in KEYS:
                cluster.write((key, b"x"))
            await asyncio.sleep(1)
            assert sorted(key for each in consumers for key in each.handled) == KEYS
            for each in consumers:
                await each.stop()

    virtual_client.play(scenario, FeedCluster(partitions=256))  # type: ignore[arg-type]


def test_a_slow_write_of_a_lease_does_not_leave_partitions_with_two_consumers(monkeypatch: pytest.MonkeyPatch) -> None:
    write, slow_rows = PartitionAssignment._write, []

    async def slow(self: PartitionAssignment, group: int, owner: str, *rest: Any) -> Any:
        if not owner and not slow_rows:
            slow_rows.append(group)
            await asyncio.sleep(LEASE_S / 2)
        return await write(self, group, owner, *rest)

    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        consumers = [Consumer(db)]
        await asyncio.sleep(1)
        consumers.append(Consumer(db))
        keys = [b"k%03d" % number for number in range(300)]
        for key in keys:
            cluster.write((key, b"x"))
            await asyncio.sleep(0.05)
        await asyncio.sleep(2 * LEASE_S)
        assert slow_rows and sorted(key for each in consumers for key in each.handled) == keys
        for each in consumers:
            await each.stop()

    monkeypatch.setattr(PartitionAssignment, "_write", slow)
    play(scenario)


def test_a_consumer_that_leaves_during_a_renewal_releases_its_partitions(monkeypatch: pytest.MonkeyPatch) -> None:
    write = PartitionAssignment._write

    async def answered_late(*arguments: Any) -> Any:
        renewal = await write(*arguments)
        await asyncio.sleep(0.5)
        return renewal

    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        async with db.watch(prefix="k", group="mailer"):
            await asyncio.sleep(LEASE_S / 3 + 0.25)
        async with db.watch(prefix="k", group="mailer") as events:
            assert len(events._assignment.owned) == 8, "it need not wait for the lease"

    monkeypatch.setattr(PartitionAssignment, "_write", answered_late)
    play(scenario)


def test_a_release_that_fails_is_written_again(monkeypatch: pytest.MonkeyPatch) -> None:
    write, failed = PartitionAssignment._write, set()

    async def failing_once(self: PartitionAssignment, group: int, owner: str, *rest: Any) -> Any:
        if not owner and group not in failed:
            failed.add(group)
            raise NoLeader
        return await write(self, group, owner, *rest)

    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        consumers = [Consumer(db)]
        await asyncio.sleep(1)
        consumers.append(Consumer(db))
        keys = [b"k%03d" % number for number in range(160)]
        for key in keys:
            cluster.write((key, b"x"))
            await asyncio.sleep(0.05)
        await asyncio.sleep(LEASE_S / 10)
        assert failed and sorted(key for each in consumers for key in each.handled) == keys
        for each in consumers:
            await each.stop()

    monkeypatch.setattr(PartitionAssignment, "_write", failing_once)
    play(scenario)


@pytest.mark.parametrize("seed", heavy_after(1, range(4)))
def test_a_consumer_that_is_cut_off_stops_before_its_successor_begins(seed: int) -> None:
    handled_at: dict[int, list[float]] = {1: [], 2: []}

    async def consume(near: int) -> None:
        async with cluster.async_client(near=near).watch(prefix="k", group="mailer") as events:
            async for _ in events:
                handled_at[near].append(cluster.now)
                await asyncio.sleep(0.1)

    async def scenario() -> None:
        consumers = [asyncio.create_task(consume(1))]
        await asyncio.sleep(2)
        await cluster.async_client(near=2).put_many({f"k{number:03}": b"x" for number in range(400)})
        await asyncio.sleep(1.5)
        cluster.partition([1])
        cut_at = cluster.now
        await asyncio.sleep(0.2 + seed * 0.7)
        consumers.append(asyncio.create_task(consume(2)))
        await asyncio.sleep(2.5 * LEASE_S)
        assert handled_at[1][-1] < handled_at[2][0] < cut_at + 1.5 * LEASE_S
        for each in consumers:
            each.cancel()
        await asyncio.gather(*consumers, return_exceptions=True)

    with SimCluster(3, seed=seed, partitions=1) as cluster:
        cluster.run(scenario())


def test_a_handler_that_never_awaits_lets_the_event_loop_run() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        async with db.watch(prefix="k", group="mailer") as events:
            for _ in range(3):
                cluster.write((KEYS[0], b"x"))
            await asyncio.sleep(1)
            for _ in range(3):
                turns: list[None] = []
                asyncio.get_running_loop().call_soon(turns.append, None)
                assert (await anext(events)).key == KEYS[0] and turns

    play(scenario)


def test_events_from_a_time_without_consumers_come_first() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        first = Consumer(db)
        await asyncio.sleep(1)
        await first.stop()
        for key in KEYS:
            cluster.write((key, b"x"))
        second = Consumer(db)
        await asyncio.sleep(1)
        assert sorted(second.handled) == KEYS
        await second.stop()

    play(scenario)


def test_partitions_of_a_dead_consumer_resume_at_its_last_handled_event() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        async with OtherClient(cluster.url, link=cluster.link) as other:
            dying = Consumer(other, slow_s=1.0)
            await asyncio.sleep(1)
            for key in KEYS:
                cluster.write((key, b"x"))
            await asyncio.sleep(5.5)
            before = list(dying.handled)
            assert 0 < len(before) < len(KEYS)
        bury(cluster)  # its client is gone without a word
        successor = Consumer(db)
        await asyncio.sleep(LEASE_S / 2)
        assert successor.handled == [], "it may still be there"
        await asyncio.sleep(2 * LEASE_S)
        assert set(before) | set(successor.handled) == set(KEYS)
        await successor.stop()

    play(scenario)


def test_an_event_whose_handling_failed_comes_again() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        with pytest.raises(ZeroDivisionError):
            async with db.watch("k", group="mailer") as events:
                cluster.write((b"k", b"1"))
                cluster.write((b"k", b"2"))
                await anext(events)
                await anext(events)
                raise ZeroDivisionError
        async with db.watch("k", group="mailer") as events:
            assert (await anext(events)).value == b"2"
            await events.confirm()
        async with db.watch("k", group="mailer") as events:
            cluster.write((b"k", b"3"))
            assert (await anext(events)).value == b"3"

    play(scenario)


def test_a_consumer_that_cannot_renew_its_leases_stops_before_others_take_over() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        async with db.watch("k", group="mailer") as events:
            cluster.write((b"k", b"1"))
            await anext(events)
            (claims,) = cluster.keyspaces[WATCH_GROUPS].partitions
            leader = cluster.nodes[cluster.partitions[claims.group].leader]
            leader.always = lambda call: None if call.group == claims.group else False
            waiting = asyncio.ensure_future(anext(events))
            await asyncio.sleep(3 * LEASE_S)
            cluster.write((b"k", b"2"))
            await asyncio.sleep(1)
            assert not waiting.done()
            leader.always = None
            cluster.publish()  # it responds again
            assert (await waiting).value == b"1", "that it was handled could not be written down"
            assert (await anext(events)).value == b"2"

    play(scenario)


def test_a_compacted_log_is_reported_as_an_event() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        async with db.watch("k", group="mailer"):
            pass
        cluster.write((b"k", b"1"))
        cluster.begins = dict.fromkeys(cluster.partitions, 1)
        async with db.watch("k", group="mailer", skip_gaps=True) as events:
            assert (await anext(events)).kind == EventKind.COMPACTED
            cluster.write((b"k", b"2"))
            assert (await anext(events)).value == b"2"

    play(scenario)


def test_consumers_share_a_snapshot_and_repeat_the_key_whose_handler_failed() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        for key in KEYS:
            cluster.write((key, b"old"))
        with pytest.raises(ZeroDivisionError):
            async with db.watch(prefix="k", group="mailer", snapshot=True) as events:
                await anext(events)
                raise ZeroDivisionError
        one = Consumer(db, slow_s=2)
        await asyncio.sleep(3)
        other = Consumer(db, slow_s=2)
        await asyncio.sleep(60)
        assert one.handled and other.handled and set(one.handled + other.handled) == set(KEYS)

    play(scenario)


def test_a_group_with_a_snapshot_gets_the_keys_again_after_a_gap() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        async with db.watch("k", group="mailer"):
            pass
        cluster.write((b"k", b"1"))
        cluster.begins = dict.fromkeys(cluster.partitions, 1)
        async with db.watch("k", group="mailer", snapshot=True, timeout=5) as events:
            assert [(await anext(events)).kind for _ in range(2)] == ["compacted", "snapshot"]

    play(scenario)


def test_a_group_needs_a_name() -> None:
    async def scenario(cluster: FeedCluster, db: AsyncClient) -> None:
        for wrong in ({"group": ""}, {"group": "a/b"}):
            with pytest.raises(InvalidRequest):
                db.watch(**wrong)  # type: ignore[arg-type]
        with pytest.raises(InvalidRequest, match="with"):
            await anext(db.watch(group="mailer"))  # a block could not be left

    play(scenario)
