"""Writes the applied entries of all partitions of a group to disk.

`SharedState` creates a `GroupFlush`, and asks it for one slice after the other: the rows for one commit of the engine.
It flushes the changed partitions in turn, and finally writes the group's own meta row.

That row records that all partitions are on disk up to some index. The log may be cut there, and a restart applies the
entries from there on. A partition whose flush was complete before a crash is ahead of the group: it skips the entries
that its rows contain. The timestamp in the row is that of its index, not the latest one, because entries that are
applied again must find the time as it was.

A partition begins its own flush at its turn, or before it is used next. So no step works on all partitions.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import islice

from kvstore.core.ids import PartitionId
from kvstore.node.leader.rows.meta_rows import GroupMeta
from kvstore.node.leader.state.fast_paths import apply_buffered
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.node.leader.state.put_buffer import BufferedPuts
from kvstore.storage.engine import DiskBatch
from kvstore.storage.prefetch import Prefetcher

LOADED_PARTITIONS = 8
"""Partitions that wait for the disk together, so that small ones still share a slice."""
UNDIVIDED_ROWS = 100
"""A slice may get this many rows too many, so that a partition with few writes is flushed in one call."""


class GroupFlush:
    """One flush in progress, from the group's row `before` to `after`.

    `states` have writes in between, some of them in `puts`. These take `size_bytes` together.
    """

    def __init__(
        self,
        storage_id: int,
        before: GroupMeta,
        after: GroupMeta,
        states: dict[PartitionId, PartitionState],
        puts: dict[PartitionId, BufferedPuts],
        size_bytes: int,
        feed_start_of: Callable[[PartitionId], int],
    ) -> None:
        self._feed_start_of = feed_start_of
        self._storage_id = storage_id
        self._before = before
        self.after = after
        self._puts = puts
        self.partitions = frozenset(states)
        self.waiting = states
        """The partitions that have not begun their flush. They must not be used before `begin_partition`."""
        self._unfinished = deque(sorted(states.items()))  # the rows of adjacent partitions share pages
        self._in_slice: list[PartitionState] = []
        self.size_bytes = size_bytes
        """Approximate size of the writes of those partitions that are not on disk completely."""
        self.is_done = False
        """Whether the last slice was returned."""

    def begin_partition(self, partition: PartitionId) -> None:
        """Give a partition its puts from the group's buffer, advance it to `after`, and freeze its writes."""
        state = self.waiting.pop(partition)
        if partition in self._puts:
            apply_buffered(state, self._puts.pop(partition))
        state.advance(self.after.applied, self.after.timestamp, self.after.closed_timestamp)
        state.advance_flushed(self._before)
        state.begin_flush(self._before.timestamp)

    def next_slice(self, batch: DiskBatch, rows_max: int, free_bytes: int, prefetcher: Prefetcher) -> int:
        """Put the next rows into a batch. Return their number; 0 while they wait for the disk."""
        rows = 0
        while self._unfinished and rows < rows_max:
            partition, state = self._unfinished[0]
            count = max(rows_max - rows, min(rows_max, UNDIVIDED_ROWS))
            if not self._is_loaded(partition, state, prefetcher, count):
                # The rows of the next partitions are loaded meanwhile, too.
                for following in islice(self._unfinished, 1, LOADED_PARTITIONS):
                    self._is_loaded(*following, prefetcher, count)
                return rows

            feed_start = partial(self._feed_start_of, partition) if state.retains_feed else None
            rows += state.flusher.next_slice(batch, count, free_bytes, feed_start)
            if not self._in_slice or self._in_slice[-1] is not state:
                self._in_slice.append(state)
            if not state.flusher.has_slices:
                self._unfinished.popleft()
                if self._unfinished and prefetcher.is_cold:
                    self._unfinished[0][1].flusher.on_turn(prefetcher)

        if not self._unfinished:
            self.after.put(batch, self._storage_id)
            self.is_done = True
        return max(1, rows)

    def _is_loaded(self, partition: PartitionId, state: PartitionState, prefetcher: Prefetcher, rows_max: int) -> bool:
        """Begin a partition's flush if it has not begun. Return whether its next slice can be built from memory."""
        if partition in self.waiting:
            self.begin_partition(partition)
        return state.flusher.is_loaded(prefetcher, rows_max)

    def end_slice(self) -> None:
        """Handle that everything put so far is on disk."""
        for state in self._in_slice:
            size_bytes = state.rows.flushing.size_bytes
            if state.flusher.end_slice():
                self.size_bytes -= size_bytes
        self._in_slice = []
