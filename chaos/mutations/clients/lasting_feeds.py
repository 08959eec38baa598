"""Rules by which consumer groups and leaderless watches skip no event (`node/leaderless/retained_log.py`)."""

from collections.abc import Callable
from functools import partial

from chaos.mutations.patching import Rule, do_nothing, replace_with, wrap_with
from kvstore.client.aio.group_leases import PartitionAssignment
from kvstore.client.recipes.mirror_state import MirrorState
from kvstore.core.ids import Millis, PartitionId
from kvstore.data_model.change_feed import RecentWrites
from kvstore.node.feeds.reader_hold import ReaderHold
from kvstore.node.leaderless.retained_log import RetainedLog


async def _write_no_start(self: PartitionAssignment, partition_id: PartitionId) -> None:
    return


def _hold_nothing(self: ReaderHold, now: Millis, last: int) -> None:
    self.index = last


def _extend_to_the_end(last_of: Callable[..., int]) -> Callable[..., int]:
    return lambda self, log_id: -1 if last_of(self, log_id) < 0 else self.last


_rule = partial(Rule, mode="leaderless")

RULES = (
    _rule(
        "discarded-events-return",
        "A consumer that gets a partition back does not take the events that it had discarded for duplicates.",
        replace_with(RecentWrites, "forget", do_nothing),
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
