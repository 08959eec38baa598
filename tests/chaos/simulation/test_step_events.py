"""The grapevine tells each who waits what he waits for, once; and a step's effects are read rightly."""

from chaos.simulation.step_events import EventBus, StepEvent, events_in
from kvstore.core.ids import GroupId, Index, Millis, NodeId, Term
from kvstore.core.log_entries import Entry, HardState
from kvstore.node.effects import Effects
from kvstore.replication.raft.messages import Heartbeat, TimeoutNow
from kvstore.storage import entry_log, hard_state
from kvstore.storage.engine import Batch

A, B = NodeId("n1"), NodeId("n2")
GROUP = GroupId(7)


def test_news_goes_to_whom_it_is_for_and_once() -> None:
    vine, heard = EventBus(), []
    assert not vine.subscriptions
    vine.subscribe_once(lambda news: news.name == "x", heard.append)
    other = vine.subscribe_once(lambda news: True, lambda news: vine.cancel_all())
    assert vine.subscriptions
    vine.cancel(other)
    vine.publish(StepEvent("y", A, GROUP))
    assert heard == [] and vine.subscriptions
    vine.publish(StepEvent("x", A, GROUP))
    vine.publish(StepEvent("x", A, GROUP))
    assert heard == [StepEvent("x", A, GROUP)] and not vine.subscriptions


def test_who_is_forgotten_by_another_hears_nothing() -> None:
    vine, heard = EventBus(), []
    numbers: list[int] = []
    vine.subscribe_once(lambda news: True, lambda news: vine.cancel(numbers[0]))
    numbers.append(vine.subscribe_once(lambda news: True, heard.append))
    vine.publish(StepEvent("x", A, GROUP))
    assert heard == []


def test_a_step_is_read() -> None:
    batch = Batch()
    hard_state.put_hard_state(batch, GROUP, HardState(Term(3), B))
    entry_log.append(batch, GROUP, [Entry(Term(3), Index(5), b"p")], Index(5))
    beat = Heartbeat(Term(3), Index(4), Index(4), Millis(0))
    effects = Effects()
    effects.send, effects.batch = {B: [(GROUP, beat), (GROUP, TimeoutNow(Term(3)))]}, batch
    told = [news.name for news in events_in(effects, A)]
    assert told == [
        "heartbeat sent", "TimeoutNow sent", "hard state written", "vote granted", "entry appended",
    ]  # fmt: skip
    assert {news.group for news in events_in(effects, A)} == {GROUP}
    hard_state.put_hard_state(batch, GROUP, HardState(Term(4), A))
    assert "election started" in [news.name for news in events_in(effects, A)]
