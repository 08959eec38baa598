"""The state of a shared group, without a node."""

import pytest

from kvstore.clocks.hybrid_clock import COUNTER_BITS
from kvstore.core.ids import RaftGroupId
from kvstore.data_model.log_entries import Entry
from kvstore.node.leader.state.shared_state import SharedState
from kvstore.node.raft.snapshots.store import SnapshotStore
from kvstore.storage.engine import DiskBatch
from kvstore.storage.memory_engine import MemoryEngine
from kvstore.storage.replica_metadata import (
    ReplicaMetadata,
    delete_partition,
    load_partitions,
    next_storage_id,
    put_metadata,
    put_partition,
)
from tests.support.node.partition_model import whole

GROUP, DATA = RaftGroupId(9), 1
KEYS = [b"a", b"b", b"c"]
SECOND = 1000 << COUNTER_BITS


class Replica:
    """A replica on its own disk, as its group uses it."""

    def __init__(self) -> None:
        self.engine = MemoryEngine()
        batch = DiskBatch()
        put_metadata(batch, GROUP, ReplicaMetadata(DATA))
        self.engine.commit(batch)
        self.open()

    def open(self) -> None:
        self.snapshots = SnapshotStore(self.engine, 1000, next_storage_id(self.engine))
        rows = dict(load_partitions(self.engine))
        self.state = SharedState(
            GROUP, self.engine, DATA, rows, self.snapshots.states, alone=False, sealed_rows=pytest.fail
        )
        self.slice: DiskBatch | None = None

    def apply(self, entry: Entry) -> list[object]:
        answers = self.state.apply(entry)
        batch = DiskBatch()
        for partition, row in self.state.partitions.pop_unstored().rows.items():
            put_partition(batch, partition, row)
        self.engine.commit(batch)
        return [None if batch is None else [whole(one) for one in batch] for batch in answers]

    def continue_flush(self, rows_max: int) -> None:
        """One step: rows are added to a slice, or the slice is written."""
        if self.slice is not None and (not self.state.has_slices or rows_max % 2):
            self.engine.commit(self.slice)
            self.slice = None
            if self.state.end_slice():
                self._remove_dropped()
        elif self.state.has_slices or self.state.needs_flush:
            if not self.state.is_flushing:
                self.state.begin_flush()
            self.slice = self.slice or DiskBatch()
            assert self.state.flush_slice(self.slice, rows_max) >= 1

    def _remove_dropped(self) -> None:
        batch = DiskBatch()
        for partition, row in self.state.partitions.pop_removable().items():
            delete_partition(batch, partition, row)
            self.snapshots.states.schedule_deletion(batch, row.storage_id)
        self.engine.commit(batch)

    def reclaim(self) -> None:
        batch = DiskBatch()
        self.state.reclaim(batch, everything=False)
        self.engine.commit(batch)

    def flush(self) -> None:
        while self.state.needs_flush or self.state.is_flushing:
            self.continue_flush(3)
