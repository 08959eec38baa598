"""Partitions in leader mode: requests, the Raft group that replicates them, its state machine, and transactions.

    partition.py        admits writes of a partition             reads.py                    serves reads by level
    partition_group.py  the state, and the order of a step       read_results.py             answers from the state
    raft_group.py       Raft replica, log and snapshots          log_retention.py            compaction, old writes
    proposals.py        log entries of writes, answers           write_batches.py            puts, deletes, updates
    state_machine.py    applies committed entries                mvcc_store.py               present and past
    client_table.py     results of writes, for retries           row_format.py               bytes of the rows
    memtable.py         applied writes in memory, expiry times   transactions.py             transactions in the log
    flush.py            writes them to the engine                transaction_coordinator.py  two-phase commit
    member_changes.py   moves the group to other nodes           rolling_sender.py           rolling snapshots
    edit_commands.py    checks and executes edits                history_sender.py           recent writes after them
    edit_replies.py     their replies, for retries               gaps.py                     deleted ranges, for scans
    apply_budget.py     limits the work of entries               queued_writes.py            writes that wait for locks
    contradicted_writes.py  the keys of committed entries that the cluster has lost
    drop_fence.py       commits during the drop of a keyspace

A group that carries many partitions, and their hand-over to another group:

    shared_group.py     the rows of its partitions               shared_state.py             the states of all of them
    joint_commit.py     a transaction in one entry               partition_changes.py        opens, seals, adopts
    hand_over.py        flushes, reports, rows that change group carried_partitions.py       their rows, open states
    spanning.py         requests for many partitions

Start with `partition.py`, `partition_group.py` and `proposals.py`, then read `state_machine.py`.
"""
