"""Rules by which a consumer group gets every event, or an error."""

from collections.abc import Awaitable, Callable
from typing import Any

from chaos.mutations.patching import Rule, replace_with, wrap_with
from kvstore.client.backup import predecessor
from kvstore.client.foundation.feed_progress import FeedProgress
from kvstore.client.foundation.feeds import Feed
from kvstore.client.foundation.partition_watch import PartitionWatch
from kvstore.data_model.change_feed import Source
from kvstore.layers.groups.group_watch import AsyncGroupWatch
from kvstore.node.feeds import group_holds
from kvstore.node.leader.group import shared_group


async def _hold_nothing(*_: object) -> None:
    pass


def _count_as_handled(on_response: Callable[..., None]) -> Callable[..., None]:
    def broken(self: FeedProgress, source: Source, now_ms: int, *, is_at_end: bool) -> None:
        for _ in range(2):
            on_response(self, source, now_ms + 60_000, is_at_end=is_at_end)
        self.on_all_handled(lambda _: [source])

    return broken


def _mark_no_restore(store: Callable[..., Awaitable[None]]) -> Callable[..., Awaitable[None]]:
    return lambda *arguments, is_restore: store(*arguments, is_restore=False)


def _confirm_at_once(next_batch: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
    async def broken(self: PartitionWatch[Any], size: int) -> Any:
        batch = await next_batch(self, size)
        self.mark_handled()
        return batch

    return broken


def _confirm_first(leave: Callable[..., Awaitable[None]]) -> Callable[..., Awaitable[None]]:
    async def broken(self: AsyncGroupWatch[Any], kind: object, error: object, traceback: object) -> None:
        self.mark_handled()
        await leave(self, kind, error, traceback)

    return broken


RULES = (
    Rule(
        "groups-hold-the-feed",
        "A keyspace keeps its feed until its slowest consumer group has read it.",
        replace_with(group_holds, "slowest_group", lambda keyspace, groups, wall_ms: None),
    ),
    Rule(
        "groups-hold-expirations",
        "A keyspace keeps the expired values that a consumer group has not been told of.",
        replace_with(shared_group, "expirations_held_from", lambda group, partition: None),
    ),
    Rule(
        "new-groups-hold-at-once",
        "A new group has the feed held before it stores a position.",
        replace_with(Feed, "hold", _hold_nothing),
    ),
    Rule(
        "holds-follow-handled-events",
        "A consumer releases only the part of the feed whose events it has handled.",
        wrap_with(FeedProgress, "on_response", _count_as_handled),
    ),
    Rule(
        "groups-stop-at-gaps",
        "A group passes a gap only with a snapshot, or if its user skips it.",
        replace_with(AsyncGroupWatch, "_passes_gaps", property(lambda self: True)),
    ),
    Rule(
        "restores-are-gaps",
        "A group raises an error if a restore may have undone writes.",
        wrap_with(predecessor, "store_group_starts", _mark_no_restore),
    ),
    Rule(
        "batches-are-confirmed-whole",
        "A batch of events counts as handled only when the next one is requested.",
        wrap_with(PartitionWatch, "_next_batch", _confirm_at_once),
    ),
    Rule(
        "leaving-confirms-nothing",
        "A consumer that leaves its block gets its last event or batch again.",
        wrap_with(AsyncGroupWatch, "__aexit__", _confirm_first),
    ),
)
