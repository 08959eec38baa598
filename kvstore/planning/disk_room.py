"""How much more data a plan may put on each node (pure).

The planner counts the bytes of rows, but a disk also stores half-empty pages and logs. So a node's *room* is its free
space, less the margin at which it would warn of a nearly full disk, divided by the overhead that the cluster's data has
at present. A replica that leaves a node gives it no room, because the moves of a plan run in parallel.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from math import inf
from typing import Final

import msgspec

from kvstore.core.ids import KeyspaceId, NodeId, PartitionId
from kvstore.partitioning.keyspace_table import KeyspaceTable
from kvstore.partitioning.ring import Ring

NEARLY_FULL_BYTES: Final = 64 << 20
NEARLY_FULL_PART: Final = 10
OVERHEAD_MAX: Final = 2.0
"""Rows take up to this multiple of their size in a B-tree. What a disk has beyond that does not grow with the data."""

SizeOf = Callable[[KeyspaceId, PartitionId], int]
"""Returns the bytes of a partition."""


class DiskUsage(msgspec.Struct, frozen=True, gc=False):
    """What a node reports of its disk."""

    free_bytes: int
    used_bytes: int = 0
    row_bytes: int = 0
    """The size of its replicas as the planner counts it."""


def margin_bytes(capacity_bytes: int) -> int:
    """Return the free space below which a disk is nearly full."""
    return max(NEARLY_FULL_BYTES, capacity_bytes // NEARLY_FULL_PART)


def room_on(disks: Mapping[NodeId, DiskUsage]) -> dict[NodeId, int]:
    """Return the bytes of rows that each of these nodes can take."""
    used_bytes = sum(disk.used_bytes for disk in disks.values())
    row_bytes = sum(disk.row_bytes for disk in disks.values())
    overhead = min(OVERHEAD_MAX, max(1.0, used_bytes / max(1, row_bytes)))
    return {
        node: int(max(0, disk.free_bytes - margin_bytes(disk.used_bytes + disk.free_bytes)) / overhead)
        for node, disk in disks.items()
    }


def missing_for_copy(disk: DiskUsage, row_bytes: int, unmeasured_bytes: int) -> int:
    """Return the free space that a disk lacks for a second copy of some of its rows.

    `unmeasured_bytes`, which the disk has gained since the rows were measured, may belong to them, too. A tenth of the
    disk stays free for other writes.

    >>> missing_for_copy(DiskUsage(free_bytes=400, used_bytes=600), row_bytes=150, unmeasured_bytes=20)
    20
    """
    copy_bytes = min(disk.used_bytes, int(OVERHEAD_MAX * row_bytes) + unmeasured_bytes)
    return max(0, copy_bytes + (disk.used_bytes + disk.free_bytes) // NEARLY_FULL_PART - disk.free_bytes)


def sizes_after_splits(sizes: Mapping[KeyspaceId, int], keyspaces: KeyspaceTable) -> dict[KeyspaceId, int]:
    """Return the bytes of one partition of each keyspace. Right after a split, they follow from the old size."""
    inherited = {
        keyspace.id: sizes[ancestor.id] * ancestor.partitions // len(keyspace.partitions)
        for keyspace in keyspaces.with_own_replicas
        for ancestor in keyspace.ancestors
        if ancestor.id in sizes
    }
    return inherited | dict(sizes)


class DiskRoom:
    """The room that is left while a plan is made. A node that has not reported its disk has no limit."""

    def __init__(self, ring: Ring, room: Mapping[NodeId, int], size_of: SizeOf) -> None:
        arriving = _arriving_bytes(ring, size_of)
        self._left = {node: max(0, size - arriving[node]) for node, size in room.items()}
        self.passed_over: set[NodeId] = set()
        """The nodes that `admits` has refused something."""

    def left(self, node: NodeId) -> float:
        return max(0, self._left.get(node, inf))

    def admits(self, node: NodeId, size_bytes: int) -> bool:
        """Return whether a node has room for this much, and record it if not. A full one gets no empty partitions."""
        fits = size_bytes < self.left(node)
        if not fits:
            self.passed_over.add(node)
        return fits

    def take(self, node: NodeId, size_bytes: int) -> None:
        """Use up some room. A negative size gives it back."""
        if node in self._left:
            self._left[node] -= size_bytes

    def shortfalls(self) -> dict[NodeId, int]:
        """Return by how much the room of nodes was exceeded, for replicas that had no other place."""
        return {node: -left for node, left in sorted(self._left.items()) if left < 0}


def _arriving_bytes(ring: Ring, size_of: SizeOf) -> Counter[NodeId]:
    """Return what the running moves copy to each node. They count in full until they end, because reports lag."""
    copying = {change.replica_set_id: change.arriving for change in ring.changes if not change.is_cancelled}
    arriving = Counter[NodeId]()
    for keyspace in ring.keyspaces if copying else ():
        for partition in keyspace.partitions:
            # A change names the shared group that carries the partition, or else the partition itself.
            for node in copying.get(partition.shared_group or partition.id, ()):
                arriving[node] += size_of(keyspace.id, partition.id)
    return arriving
