"""The events that watchers must receive, on constructed histories."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from chaos.checkers.excuses import Reason
from chaos.checkers.verdict import Answer
from chaos.history import Instant, Operation, Outcome
from chaos.runner.recording_client import Calls, RecordingClient
from chaos.runner.run_config import RunPlan
from chaos.workloads.watch import Watches, check
from chaos.workloads.workload import LEADER, LEADERLESS, WorkloadConfig
from kvstore.core.errors import FeedCompacted


def put(value: str, began: Instant, ended: Instant | None, key: str = "k") -> Operation:
    return Operation("c1", "put", key, value, None, began, ended, Outcome.OK if ended else Outcome.UNKNOWN)


def seen(value: str | None, at: Instant, watcher: str = "w1", key: str = "k") -> Operation:
    return Operation(watcher, "seen" if value else "gap", key if value else None, None, value, at, at, Outcome.OK)


LONG = put("long", 1, 9)
TWO_ORDERS = (*(seen(value, 3) for value in "ac"), *(seen(value, 3, "w2") for value in "ca"))
A, B, MAYBE = put("a", 1, 2), put("b", 3, 4), put("maybe", 3, None)


@pytest.mark.parametrize(
    "history, finding",
    [
        ((A, B, seen("a", 2), seen("b", 5)), ""),
        ((A, B, MAYBE, seen("a", 2), seen("b", 5), seen("maybe", 9)), ""),
        ((A, seen(None, 2.5), B, seen("b", 5)), ""),
        ((A, seen("a", 2), seen(None, 2.5), B, seen("b", 5)), ""),
        ((A, B), "no watcher has started"),
        ((Operation("w2", "watch", None, None, None, 0, 0, Outcome.OK), A, seen("a", 2)), "w2 never received: [1, 2]"),
        ((A, B, seen("b", 5), seen(None, 6)), "w1 never received: [1, 2]"),
        ((A, B, seen("a", 2)), "w1 never received: [3, 4]"),
        ((A, B, seen("b", 5), seen("a", 6)), "wrong order"),
        ((A, LONG, B, seen("b", 5), seen("long", 6), seen("a", 7)), "wrong order"),
        ((A, seen("a", 2), seen("a", 3)), "more than once"),
        ((A, seen("a", 2), seen("a", 3), seen(None, 4)), "more than once"),
        ((A, seen("a", 0.5)), "without a write"),
        ((A, seen("a", 2), seen("c", 3)), "without a write"),
        ((A, seen("a", 2, key="other")), "without a write"),
        ((A, put("c", 1, 2), *TWO_ORDERS), "disagree"),
    ],
)  # fmt: skip
def test_a_watcher_receives_every_write_in_order(history: tuple[Operation, ...], finding: str) -> None:
    if not finding:
        assert check(history, once=True).answer is Answer.VALID
        return
    assert finding in str(check(history, once=True))


@pytest.mark.parametrize("mode, answers", [(LEADER, {Answer.VALID, Answer.UNKNOWN}), (LEADERLESS, {Answer.VALID})])
def test_a_watcher_with_only_gaps_is_inconclusive_in_mode_leader(mode: str, answers: set[Answer]) -> None:
    history = (A, seen(None, 2.5), B, seen(None, 5))
    judgements = list(Watches(WorkloadConfig(mode, 3, Random(1))).check_history(history, lambda: False))
    assert {each.verdict.answer for each in judgements} == answers
    assert ("w1 missed events 2 times" in str(judgements[0].verdict)) == (mode == LEADER)


def test_a_gap_without_a_lost_feed_is_a_violation():
    watches = Watches(WorkloadConfig(LEADERLESS, 3, Random(1), may_lose_feeds=False))
    judgements = watches.check_history((A, seen(None, 2.5)), lambda: False)
    assert Answer.INVALID in {each.verdict.answer for each in judgements}


def test_events_that_a_gap_has_cost_are_counted():
    (excused,) = check((A, seen("a", 2), B, seen(None, 5)), once=False).excused
    assert excused == (Reason.WATCH_GAP, f"w1: {B}")


class Forgetful:
    """A store that takes writes, and drops their events on request."""

    def __init__(self) -> None:
        self.forgets = asyncio.Event()

    def keyspace(self, name: str) -> Any:
        return self

    async def write(self, key: str, value: bytes) -> Any:
        return SimpleNamespace(receipt=None)

    @asynccontextmanager
    async def watch(self, prefix) -> AsyncIterator[Any]:
        yield self.events()

    async def events(self) -> AsyncIterator[Any]:
        await self.forgets.wait()
        self.forgets.clear()
        raise FeedCompacted("what came before is not known any more")
        yield


async def test_writes_before_a_gap_are_not_awaited() -> None:
    """A watcher need not receive writes from before its restart: each reader waited half a minute for that."""
    store: Any = Forgetful()
    watching, ready = Watches(WorkloadConfig(LEADERLESS, 3, Random(1))), asyncio.Event()
    watcher, writer = (RecordingClient(name, store, "default", Random(1), Calls(lambda: 0.0)) for name in ("w1", "c1"))
    attending = asyncio.create_task(watching.run_in_background(watcher, ready.set))
    await ready.wait()
    await watching.turn(writer)
    ready.clear()
    store.forgets.set()
    await ready.wait()
    async with asyncio.timeout(1):
        await watching.finish(writer)
    attending.cancel()


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
@pytest.mark.parametrize(
    "faults, injected, writes, is_excused",
    [
        ("all", "kill", 40, False),
        ("all", "wipe", 2, False),
        ("all", "damage", 2, True),
        ("kill,small-limits", "kill", 2, False),
        ("kill,small-limits", "kill", 40, True),
    ],
)
def test_a_gap_is_excused_only_if_the_run_can_have_cut_the_logs(mode, faults, injected, writes, is_excused):
    plan = RunPlan("sim", mode, "watch", faults, seconds=1, seed=1, nodes=3)
    config = WorkloadConfig(mode, 3, Random(1), has_short_logs="small-limits" in faults)
    puts = [Operation("c1", "put", f"w{at}", f"v{at}", None, at, at + 1, Outcome.OK) for at in range(writes)]
    history = [*puts, Operation("w1", "gap", None, None, None, 50, 50, Outcome.OK)]
    results = Watches(plan.with_feed_limits(config, {injected})).check_history(history, lambda: False)
    assert all(each.verdict.answer is Answer.VALID for each in results) == is_excused
