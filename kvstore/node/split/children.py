"""Makes replicas of the rows that a sealed parent has copied, when the switch gives the children their partition ids.

A child gets a metadata row. In multileader mode it also gets one log entry with the parent's vector, so that the
contexts which clients hold stay valid. No child inherits an actor: it draws its own, and so no dot is used twice.
"""

from kvstore.clocks.causality import Context
from kvstore.core.ids import Index, PartitionId
from kvstore.data_model.log_entries import Entry, LogPosition
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.replication.multileader.log import LoggedStep, encode_step
from kvstore.storage import entry_log
from kvstore.storage.engine import DiskBatch
from kvstore.storage.replica_metadata import ReplicaMetadata, put_metadata
from kvstore.storage.split_records import CHILD_START, SplitRecord


def create_children(
    batch: DiskBatch, record: SplitRecord, parent: ReplicaMetadata, keyspace: Keyspace, *, is_older_disk: bool
) -> dict[PartitionId, ReplicaMetadata]:
    """Write and return the metadata rows of the children. `keyspace` is the result of the split."""
    assert record.seal is not None, "the children lack rows"

    children = {}
    for number, storage_id in record.division.children.items():
        partition_id = keyspace.partitions[number].id
        if record.seal.vector is None:  # leaderless
            child = ReplicaMetadata(storage_id, CHILD_START)
        else:
            entry_log.append(batch, partition_id, [first_entry(record.seal.vector)], None)
            before_first_entry = LogPosition(CHILD_START.term, Index(CHILD_START.index - 1))
            missing_keys = tuple(key for key in record.seal.missing_keys if keyspace.partitions_of([key]) == [number])
            child = ReplicaMetadata(
                storage_id,
                before_first_entry,
                missing_keys=missing_keys,
                collected_timestamp=parent.collected_timestamp,
            )

        child = child.with_lacking_operations(parent.lacks_operations)
        if is_older_disk:
            child = child.as_behind()
        put_metadata(batch, partition_id, child)
        children[partition_id] = child
    return children


def first_entry(vector: Context) -> Entry:
    """Return the log entry of a multileader child that has applied these writes, and has no actor yet."""
    step = LoggedStep(actor=0, vector=vector, position=0, whole_from=CHILD_START.index, change_sets=[])
    return Entry(CHILD_START.term, CHILD_START.index, encode_step(step))
