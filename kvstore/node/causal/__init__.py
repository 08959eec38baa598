"""What leaderless and multileader partitions share. In both, any replica accepts writes, and causality orders them.

A partition inside a node; start here:

    causal_partition.py  the base class of both modes
    event_driven.py      turns the node's calls into events of a protocol
    collected_writes.py  writes that wait to be replicated together
    reader_view.py       expiry and merge functions for readers
    previous_actor.py    whether a replica keeps its actor over a restart
    client_records.py    validates records that clients bring

Its data:

    state.py             records in memory and on disk
    operations.py        recent writes, to recognise retries
    flush.py             writes records to their rows
    merkle_tree.py       the tree with which replicas compare their records
    deleted_runs.py      lets scans skip tombstones
    derived_indexes.py   the indexes of documents that queries have asked for
    sorted_pairs.py      keeps their entries in order
    stop_summary.py      what a replica keeps over an orderly restart

Its change feed:

    kept_feed.py         decides how much of it is kept
    reader_hold.py       keeps more for running readers
    inherited_feed.py    stores the part that came from another replica, or from a parent in a split

The values that conflicts dropped:

    conflict_ledger.py   records them, and reads them for users
    ledger_log.py        their rows, within limits of age and size
    clock_refusals.py    writes that were refused because of a wrong clock
    ledger_transfer.py   the ledger of a node that leaves

Of the node's packages, it may use `config`, `step`, `peers`, `storage` and `leader`.
"""
