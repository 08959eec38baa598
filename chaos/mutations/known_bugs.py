"""Rules whose absence was a bug in another store."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final

import msgspec

from chaos.mutations.patching import Rule, replace_with, wrap_with
from kvstore.clocks.encoding import encode_context
from kvstore.clocks.session_token import LOG, decode_position
from kvstore.core.errors import Corruption, FeedCompacted
from kvstore.core.ids import Index, PartitionId, ReplicaSetId
from kvstore.data_model.log_entries import Entry
from kvstore.layers.coordination.lock import AsyncLock
from kvstore.node.feeds import leader_feed
from kvstore.node.feeds.watchers import Feeds
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.step.requests import FeedRequest
from kvstore.storage import entry_log
from kvstore.storage.engine import Reader

Function = Callable[..., Any]


def _skip_the_last_compacted_entry(writes_after: Function) -> Function:
    def broken(group: Any, partition: PartitionId, position: int) -> Iterator[Any]:
        try:
            yield from writes_after(group, partition, position)
        except FeedCompacted:
            yield from writes_after(group, partition, position + 1)

    return broken


def _begin_future_cursors_now(on_request: Function) -> Function:
    def broken(self: Feeds, out: Any, request_id: int, request: FeedRequest, partition: Any, *others: Any) -> None:
        if isinstance(partition, LeaderPartition) and partition.state is not None and request.after:
            end = partition.state.applied.index
            if decode_position(request.after).get(LOG, 0) > end:
                request = msgspec.structs.replace(request, after=encode_context({LOG: end}))
        on_request(self, out, request_id, request, partition, *others)

    return broken


async def _renew_unconditionally(self: AsyncLock, caller: object, timeout: float | str | None) -> None:
    key = self._latest.key
    key.version = await key.create(timeout, if_absent=False)


def _end_the_log_at_damage(load: Function) -> Function:
    def broken(
        reader: Reader, replica_set_id: ReplicaSetId, after: Index, count: int | None = None, bytes_max: float = 0
    ) -> list[Entry]:
        entries: list[Entry] = []
        with suppress(Corruption):
            while len(entries) != count and (found := load(reader, replica_set_id, after + len(entries), 1)):
                entries += found
        return entries

    return broken


RULES: Final = (
    Rule(
        "compaction-point-is-exact",
        "A watch is refused if even one entry after its cursor was compacted.",
        wrap_with(leader_feed, "archived_writes_after", _skip_the_last_compacted_entry),
    ),
    Rule(
        "future-cursors-are-refused",
        "A watch whose cursor is ahead of the log is refused, and receives no changes from before its cursor.",
        wrap_with(Feeds, "on_request", _begin_future_cursors_now),
    ),
    Rule(
        "renewals-are-conditional",
        "A lock is renewed only if it has not expired or been deleted.",
        replace_with(AsyncLock, "_renew", _renew_unconditionally),
        mode="transactions",
    ),
    Rule(
        "damaged-logs-recover",
        "A replica with a damaged log entry does not vote with the part of its log before the damage.",
        wrap_with(entry_log, "load", _end_the_log_at_damage),
    ),
)
