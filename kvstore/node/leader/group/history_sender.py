"""Sends the recent writes of each partition after a snapshot, so that watches can continue on its receiver.

A follower requests a snapshot chunk by chunk, each with the *cursor* that the previous chunk has named. The sender of
the state passes its chunks through `follow`, which points the last one at this *history*; `read` serves these cursors.
"""

from collections.abc import Callable
from typing import NamedTuple

from kvstore.core.ids import NodeId, PartitionId, RaftGroupId
from kvstore.core.log_entries import LogPosition
from kvstore.node.replicas.raft_group import RaftGroup
from kvstore.node.snapshots.chunks import Chunk
from kvstore.node.snapshots.history import GROUP_BYTES_MAX, HISTORY_CURSOR, STATE_PER_HISTORY, HistoryReader, LogSpan
from kvstore.replication.raft.effects import SnapshotChunkRequest
from kvstore.storage.feed_archive import FeedArchive


class _History(NamedTuple):
    last_included: LogPosition
    prefix: bytes
    """Begins its cursors, so that chunks of two readers are never mixed."""
    reader: HistoryReader


class HistorySender:
    """The histories that the leader of a group is sending, to learners and to voters."""

    def __init__(
        self,
        group: RaftGroup,
        archive: FeedArchive,
        chunk_bytes: int,
        spans: Callable[[], dict[PartitionId, LogSpan]],
        oldest_cursors: Callable[[RaftGroupId], dict[PartitionId, int]],
    ) -> None:
        """`spans` returns where the log has each partition's writes, and `oldest_cursors` how far its watches are."""
        self._group = group
        self._archive = archive
        self._chunk_bytes = chunk_bytes
        self._spans = spans
        self._oldest_cursors = oldest_cursors
        self._histories: dict[NodeId, _History] = {}
        self._readers = 0

    def follow(self, peer: NodeId, chunk: Chunk, state_bytes: int | None) -> Chunk:
        """Let the history follow the last chunk of the state; without `state_bytes`, as much as the limits allow."""
        group = self._group
        log = self._group.raft.log
        history = self._histories.get(peer)
        if not chunk.done or chunk.last_included.index < log.start.index:
            return chunk
        if history is None or history.last_included != chunk.last_included or history.reader.has_begun:
            reader = HistoryReader(
                group.id,
                log,
                chunk.last_included.index,
                self._spans(),
                self._archive,
                self._chunk_bytes,
                state_bytes=STATE_PER_HISTORY * GROUP_BYTES_MAX if state_bytes is None else state_bytes,
                cursors=self._oldest_cursors(group.id),
            )
            self._readers += 1
            history = self._histories[peer] = _History(
                chunk.last_included, b"%b%d" % (HISTORY_CURSOR, self._readers), reader
            )
        return chunk._replace(next_cursor=history.prefix + b":0", done=False)

    def read(self, wanted: SnapshotChunkRequest) -> Chunk | None:
        """Return the requested chunk of the history; None if the request is for a chunk of the state.

        If the cursor is of an earlier transfer, the chunk ends the snapshot without a history.
        """
        if not wanted.cursor.startswith(HISTORY_CURSOR):
            return None
        assert wanted.last_included is not None, "a transfer that has a cursor has a last included entry"
        history = self._histories.get(wanted.peer)
        (prefix, _, number) = wanted.cursor.rpartition(b":")
        found = history.reader.chunk(int(number)) if history is not None and history.prefix == prefix else None
        data, is_last = found or (b"", True)
        return Chunk(wanted.last_included, wanted.cursor, data, b"%b:%d" % (prefix, int(number) + 1), is_last)

    def close(self, peer: NodeId) -> None:
        self._histories.pop(peer, None)
