"""Lets the partitions of a group take turns at deleting their outdated rows: old versions and expired values.

The node's periodic clean-up calls this through `SharedState.reclaim`. A group may have thousands of partitions, so one
call serves only a few. On a full disk it asks for `everything`, which includes history that is not outdated yet.

Rows age by the timestamps of log entries, not by a clock. So the result tells an idle leader whether to propose an
entry without writes.
"""

from collections import deque
from collections.abc import Callable, Iterator
from itertools import islice

from kvstore.core.ids import Index, Millis, PartitionId
from kvstore.node.leader.rows.reclaimer import COLLECTED_BYTES_MIN, COLLECTED_ROWS_MIN
from kvstore.node.leader.state.carried_partitions import CarriedPartitions
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import HISTORY, meta_key

RECLAIMED_BYTES_MAX = 32 << 20
"""A step takes no further partition when it has read this much of outdated rows."""
RECLAIMED_AT_ONCE = 8
"""Partitions whose outdated rows one call of `reclaim` removes."""
RECLAIMED_AT_ONCE_IF_FULL = 256
"""The same on a full disk. It takes 2 ms if they have no such rows."""


class GroupReclaimer:
    """Remembers whose turn it is."""

    def __init__(self, partitions: CarriedPartitions) -> None:
        self._partitions = partitions
        self._to_reclaim: deque[PartitionId] = deque()
        self._with_many_outdated: dict[PartitionId, None] = {}
        """Partitions whose last turn has ended at a limit, or had to wait for the disk."""

    def reclaim(
        self,
        batch: DiskBatch,
        applied: Index,
        state_of: Callable[[PartitionId], PartitionState | None],
        *,
        everything: bool,
        wall: Millis | None,
    ) -> bool:
        """Serve the next few partitions. Return whether an entry with the time `wall` would outdate more rows.

        With `everything` they are more, and each keeps its turn as long as it has rows to remove. Otherwise those
        with many such rows get further turns, so that they do not wait for thousands of partitions without any.

        `applied` is the group's last applied entry. `state_of` opens a state if needed; None means that it is damaged.
        """
        count = RECLAIMED_AT_ONCE_IF_FULL if everything else RECLAIMED_AT_ONCE
        if not self._to_reclaim or (everything and len(self._partitions.rows) <= count):
            self._to_reclaim = deque(self._partitions.rows)

        waits_for_time = False
        unfinished = []
        bytes_left = RECLAIMED_BYTES_MAX
        for partition in self._reclaim_turns(count):
            # The partition may have been dropped by now, or another group may have taken its rows.
            if not self._partitions.is_here(partition, applied):
                continue
            # A partition without old versions is not opened just for this.
            if partition not in self._partitions.states and not self._partitions.has_rows(partition, HISTORY):
                continue
            state = state_of(partition)
            if state is None:
                continue

            # Age is measured by the time of the rows on disk. A partition without writes is in no flush, so it takes
            # that time from the group's last flush.
            state.advance_flushed(self._partitions.flushed)

            # `is_loaded` also begins to load missing rows in the background, so that this step does not wait for the
            # disk. On a full disk the rows are read at once.
            if not (everything or state.reclaimer.is_loaded()):
                self._with_many_outdated[partition] = None  # its rows are being loaded for its next turn
                continue

            operations_before = len(batch.operations)
            bytes_before = state.reclaimer.collected_bytes
            waits_for_time |= state.reclaim(batch, everything=everything, wall=wall)
            added = batch.operations[operations_before:]
            read_bytes = state.reclaimer.collected_bytes - bytes_before

            # The meta row may change although no row was removed.
            meta = meta_key(state.storage_id)
            if everything and any(key != meta for key, _, _ in added):
                unfinished.append(partition)
            elif len(added) >= COLLECTED_ROWS_MIN or read_bytes >= COLLECTED_BYTES_MIN:
                self._with_many_outdated[partition] = None

            bytes_left -= read_bytes
            if bytes_left <= 0:
                break

        self._to_reclaim.extendleft(unfinished)
        return waits_for_time

    def _reclaim_turns(self, count: int) -> Iterator[PartitionId]:
        """Yield the next partitions, and then some with many outdated rows. Those not taken keep their turn."""
        further = dict.fromkeys(islice(self._with_many_outdated, RECLAIMED_AT_ONCE))
        for _ in range(min(count, len(self._to_reclaim))):
            if (partition := self._to_reclaim.popleft()) not in further:
                yield partition
        for partition in further:
            del self._with_many_outdated[partition]
            yield partition
