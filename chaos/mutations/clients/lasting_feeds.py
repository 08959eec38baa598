"""Rules by which consumer groups and leaderless watches skip no event (`node/leaderless/retained_log.py`)."""

from collections.abc import Callable
from functools import partial
from typing import Any

from chaos.mutations.patching import Rule, do_nothing, replace_with, return_false, wrap_with
from kvstore.clocks.encoding import decode_context
from kvstore.core.ids import Millis, PartitionId
from kvstore.data_model.change_feed import Sources
from kvstore.data_model.merged_feeds import MergedFeeds
from kvstore.data_model.seen_writes import RecentWrites, SeenWrites
from kvstore.layers.groups.group_leases import PartitionAssignment
from kvstore.layers.mirrors import mirror
from kvstore.layers.mirrors.mirror_state import MirrorState
from kvstore.node.causal.reader_hold import ReaderHold
from kvstore.node.feeds.feed_copy import FeedCopies
from kvstore.node.feeds.leaderless_feed import ReplicaFeed
from kvstore.node.feeds.missed_writes import MissedWrites
from kvstore.node.feeds.multileader_feed import VectorFeed
from kvstore.node.leaderless.retained_log import RetainedLog


async def _write_no_start(self: PartitionAssignment, partition_id: PartitionId) -> None:
    return


def _hold_nothing(self: ReaderHold, now: Millis, last: int) -> None:
    self.index = last


def _extend_to_the_end(last_of: Callable[..., int]) -> Callable[..., int]:
    return lambda self, log_id: -1 if last_of(self, log_id) < 0 else self.last


def _deliver_only_the_first(to_deliver: Callable[..., list[Any]]) -> Callable[..., list[Any]]:
    return lambda *arguments, **options: to_deliver(*arguments, **options)[:1]


def _leave_out_the_present(additions: Callable[..., Any]) -> Callable[..., Any]:
    return lambda *arguments: (each for each in additions(*arguments) if min(decode_context(each.position)) < 0)


def _check_no_keys(keys_to_check: Callable[..., list[bytes]]) -> Callable[..., list[bytes]]:
    return lambda *arguments: keys_to_check(*arguments)[:0]


def _ignore_debts(pop_restartable: Callable[..., Any]) -> Callable[..., Any]:
    def pop(self: Sources, *arguments: object) -> Any:
        self._owing.clear()
        return pop_restartable(self, *arguments)

    return pop


_rule = partial(Rule, mode="leaderless")

RULES = (
    _rule(
        "discarded-events-return",
        "A consumer that gets a partition back does not take the events that it had discarded for duplicates.",
        replace_with(RecentWrites, "forget", do_nothing),
    ),
    _rule(
        "late-writes-are-delivered",
        "A watch delivers a write of one replica although another replica has already reported a later state.",
        replace_with(SeenWrites, "add", return_false),
    ),
    _rule(
        "late-writes-come-not-last",
        "After such a write, a watch delivers the later state again.",
        wrap_with(RecentWrites, "to_deliver", _deliver_only_the_first),
    ),
    _rule(
        "old-states-are-checked",
        "A watch reads the key of a state that may be older than one which it has delivered and forgotten.",
        wrap_with(MergedFeeds, "keys_to_check", _check_no_keys),
    ),
    _rule(
        "owing-sources-leave-a-gap",
        "A watch reports a gap if it loses a replica that has sent an old state, and not yet the later one.",
        wrap_with(Sources, "pop_restartable", _ignore_debts),
    ),
    _rule(
        "copies-have-missed-writes",
        "The copy of a kept feed also gets the writes that its source has missed, from the other replicas.",
        replace_with(FeedCopies, "_begin_search", return_false),
    ),
    _rule(
        "missed-writes-come-not-last",
        "In such a copy, the present state of its key follows each of these writes.",
        wrap_with(MissedWrites, "additions", _leave_out_the_present),
    ),
    _rule(
        "missed-writes-are-not-replayed",
        "A watch that has read these writes from another replica does not get them from the copy.",
        replace_with(ReplicaFeed, "_has_read_elsewhere", return_false),
    ),
    _rule(
        "lost-writes-have-events",
        "Every leader reports a write that has lost to a concurrent one, by last writer wins.",
        replace_with(VectorFeed, "_has_lost", return_false),
        mode="multileader",
    ),
    _rule(
        "mirrors-skip-late-writes",
        "A mirror does not show a write that arrives together with the later state of its key.",
        replace_with(mirror, "_is_replaced", return_false),
        mode="multileader",
    ),
    _rule(
        "group-begins-everywhere",
        "A new group has a position in every partition when its first consumer has joined.",
        replace_with(PartitionAssignment, "_write_start", _write_no_start),
    ),
    _rule(
        "mirror-drops-keys-after-a-gap",
        "After lost events, a mirror removes the keys that the new snapshot lacks.",
        replace_with(MirrorState, "end_snapshot", do_nothing),
    ),
    _rule(
        "readers-hold-the-log",
        "A replica keeps the entries of a bulk write until running watches and backups could read them.",
        replace_with(ReaderHold, "advance", _hold_nothing),
    ),
    _rule(
        "log-ids-end-at-restarts",
        "A replica on an older disk refuses the positions of entries that this disk has never had.",
        wrap_with(RetainedLog, "last_of", _extend_to_the_end),
    ),
)
