"""Estimates how large the partitions of each keyspace are, so that moves of replicas can be planned by bytes.

`NodeReporter` calls `measure` at heartbeats. Keys are hashed, so a few partitions show the size of a keyspace's others.
Their rows are read a few at a time, so that no step takes long. Another pass over all keyspaces begins when the disk
has grown or shrunk by an eighth, a node has joined, a split has ended, or an operator has staged a change.

In a keyspace with hash tags, where keys with the same tag share a partition, every partition is read, because one tag
can make it far larger than the others.
"""

from collections.abc import Generator, Iterator
from heapq import nlargest
from operator import itemgetter
from typing import Final

from kvstore.core.ids import KeyspaceId, NodeId, PartitionId
from kvstore.node.config import MIB
from kvstore.node.metadata.state import Metadata, is_changing
from kvstore.node.replicas.registry import Replicas
from kvstore.node.storage.row_sizes import SCAN_ROWS, continue_pass, measure_rows
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.planning.disk_room import DiskUsage, missing_for_copy, sizes_after_splits
from kvstore.storage.engine import Engine
from kvstore.storage.keys import HISTORY, VALUE

SAMPLE_PARTITIONS: Final = 8
SAMPLE_ROWS: Final = 1_000
"""A keyspace is measured when `SAMPLE_PARTITIONS` are read, or whole partitions with this many rows."""
PAUSE_FACTOR: Final = 10
"""The pause after a pass, in multiples of its duration."""
HURRIED_SLICES: Final = 10
"""Slices per heartbeat in the pass for a plan, which is made a few seconds after a node joins."""
REPORTED_SIZES_MAX: Final = 1_024


class KeyspaceSizes:
    """Measures the partitions that have a replica on this node."""

    def __init__(self, me: NodeId, engine: Engine, replicas: Replicas) -> None:
        self._me = me
        self._engine = engine
        self._replicas = replicas
        self.partition_bytes: dict[KeyspaceId, int] = {}
        """The result of the last pass: the mean size of a partition, for the largest keyspaces."""
        self.uneven_bytes: dict[PartitionId, int] = {}
        """The sizes of the largest partitions in keyspaces with hash tags."""
        self._row_bytes = 0
        """The size of all replicas on this node, by the same estimate."""
        self._pass: Iterator[tuple[int, int]] | None = None
        self._slices = 0
        self._is_hurried = False
        self._pause = 0
        """Calls of `measure` until another pass may begin."""
        self._measured_bytes = 0
        """The size of the disk at the start of the last pass."""
        self._covered_bytes = 0
        """The same for the last pass that has ended."""
        self._measured_for: object = None

    def measure(self, metadata: Metadata) -> None:
        """Read the next slices of the present pass, and begin a pass if one is due."""
        if self._needs_new_pass(metadata):
            self.partition_bytes = sizes_after_splits(self.partition_bytes, metadata.keyspaces)
            self._pass = self._read_all(metadata)
            self._slices = 0
            self._is_hurried = is_changing(metadata)
            self._measured_bytes = self._engine.size_bytes()
            self._measured_for = _plan_identity(metadata)
        if self._pass is None:
            return
        for _ in range(HURRIED_SLICES if self._is_hurried else 1):
            self._slices += 1
            if continue_pass(self._pass):
                self._pass = None
                self._covered_bytes = self._measured_bytes
                self._pause = PAUSE_FACTOR * self._slices
                return

    def disk_usage(self) -> DiskUsage:
        """Return the state of the disk, rounded down so that not every write causes a new report."""
        free_bytes = max(0, self._engine.free_bytes())
        used_bytes = self._engine.size_bytes()
        return DiskUsage(free_bytes - free_bytes % MIB, used_bytes - used_bytes % MIB, self._row_bytes)

    def missing_space(self, row_bytes: int) -> int:
        """Return the free space that the disk lacks for a second copy of rows that had this size in the last pass."""
        disk = DiskUsage(self._engine.free_bytes(), self._engine.size_bytes())
        return missing_for_copy(disk, row_bytes, unmeasured_bytes=max(0, disk.used_bytes - self._covered_bytes))

    def _needs_new_pass(self, metadata: Metadata) -> bool:
        if _plan_identity(metadata) != self._measured_for:
            return True
        if self._pass is not None:
            return False
        self._pause -= 1
        return self._pause <= 0 and abs(self._engine.size_bytes() - self._measured_bytes) > self._measured_bytes // 8

    def _read_all(self, metadata: Metadata) -> Iterator[tuple[int, int]]:
        """Measure all keyspaces. Yield the rows and bytes of each scan, between which no reader is open."""
        sizes: dict[KeyspaceId, int] = {}
        uneven: dict[PartitionId, int] = {}
        row_bytes = 0
        for keyspace in metadata.keyspaces:
            partitions = yield from self._read_sample(keyspace)
            if keyspace.may_be_uneven:
                uneven |= partitions
            if size := sum(partitions.values()):
                sizes[keyspace.id] = size // len(partitions)
                row_bytes += sizes[keyspace.id] * sum(self._me in each.replicas for each in keyspace.partitions)
            elif not partitions and keyspace.id in self.partition_bytes and self._is_here(keyspace):
                sizes[keyspace.id] = self.partition_bytes[keyspace.id]  # the children of a split are not open yet
            yield 1, 0  # even a keyspace without rows here uses up some of the slice
        self._row_bytes = row_bytes
        self.partition_bytes = dict(nlargest(REPORTED_SIZES_MAX, sizes.items(), key=itemgetter(1)))
        self.uneven_bytes = dict(nlargest(REPORTED_SIZES_MAX, uneven.items(), key=itemgetter(1)))

    def _read_sample(self, keyspace: Keyspace) -> Generator[tuple[int, int], None, dict[PartitionId, int]]:
        """Return the sizes of enough partitions to know the mean of those on this node."""
        sizes = {}
        rows = 0
        for partition in keyspace.partitions:
            if self._me not in partition.replicas or (storage_id := self._replicas.storage_id_of(partition.id)) is None:
                continue
            sizes[partition.id] = 0
            for more_rows, more_bytes in self._read(storage_id):
                rows += more_rows
                sizes[partition.id] += more_bytes
                yield SCAN_ROWS + more_rows, more_bytes
            if not keyspace.may_be_uneven and (rows >= SAMPLE_ROWS or len(sizes) >= SAMPLE_PARTITIONS):
                break
        return sizes

    def _is_here(self, keyspace: Keyspace) -> bool:
        return any(self._me in replicas for replicas in keyspace.replica_lists())

    def _read(self, storage_id: int) -> Iterator[tuple[int, int]]:
        for table in (VALUE, HISTORY):
            yield from measure_rows(self._engine, table, storage_id)


def _plan_identity(metadata: Metadata) -> object:
    """Return a value that changes when a change is staged, a node joins or a split ends."""
    return metadata.plan.version, len(metadata.nodes), metadata.last_split
