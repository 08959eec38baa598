"""The flush of a Raft group that carries many partitions.

It writes the partitions that were changed, one after the other, and finally the group's own row:

    row m(data of the group) := record(term, index, stamp, closed timestamp, last opened partition, last adoption)

It says that all partitions are on disk up to this index. The log may be cut there, and a restart applies the entries
from there on. A partition whose flush was complete before a crash is ahead of the group: it skips the entries that its
rows contain. The stamp in the row is that of its index, not the latest one, because entries that are applied again must
find the time as it was.

A partition begins its own flush at its turn, or before it is used next. So no step works on all partitions.
"""

from collections import deque
from struct import Struct
from typing import NamedTuple

from kvstore.core.checksummed import seal, unseal
from kvstore.core.ids import GroupId
from kvstore.core.log_entries import LOG_START, LogPosition
from kvstore.node.leader.memtable import BufferedPuts
from kvstore.node.leader.state_machine import PartitionState
from kvstore.storage.engine import Batch, Reader
from kvstore.storage.keys import meta_key

UNDIVIDED_ROWS = 100
"""A slice may get this many rows too many, so that a partition with few writes is flushed in one call."""
_META = Struct(">QQQQQQ")


class GroupMeta(NamedTuple):
    """The group's own row. It begins like that of a partition, so `flush.load_meta` reads its position and stamp."""

    applied: LogPosition = LOG_START
    stamp: int = 0
    """The stamp after all writes up to there."""
    closed_timestamp: int = 0
    opened: int = 0
    """The largest number of a partition that was opened or adopted up to there."""
    adopted: int = 0
    """The number of the last hand-over to this group."""

    def put(self, batch: Batch, data: int) -> None:
        batch.put(meta_key(data), seal(_META.pack(*self.applied, *self[1:])))


def load_group_meta(reader: Reader, data: int) -> GroupMeta:
    """Raises Corruption."""
    record = reader.get(meta_key(data))
    if record is None:
        return GroupMeta()
    term, index, *rest = _META.unpack(unseal(record, "state meta of the group"))
    return GroupMeta(LogPosition(term, index), *rest)


class GroupFlush:
    """One flush in progress, from the group's row `before` to `after`.

    `states` have writes in between, some of them in `puts`. These take `size_bytes` together.
    """

    def __init__(
        self,
        data: int,
        before: GroupMeta,
        after: GroupMeta,
        states: dict[GroupId, PartitionState],
        puts: dict[GroupId, BufferedPuts],
        size_bytes: int,
    ) -> None:
        self._data, self._before, self.after, self._puts = data, before, after, puts
        self.waiting = states
        """The partitions that have not begun their flush. They must not be used before `begin_partition`."""
        self._unfinished = deque(sorted(states.items()))  # the rows of adjacent partitions share pages
        self._in_slice: list[PartitionState] = []
        self.size_bytes = size_bytes
        """Approximate size of the writes of those partitions that are not on disk completely."""
        self.is_done = False
        """Whether the last slice was returned."""

    def begin_partition(self, partition: GroupId) -> None:
        state = self.waiting.pop(partition)
        if partition in self._puts:
            state.apply_buffered(self._puts.pop(partition))
        state.advance(*self.after[:3])
        state.advance_flushed(*self._before[:3])
        state.begin_flush()

    def next_slice(self, batch: Batch, rows_max: int, free_bytes: int) -> int:
        """Put the next rows into a batch. Return their number, at least 1."""
        rows = 0
        while self._unfinished and rows < rows_max:
            partition, state = self._unfinished[0]
            if partition in self.waiting:
                self.begin_partition(partition)
            rows += state.flush_slice(batch, max(rows_max - rows, min(rows_max, UNDIVIDED_ROWS)), free_bytes)
            if not self._in_slice or self._in_slice[-1] is not state:
                self._in_slice.append(state)
            if not state.has_slices:
                self._unfinished.popleft()
        if not self._unfinished:
            self.after.put(batch, self._data)
            self.is_done = True
        return max(1, rows)

    def end_slice(self) -> None:
        """Handle that everything put so far is on disk."""
        for state in self._in_slice:
            size_bytes = state.flushing_bytes
            if state.end_slice():
                self.size_bytes -= size_bytes
        self._in_slice = []
