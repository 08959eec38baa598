"""The time up to which each partition of a `PartitionWatch` is handled. A hold needs the feed only from then on.

Positions cannot be compared between replicas, but times can. A response that reaches the end of a feed has everything
that was logged before its request was sent. So a watch that never reaches the end holds more than it needs.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass, field

from kvstore.core.ids import PartitionId
from kvstore.data_model.change_feed import Source


@dataclass(slots=True)
class _Partition:
    handled_ms: int
    taken_ms: int
    asked_ms: dict[Source, int] = field(default_factory=dict)
    """A time before the pending request to each source."""
    received_ms: dict[Source, int] = field(default_factory=dict)


class FeedProgress:
    """All times are by the clock of the cluster. `now_ms` may be outdated, but never ahead."""

    def __init__(self) -> None:
        self._partitions: dict[PartitionId, _Partition] = {}
        self._unhandled: set[PartitionId] = set()
        """Partitions that have reached an end since all events were last handled."""

    def add(self, partition_id: PartitionId, handled_ms: int, now_ms: int) -> None:
        self._partitions[partition_id] = _Partition(handled_ms, now_ms)

    def remove(self, partition_ids: Collection[PartitionId]) -> None:
        for partition_id in partition_ids:
            self._partitions.pop(partition_id, None)
            self._unhandled.discard(partition_id)

    def on_response(self, source: Source, now_ms: int, *, is_at_end: bool) -> None:
        partition_id, _ = source
        partition = self._partitions[partition_id]
        if is_at_end:
            partition.received_ms[source] = partition.asked_ms.get(source, partition.taken_ms)
            self._unhandled.add(partition_id)
        partition.asked_ms[source] = now_ms

    def on_all_handled(self, sources_of: Callable[[PartitionId], list[Source]]) -> None:
        """A leaderless partition is read as far as all its replicas are, because any may be the last one left."""
        while self._unhandled:
            partition_id = self._unhandled.pop()
            partition = self._partitions[partition_id]
            received_ms = min((partition.received_ms.get(each, 0) for each in sources_of(partition_id)), default=0)
            partition.handled_ms = max(partition.handled_ms, received_ms)

    def handled_ms(self) -> dict[PartitionId, int]:
        return {partition_id: each.handled_ms for partition_id, each in self._partitions.items()}
