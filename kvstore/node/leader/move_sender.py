"""What the leader of a group sends to its new replicas (`storage/move_snapshots.py`): when, and how much so far."""

from typing import TYPE_CHECKING, Final, NamedTuple

from kvstore.core.ids import Index, Millis, NodeId
from kvstore.core.log_entries import LogPosition
from kvstore.node.step_output import StepOutput
from kvstore.node.storage.move_snapshots import HISTORY_CURSOR, HistoryReader, MoveThrottle
from kvstore.node.storage.snapshot_transfer import Part
from kvstore.placement.replica_change import ReplicaChange
from kvstore.replication.raft.effects import SnapshotChunkRequest

if TYPE_CHECKING:
    from kvstore.node.leader.partition_group import PartitionGroup

REPLAYED_BYTES_MAX: Final = 1 << 20
"""A new replica gets a log up to this size from its first entry on. Otherwise it gets a snapshot."""


class _History(NamedTuple):
    mark: LogPosition
    prefix: bytes
    """Begins its cursors, so that parts of two readers are never mixed."""
    reader: HistoryReader


class MoveSender:
    """Delays the chunks for learners as the throttle requires, and appends the history to their snapshots."""

    def __init__(self, group: "PartitionGroup", throttle: MoveThrottle, chunk_bytes: int) -> None:
        self._group, self._raft, self._throttle = group, group.raft, throttle
        self._next_chunk_at: dict[NodeId, float] = {}
        self.delayed: dict[NodeId, SnapshotChunkRequest] = {}
        self._histories: dict[NodeId, _History] = {}
        self.chunk_bytes, self._readers = throttle.chunk_bytes(chunk_bytes), 0
        self._change = 0
        self._copied_bytes = 0
        """What this replica has sent to the learners of that change."""
        self._copied_upto: dict[NodeId, Index] = {}
        """Up to which entry that includes the log of each."""

    def prepare(self, out: StepOutput, change: ReplicaChange) -> bool:
        """Before the learners are logged: cut the first entry off a long log, because entries are not throttled.

        Return False while that has to wait for a flush.
        """
        if self._change != change.number:
            self._change, self._copied_bytes, self._copied_upto = change.number, 0, {}
        log, state = self._raft.log, self._group.state
        if log.start.index or change.is_last_step or not change.arriving:
            return True
        if sum(len(entry.payload) for entry in log.entries) <= REPLAYED_BYTES_MAX:
            return True
        if state is not None and state.flushed.index:
            self._group.compaction.cut(out, Index(1))
        return bool(log.start.index)

    def delays(self, now: Millis, wanted: SnapshotChunkRequest) -> bool:
        """Keep a request that has to wait for the throttle. Return whether it does."""
        self.delayed.pop(wanted.peer, None)
        if now < self._next_chunk_at.get(wanted.peer, 0):
            self.delayed[wanted.peer] = wanted
        return wanted.peer in self.delayed

    def history_part(self, wanted: SnapshotChunkRequest) -> Part:
        """Return the requested part of the history. If it is of an earlier transfer, end the snapshot without any."""
        assert wanted.mark is not None, "a transfer that has a cursor has a mark"
        history, (prefix, _, number) = self._histories.get(wanted.peer), wanted.cursor.rpartition(b":")
        found = history.reader.part(int(number)) if history is not None and history.prefix == prefix else None
        data, is_last = found or (b"", True)
        return Part(wanted.mark, wanted.cursor, data, b"%b:%d" % (prefix, int(number) + 1), is_last)

    def with_history(self, peer: NodeId, part: Part) -> Part:
        """Let the history follow the last part of the state."""
        group, log, history = self._group, self._raft.log, self._histories.get(peer)
        if not part.done or part.mark.index < log.start.index:
            return part
        if history is None or history.mark != part.mark or history.reader.has_begun:
            entries = log.between(log.start.index, part.mark.index)
            reader = HistoryReader(group.group, entries, group.log_spans(), group.archive, self.chunk_bytes)
            self._readers += 1
            history = self._histories[peer] = _History(part.mark, b"%b%d" % (HISTORY_CURSOR, self._readers), reader)
        return part._replace(next_cursor=history.prefix + b":0", done=False)

    def on_sent(self, now: Millis, peer: NodeId, part: Part) -> None:
        self._next_chunk_at[peer] = self._throttle.charge(now, len(part.data))
        self._copied_bytes += len(part.data)
        self._copied_upto[peer] = part.mark.index

    def close(self, peer: NodeId) -> None:
        self.delayed.pop(peer, None)
        self._histories.pop(peer, None)

    def copied_bytes(self, change: ReplicaChange) -> int:
        """Return the size of the snapshots and entries that this replica has sent until the learners caught up."""
        log = self._raft.log
        for each in self._raft.followers() if not change.is_last_step else ():
            after = max(log.start.index, self._copied_upto.get(each.peer, log.start.index))
            if each.peer in change.arriving and each.match > after:
                self._copied_bytes += sum(len(entry.payload) for entry in log.between(after, each.match))
                self._copied_upto[each.peer] = each.match
        return self._copied_bytes
