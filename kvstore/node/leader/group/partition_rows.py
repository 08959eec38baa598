"""Stores which partitions a shared group has, when entries of its log have opened, adopted, divided or dropped some.

`CarriedPartitions` changes them in memory. Their rows, their archives and the rows that they take over go to the disk
in one batch, in the step that applies the entry. So a crash never leaves a partition with two owners, or with none.
"""

from kvstore.core.ids import PartitionId
from kvstore.node.leader.group.sealed_rows import SealedRows
from kvstore.node.leader.state.carried_partitions import CarriedPartitions, UnstoredChanges
from kvstore.node.step.output import StepOutput
from kvstore.node.storage.state_store import StateStore
from kvstore.storage.engine import DiskBatch
from kvstore.storage.feed_archive import FeedArchive
from kvstore.storage.keys import split_key
from kvstore.storage.replica_metadata import put_partition


class PartitionRowWriter:
    """Writes and deletes the `PartitionRow`s of one group."""

    def __init__(self, states: StateStore, archive: FeedArchive, sealed_rows: SealedRows) -> None:
        self._states = states
        self._archive = archive
        self._sealed_rows = sealed_rows
        self._divided: list[PartitionId] = []
        """The parents whose copies have become partitions, until the node's part of the split has taken note."""

    def store(self, out: StepOutput, changes: UnstoredChanges) -> None:
        """Add the changes to the batch of this step."""
        batch = out.batch
        for adoption, adopted in changes.adoptions:
            self._sealed_rows.take(out, adoption)
            adopted.put_adopted(batch)
            self._archive.take_over(batch, adoption.partition, adoption.source, adoption.seal.position)

        # The copies of a split pass from its record to the children.
        for division, children in changes.divisions:
            batch.delete(split_key(division.partition))
            self._divided.append(division.partition)
            for child in children:
                child.put_adopted(batch)
            self._archive.divide(batch, division.partition, division.child_ids, division.seal.position)

        for partition, row in changes.rows.items():
            put_partition(batch, partition, row)
            is_new = not (row.dropped_at or row.adopted_at or row.divided_by)
            if is_new:
                self._archive.add(batch, partition, 0, 0)  # it begins with an empty archive

    def remove_dropped(self, batch: DiskBatch, partitions: CarriedPartitions) -> None:
        """Delete the dropped partitions that no restart needs any more."""
        for partition, row in partitions.pop_removable().items():
            self._states.delete_partition(batch, partition, row, self._archive)
            self._archive.drop_cached(partition)

    def pop_divided(self) -> list[PartitionId]:
        """Return the parents whose copies have become partitions since the last call."""
        divided = self._divided
        self._divided = []
        return divided
