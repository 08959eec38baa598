"""Rules of what sessions, change feeds and locks guarantee to a client."""

from collections.abc import Callable, Iterator
from typing import Any

from chaos.checkers.locks import Resource
from chaos.mutations.patching import Rule, replace_with, return_false, return_true, wrap_with
from chaos.workloads.lock import LOCK
from kvstore.client.aio import data_space
from kvstore.client.arguments.keys import WriteCondition
from kvstore.client.foundation.renewal import Renewal
from kvstore.client.routes import session_state
from kvstore.clocks.causality import Context
from kvstore.clocks.session_token import LOG
from kvstore.data_model.log_entries import Entry
from kvstore.layers.groups import group_watch
from kvstore.node.feeds.leader_feed import CountedChanges, LogFeed
from kvstore.node.feeds.multileader_feed import VectorFeed
from kvstore.node.leader.serving.reads import LeaderPartitionReads
from kvstore.node.multileader.partition import MultileaderPartition


def _drop_last_event(read: Callable[..., Iterator[CountedChanges]]) -> Callable[..., Iterator[CountedChanges]]:
    def broken(self: LogFeed, entry: Entry) -> Iterator[CountedChanges]:
        events = list(read(self, entry))
        return iter(events[:-1] if len(events) > 1 else events)

    return broken


def _ends_before_whole_entry(self: LogFeed, position: Context) -> bool:
    return position.get(LOG, 0) > self.end


async def _accept_any_keys(*_: object) -> None:
    pass


_FEED_RULES = (
    Rule("feeds-are-whole", "A watcher receives every write.", wrap_with(LogFeed, "_read", _drop_last_event)),
    Rule(
        "positions-never-go-back",
        "A leader answers no position within an entry that it has not applied.",
        replace_with(LogFeed, "ends_before", _ends_before_whole_entry),
    ),
    Rule(
        "groups-have-one-subscription",
        "A consumer group refuses a consumer that watches other keys than its first one.",
        replace_with(group_watch, "subscribe", _accept_any_keys),
    ),
    Rule(
        "events-have-their-own-values",
        "A multileader watch gets a put or a delete as it was written, although the key has changed since.",
        replace_with(VectorFeed, "_is_replaced_later", return_false),
    ),
    Rule(
        "lost-writes-come-not-last",
        "A multileader write that has lost on arrival is not the last event of its key.",
        replace_with(VectorFeed, "_is_replaced_later", return_true),
    ),
    Rule(
        "feeds-tell-what-happened",
        "A watcher receives no refused write.",
        replace_with(LogFeed, "_was_executed", return_true),
    ),
)


_SESSION_RULES = (
    Rule(
        "followers-have-come-so-far",
        "A follower serves a session only after it has applied all writes that the session has seen.",
        replace_with(LeaderPartitionReads, "_has_applied", return_true),
    ),
    Rule(
        "leaders-wait-for-sessions",
        "A multileader replica serves a session only after it has applied all writes that the session has seen.",
        replace_with(MultileaderPartition, "_defer_if_early", return_false),
        mode="multileader",
    ),
    Rule(
        "sessions-look-at-answers",
        "A session rejects a leaderless replica's response that lacks writes which the session has seen.",
        replace_with(session_state, "includes", return_true),
        mode="leaderless",
    ),
)


ConditionOf = Callable[..., WriteCondition]


def _take_held_lock(condition_of: ConditionOf) -> ConditionOf:
    def broken(route: Any, key: bytes, if_absent: bool = False, *others: Any) -> WriteCondition:
        return condition_of(route, key, if_absent and key != LOCK.encode(), *others)

    return broken


_LOCK_RULES = (
    Rule(
        "resources-check-fences",
        "The protected resource rejects writes of former lock holders after a later holder has written.",
        replace_with(Resource, "_is_stale", return_false),
        mode="transactions",
    ),
    Rule(
        "locks-are-taken-if-absent",
        "A lock is acquired only if it has no holder.",
        wrap_with(data_space, "write_condition_of", _take_held_lock),
        mode="transactions",
    ),
    Rule(
        "holders-read-the-clock",
        "The holder of a lease knows of its loss directly after a pause, before any timer has run.",
        replace_with(Renewal, "lost", property(lambda renewal: renewal._error is not None)),
    ),
)

RULES = (*_SESSION_RULES, *_FEED_RULES, *_LOCK_RULES)
