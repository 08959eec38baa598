"""Partitions in leaderless mode: one replica inside a node, and the hints that a node stores as a fallback node.

    partition.py    requests of clients, effects of the replica
    state.py        records and results of writes
    log.py          content of the log, latest entries
    merkle_tree.py  tree over all records
    hint_stores.py  hints for other nodes

Start with `partition.py`, then read `state.py`. The protocol is in `kvstore/replication/leaderless`.
"""
