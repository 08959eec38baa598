"""Rules by which watches and consumer groups continue after a split (`node/feeds/split_feeds.py`)."""

from collections.abc import Callable
from functools import partial
from typing import Any

from chaos.mutations.patching import Rule, replace_with, wrap_with
from kvstore.data_model.change_feed import Cursor
from kvstore.layers.groups.group_leases import PartitionAssignment
from kvstore.node.feeds.causal_feeds import CausalFeed
from kvstore.node.feeds.split_feeds import FeedDivision


def _without_changes(original: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, batches: original(self, [batch._replace(records=[]) for batch in batches])


def _begin_at_the_present(original: Callable[..., Cursor]) -> Callable[..., Cursor]:
    def inherited_by(*args: Any) -> Cursor:
        cursor = original(*args)
        return cursor._replace(positions=dict.fromkeys(cursor.positions, b""))

    return inherited_by


def _begin_with_the_log(original: Callable[..., Any]) -> Callable[..., Any]:
    def inherited_after(feed: CausalFeed[Any], position: dict[int, int]) -> Any:
        if feed.partition.keyspace.ancestors and feed.usable_inherited_feed() is None:
            return feed._log_after(feed._complete_after, 0)
        return original(feed, position)

    return inherited_after


async def _no_rows(*args: Any) -> dict[int, Any]:
    return {}


_rule = partial(Rule, mode="multileader")

RULES = (
    _rule(
        "child-inherits-the-feed",
        "A child that accepts a position of its parent has all later changes of its keys.",
        wrap_with(FeedDivision, "_divide", _without_changes),
    ),
    _rule(
        "child-refuses-unknown-positions",
        "A child without the end of its parent's feed answers a position within it with FeedCompacted.",
        wrap_with(CausalFeed, "_inherited_after", _begin_with_the_log),
    ),
    _rule(
        "watch-inherits-positions",
        "After a split, a watch reads each child from its position in the parent.",
        wrap_with(Cursor, "inherited_by", _begin_at_the_present),
    ),
    _rule(
        "group-inherits-positions",
        "After a split, a consumer group reads each child from its stored position in the parent.",
        replace_with(PartitionAssignment, "_inherited_rows", _no_rows),
    ),
)
