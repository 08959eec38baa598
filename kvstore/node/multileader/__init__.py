"""Partitions in multileader mode: one of the leaders inside a node.

Start with `partition.py`, which serves clients and carries out the replica's effects. `state.py` stores its records and
its log. `commit_backlog.py` limits the work of a step. The protocol is in `kvstore/replication/multileader`.
"""
