"""Arranges the writes of one log entry of a shared group in subentries (`data_model/log_entries.py`).

Adjacent plain batches of one partition share a subentry. A branch of a transaction, and a batch that spans several
partitions, begin a new one.
"""

from kvstore.data_model.log_entries import Subentry
from kvstore.node.leader.serving.queued_writes import QueuedWrite


def build_subentries(first_timestamp: int, writes: list[QueuedWrite]) -> tuple[list[Subentry], int]:
    """Return the subentries of writes that get consecutive timestamps, and the timestamp after the last write."""
    subentries: list[Subentry] = []
    timestamp = first_timestamp
    transaction_number = 0

    for write in writes:
        partition = write.partition.id
        if write.commit is not None:
            transaction_number += bool(write.request_id)  # only the first branch of a transaction has a request id
            subentries.append(Subentry(partition, timestamp, [write.data], transaction_number))
        elif write.partition_runs:
            subentries.append(Subentry(partition, timestamp, [write.data], partition_runs=write.partition_runs))
        elif subentries and subentries[-1].partition == partition and not subentries[-1].partition_runs:
            subentries[-1].batches.append(write.data)
        else:
            subentries.append(Subentry(partition, timestamp, [write.data]))
        timestamp += write.timestamps

    return subentries, timestamp
