"""Partitions in leader mode: requests, the Raft group that replicates them, its state machine, and transactions.

    partition.py        admits writes of a partition             reads.py                    serves reads by level
    partition_group.py  the state, and the order of a step       read_results.py             answers from the state
    raft_group.py       Raft replica, log and snapshots          closed_timestamps.py        snapshot reads
    proposals.py        log entries of writes, answers           log_retention.py            compaction, old writes
    state_machine.py    applies committed entries                write_batches.py            puts, deletes, updates
    client_table.py     results of writes, for retries           mvcc_store.py               present and past
    memtable.py         applied writes in memory, expiry times   row_format.py               bytes of the rows
    flush.py            writes them to the engine                transaction_coordinator.py  two-phase commit
    transactions.py     transactions in the log, waiting writes

A group that carries many partitions, and their hand-over to another group:

    shared_group.py     the rows of its partitions               shared_state.py             the states of all of them
    joint_commit.py     a transaction in one entry               partition_changes.py        opens, seals, adopts
    hand_over.py        flushes and reports of a replica         sealed_rows.py              rows that change groups
    spanning.py         requests for many partitions             shared_flush.py             flushes them in turn
    shared_entry.py     applies an entry to the partitions

Start with `partition.py`, `partition_group.py` and `proposals.py`, then read `state_machine.py`.
"""
