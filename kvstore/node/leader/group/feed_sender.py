"""Sends the recent writes of each partition after a snapshot, so that watches can continue on its receiver.

The sender of the state passes its chunks through `follow`, which points the cursor of the last one at these writes.
`read` serves the chunks that follow (`snapshots/inherited_feed.py`).
"""

from collections.abc import Callable
from typing import NamedTuple

from kvstore.core.ids import NodeId, PartitionId, RaftGroupId
from kvstore.data_model.log_entries import LogPosition
from kvstore.node.replicas.raft_group import RaftGroup
from kvstore.node.snapshots.chunks import Chunk
from kvstore.node.snapshots.inherited_feed import (
    FEED_CURSOR,
    GROUP_BYTES_MAX,
    STATE_TO_FEED_RATIO,
    InheritedFeedReader,
    LogSpan,
)
from kvstore.replication.raft.effects import SnapshotChunkRequest
from kvstore.storage.feed_archive import FeedArchive


class _Transfer(NamedTuple):
    last_included: LogPosition
    prefix: bytes
    """Begins its cursors, so that chunks of two readers are never mixed."""
    reader: InheritedFeedReader


class FeedSender:
    """The inherited feeds that the leader of a group is sending, to learners and to voters."""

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
        self._transfers: dict[NodeId, _Transfer] = {}
        self._readers = 0

    def follow(self, peer: NodeId, chunk: Chunk, state_bytes: int | None) -> Chunk:
        """Let the inherited feed follow the state's last chunk; without `state_bytes`, as much as the limits allow."""
        group = self._group
        log = self._group.raft.log
        transfer = self._transfers.get(peer)
        if not chunk.done or chunk.last_included.index < log.start.index:
            return chunk
        if transfer is None or transfer.last_included != chunk.last_included or transfer.reader.has_begun:
            reader = InheritedFeedReader(
                group.id,
                log,
                chunk.last_included.index,
                self._spans(),
                self._archive,
                self._chunk_bytes,
                state_bytes=STATE_TO_FEED_RATIO * GROUP_BYTES_MAX if state_bytes is None else state_bytes,
                cursors=self._oldest_cursors(group.id),
            )
            self._readers += 1
            transfer = self._transfers[peer] = _Transfer(
                chunk.last_included, b"%b%d" % (FEED_CURSOR, self._readers), reader
            )
        return chunk._replace(next_cursor=transfer.prefix + b":0", done=False)

    def read(self, wanted: SnapshotChunkRequest) -> Chunk | None:
        """Return the requested chunk of the inherited feed; None if the request is for a chunk of the state.

        If the cursor is of an earlier transfer, the chunk ends the snapshot without an inherited feed.
        """
        if not wanted.cursor.startswith(FEED_CURSOR):
            return None
        assert wanted.last_included is not None, "a transfer that has a cursor has a last included entry"
        transfer = self._transfers.get(wanted.peer)
        (prefix, _, number) = wanted.cursor.rpartition(b":")
        found = transfer.reader.chunk(int(number)) if transfer is not None and transfer.prefix == prefix else None
        data, is_last = found or (b"", True)
        return Chunk(wanted.last_included, wanted.cursor, data, b"%b:%d" % (prefix, int(number) + 1), is_last)

    def close(self, peer: NodeId) -> None:
        self._transfers.pop(peer, None)
