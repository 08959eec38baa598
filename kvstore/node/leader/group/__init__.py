"""The Raft group that carries partitions, and its components.

partition_group.py       the order of the work in a step
shared_group.py          its subclass that clusters run
group_state.py           what it needs of its state machine
partition_queues.py      partitions with waiting requests
proposals.py             log entries of writes, and their answers
subentries.py            arranges the writes of an entry
apply_budget.py          limits the work of entries
apply_waits.py           a follower's entries that wait for rows from the disk
read_confirmation.py     leases and ReadIndex
closed_timestamps.py     which snapshot reads are final
partition_changes.py     entries that alter and seal partitions
shared_changes.py        entries that open, adopt and drop them
divisions.py             entries that seal and divide them in a split
partition_rows.py        stores what these entries change
sealed_rows.py           passes the rows of a partition on to another group
log_retention.py         cuts the log, and keeps what watches need
log_usage.py             busy and quiet keyspaces
archiving.py             copies writes out of the log
rolling_sender.py        sends snapshots
contradicted_writes.py   committed writes that the cluster has lost
"""
