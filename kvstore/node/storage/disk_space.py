"""Measures how much more data the disk of a node can take, and refuses writes that it cannot.

On a full disk, requests of clients are refused at admission, except those that free space. Peers still send what other
nodes have accepted, and it is stored in the disk's reserve. Half of the reserve is kept for what frees space (deletes,
compaction) and for votes: when the other half is used up, messages with more data (`needs_disk_space`) are dropped,
like messages that the network loses. Their senders repeat them, and the node catches up once there is space. Meanwhile
a group continues if it has a majority without this replica.

Replicas drop them in the same way while too many applied writes wait in memory. So a replica that catches up, or has a
slow disk, gets data only as fast as it flushes it.
"""

from typing import TYPE_CHECKING, Final

from kvstore.core.causality import decode
from kvstore.core.errors import KvError, Overloaded, StorageFull
from kvstore.core.ids import GroupId, KeyspaceId
from kvstore.core.log_entries import Entry, batches_of
from kvstore.core.transaction_messages import decode_logged
from kvstore.core.watch_groups import quota_of
from kvstore.node.effects import PeerMessage
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.placement.keyspace_table import Place
from kvstore.replication.leaderless.messages import PageFetched, Pulled, Repair, Store
from kvstore.replication.multileader.messages import Commits, StateFetched
from kvstore.replication.raft.messages import AppendRequest

if TYPE_CHECKING:
    from kvstore.node.node import Node
    from kvstore.node.replicas.replica_factory import Host

UNLIMITED: Final = 1 << 60
NEARLY_FULL_BYTES: Final = 64 << 20
WRITES_PER_BYTE: Final = 2
"""Each byte is written twice: in its log entry and as a row."""


class DiskSpace:
    """The node measures it at each heartbeat, and before a write that may not fit."""

    def __init__(self, node: "Node") -> None:
        self._node = node
        self.is_full = False
        """Whether the disk's limit is reached: only requests that free space are accepted."""
        self.free_bytes = self.unflushed_bytes_left = UNLIMITED
        """Bytes that the disk can still take, and bytes that may wait for it in memory."""
        self.exceeds_unflushed_limit = False
        self.dropped_for_flush = 0
        """Messages of peers that were dropped for that reason."""
        self._can_allocate = True
        """Whether the disk had all the space that was last asked for."""
        self.is_reserve_low = False
        """Whether the reserve, from which deletes are stored on a full disk, is nearly used up."""
        self.was_short = False
        """Whether a write was refused for lack of space since the last `reclaim`."""
        self.quota_used_bytes: dict[KeyspaceId, int] = {}
        """The sizes of the keyspaces that have a quota (`quota_meter.py`)."""

    def measure(self, more_bytes: int = 0) -> None:
        """Update the figures, and allocate space for the rows in memory that still have to be written and for
        `more_bytes`. Other programs may fill the disk at any time, but not take this space.
        """
        node = self._node
        engine, flusher = node.engine, node.flush_scheduler
        free_bytes = engine.free_bytes()
        waiting_bytes, flushing_bytes = flusher.unflushed_bytes(node.replicas)
        may_wait_bytes = flusher.may_wait_bytes(waiting_bytes, flushing_bytes, more_bytes)
        # small rows take up to about twice their size in the pages of a B-tree
        accepted_bytes = 2 * (waiting_bytes + flushing_bytes)
        # `more_bytes` are those of an open request
        accepted_bytes += WRITES_PER_BYTE * max(0, node.open_requests.bytes_open - more_bytes)
        wanted_bytes = accepted_bytes + WRITES_PER_BYTE * more_bytes
        allocated_bytes = engine.allocate(wanted_bytes)
        self._can_allocate = allocated_bytes >= wanted_bytes
        self.free_bytes = free_bytes if self._can_allocate else min(free_bytes, allocated_bytes)
        self.is_full = engine.is_full()
        self.unflushed_bytes_left = min(may_wait_bytes, (allocated_bytes - accepted_bytes) // WRITES_PER_BYTE)
        self.exceeds_unflushed_limit = may_wait_bytes < 0
        self.is_reserve_low = self.is_full and engine.is_exhausted(accepted_bytes, share_left=4)
        flusher.on_capacity(waiting_bytes, self.free_bytes)

    def allocate_for(self, size_bytes: int) -> None:
        """Allocate disk space for a write, or for entries of other nodes, if more is needed and there may be some."""
        if size_bytes > self.unflushed_bytes_left and self._can_allocate and not self.exceeds_unflushed_limit:
            self.measure(size_bytes)

    @property
    def spares_reserve(self) -> bool:
        """Whether the node drops the messages of peers that `needs_disk_space`."""
        return self.is_full and self.lacks_room(0)

    def drops_for_flush(self, group: GroupId, message: PeerMessage) -> bool:
        """Return whether a message is dropped while the node `exceeds_unflushed_limit`, and count it."""
        return needs_disk_space(message) and self._waits_for_flush(self._node.replicas.host(group))

    def drops_page(self, group: GroupId, page: PageFetched) -> bool:
        """Return whether a page is dropped that a leaderless replica would store. Pages of scans never are."""
        node = self._node
        host = node.replicas.host(group)
        if not (page.records and isinstance(host, LeaderlessPartition) and host.replica.would_store(page)):
            return False
        # All partitions may copy at the same time, and their pages are in the log before they become rows.
        size_bytes = WRITES_PER_BYTE * sum(len(key) + len(record) for key, record in page.records)
        lacks_room = self.lacks_room(size_bytes + sum(node.flush_scheduler.unflushed_bytes(node.replicas)))
        return lacks_room or (self.exceeds_unflushed_limit and self._waits_for_flush(host))

    def _waits_for_flush(self, host: "Host | None") -> bool:
        """A replica that cannot flush takes further messages: it may need entries to redo an interrupted flush."""
        can_flush = host is not None and host.state is not None and (host.state.is_flushing or host.state.needs_flush)
        self.dropped_for_flush += can_flush
        return can_flush

    def lacks_room(self, more_bytes: int) -> bool:
        """Return whether more data would reach the half of the disk's reserve that is kept for votes and deletes."""
        node = self._node
        return node.engine.is_exhausted(more_bytes + sum(node.flush_scheduler.unflushed_bytes(node.replicas)))

    def check_write(self, size_bytes: int, frees_space: bool, place: Place) -> None:
        """Check that the disk has space for a write, together with all accepted writes that still wait in memory.

        Raises StorageFull or Overloaded.
        """
        if frees_space:
            if self.is_reserve_low:  # each delete needs a log entry: it waits until earlier ones were compacted
                self.was_short = True
                raise Overloaded(
                    "the disk is full: deletes wait until space was reclaimed; if that lasts, give the node more room",
                    retry_after_ms=100,
                )
            return
        keyspace = place.keyspace
        used = self.quota_used_bytes.get(keyspace.id)
        if used and used >= (quota := quota_of(keyspace.name, keyspace.settings.quota_bytes)) > 0:
            raise StorageFull(
                f"nothing was written: keyspace {keyspace.name} has {used:,} bytes, and "
                f"a quota of {quota:,}; delete keys, or raise it with `kvstore keyspace alter`",
                limit=quota,
            )
        self.allocate_for(size_bytes)
        fits = not self.is_full and WRITES_PER_BYTE * size_bytes <= self.free_bytes
        self.was_short |= not fits
        self._node.disk_health.check_write(place.partition.group, fits)
        if not fits:
            raise StorageFull(
                f"nothing was written: on {self._node.me} the disk is full or the storage limit "
                "(storage.map_bytes_max) is reached; delete something or free disk space"
            )
        if self.exceeds_unflushed_limit or size_bytes > self.unflushed_bytes_left:
            raise Overloaded("applied writes wait for the disk", retry_after_ms=50)
        self.unflushed_bytes_left -= size_bytes


def needs_disk_space(message: PeerMessage) -> bool:
    """Return whether the disk has to store more data because of this message. Snapshots are checked by their size."""
    if isinstance(message, AppendRequest):
        return not all(map(_frees, message.entries))
    if isinstance(message, Store | Repair):
        return any(_has_value(record) for _, record in message.records)
    if isinstance(message, Pulled):
        return any(map(_has_value, filter(None, message.records)))
    return isinstance(message, Commits | StateFetched)


def _has_value(record: bytes) -> bool:
    try:
        return not decode(record).is_deleted
    except KvError:
        return True


def _frees(entry: Entry) -> bool:
    if not entry.payload:
        return True
    try:
        batches = map(decode_logged, batches_of(entry.payload))
        return all(getattr(batch, "frees_space", True) for batch in batches)
    except KvError:
        return True  # metadata of the cluster, which is small and necessary
