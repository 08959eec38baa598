"""The replicas that have rows on this node's disk but are not open, and the deletion of those rows.

`ReplicaLifecycle` enters them. While an id is listed here, no new replica or hint store may be created with it, because
it would share their log. A replica is closed for one of three reasons:

* It is *ahead*: after a restart, the node's copy of the cluster metadata does not know it yet.
  The child of a split counts as ahead, too, while its log cannot be read from the disk yet.
  So does a replica that was rebuilt elsewhere, until the metadata has its delivery (`metadata/rebuild.py`), and
  until the engine shows all that it wrote before it was closed.
* It is *dropped*: it has left this node, but the metadata that says so is not on disk yet. If its rows were deleted
  now, a restart would create it again, without its votes.
* Its id is *clearing*: its deletion may not be on disk yet, or the log holds hints that have to be delivered first.
"""

from collections import deque
from typing import NamedTuple

from kvstore.core.ids import Index, PartitionId, RaftGroupId, ReplicaSetId
from kvstore.node.replicas.replica_factory import ReplicaFactory
from kvstore.node.storage.state_store import StateStore
from kvstore.storage import entry_log
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.keys import hard_state_key, stop_summary_key
from kvstore.storage.replica_metadata import ReplicaMetadata, delete_metadata, load_partitions


class _Dropped(NamedTuple):
    removed_at: Index
    """The index in the log of the metadata group from which the replica is no longer on this node."""
    replica_set_id: ReplicaSetId
    replica_metadata: ReplicaMetadata


class ClosedReplicas:
    """Knows each replica by its `ReplicaMetadata`, the row that says where its other rows are."""

    def __init__(self, engine: Engine, states: StateStore, factory: ReplicaFactory) -> None:
        self._engine = engine
        self._states = states
        self._factory = factory
        self.ahead: dict[ReplicaSetId, ReplicaMetadata] = {}
        self.unwritten: set[PartitionId] = set()
        self.unsettled: dict[ReplicaSetId, tuple[int, int]] = {}
        """The tickets of the batch and of the rows after which the engine shows all writes of a replica."""
        self._dropped: deque[_Dropped] = deque()
        self.clearing: set[ReplicaSetId] = set()

    def has(self, replica_set_id: ReplicaSetId) -> bool:
        return (
            replica_set_id in self.ahead
            or replica_set_id in self.clearing
            or any(each.replica_set_id == replica_set_id for each in self._dropped)
        )

    def ids(self) -> set[ReplicaSetId]:
        return self.ahead.keys() | self.clearing | {each.replica_set_id for each in self._dropped}

    def add_dropped(self, replica_set_id: ReplicaSetId, replica_metadata: ReplicaMetadata, removed_at: Index) -> None:
        self._dropped.append(_Dropped(removed_at, replica_set_id, replica_metadata))

    def delete_dropped(self, batch: DiskBatch, flushed: Index) -> None:
        """Delete the replicas whose removal is on disk, now that the metadata is written up to this index."""
        while self._dropped and self._dropped[0].removed_at <= flushed:
            dropped = self._dropped.popleft()
            self.delete_rows(batch, dropped.replica_set_id, dropped.replica_metadata)
            self.clearing.add(dropped.replica_set_id)

    def delete_rows(self, batch: DiskBatch, replica_set_id: ReplicaSetId, replica_metadata: ReplicaMetadata) -> None:
        """Delete the log and the votes of a replica now, and its state and any partial snapshot in the background."""
        self._states.schedule_deletion(batch, replica_metadata.storage_id)
        if replica_metadata.staging:
            self._states.schedule_deletion(batch, replica_metadata.staging)

        # The row does not tell the kind of the replica, so the rows of both kinds are deleted.
        group, partition_id = RaftGroupId(replica_set_id), PartitionId(replica_set_id)
        for partition, row in load_partitions(self._engine, group):
            self._states.delete_partition(batch, partition, row, self._factory.archive_of(group))
        entry_log.reset(batch, replica_set_id)
        batch.delete(hard_state_key(replica_set_id))
        batch.delete(stop_summary_key(partition_id))
        self._factory.archive_of(group).discard(batch, partition_id)
        self._factory.on_group_removed(group)
        delete_metadata(batch, replica_set_id)
